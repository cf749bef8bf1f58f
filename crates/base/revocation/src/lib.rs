//! Decides whether a credential is valid: a view of the signing keys and revocations, and one pure
//! function that validates a token against the view.
//!
//! This crate never does IO, reads a clock or draws random numbers: the clock is an argument
//! ([`Clock`]), and revocations arrive as [`Change`]s.
//!
//! ```text
//!  one writer                             View                         any number of readers
//!  publish_changes ──► keys, watermarks, revoked ids, horizon, time ───► validate, check,
//!  (other consumers)                                                      validate_facts, begin
//!  publish_revision ─────► view revision, revision (Release) ───────────►   (never block)
//!  prove_fresh ──────────────► freshness (Release) ─────────────────────►
//! ```
//!
//! - [`View`]: `change`, `signing_keys`, `revoked_ids` and `watermarks` (each behind a `filter`),
//!   `publication` (its writer), `snapshot`, `serving` (the order in which a reader reads its
//!   parts);
//! - validation: `checks`, `signed` and `signed_tokens` (tokens whose signature was checked
//!   before), its rules in `validation`, `facts`, `verdict`, `reason`;
//! - time: `clock`, `freshness`;
//! - `memory`: atomics and tables, and under `cfg(loom)` their models.

#![forbid(unsafe_code)]

mod change;
mod checks;
mod clock;
mod facts;
mod filter;
mod freshness;
#[cfg(not(loom))]
mod memory;
/// The loom model of shared memory, public so that tests can weaken its orderings.
#[cfg(loom)]
pub mod memory;
mod publication;
mod reason;
mod revoked_ids;
mod serving;
mod signed;
#[cfg(not(loom))]
mod signed_tokens;
mod signing_keys;
mod snapshot;
mod validation;
mod verdict;
mod view;
mod watermarks;

pub use change::{Change, Delta, Gap, InstallError, Snapshot};
pub use checks::{
    Expectations, ExpectationsRef, Limits, Possession, Proof, check, validate,
    validate_certificate, validate_certificate_facts, validate_facts, validate_facts_together,
};
pub use clock::{BootTime, Clock, Now};
pub use facts::{Facts, InPlace, NameForm, Parsed};
pub use freshness::{Freshness, Stale};
pub use reason::Reason;
pub use serving::{Current, Serving};
pub use signed::{SignedToken, validate_signing};
#[cfg(not(loom))]
pub use signed_tokens::{Presented, SignedTokens};
pub use signing_keys::{KnownSigningKey, SigningKeyState};
pub use verdict::{Behind, Standing, Verdict};
pub use view::View;
