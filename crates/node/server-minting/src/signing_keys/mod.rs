//! The in-memory signing keys of this process. They are generated in locked memory, registered in
//! the Raft log, and erased when they retire. The *lead* is the time that verifiers are given to
//! learn of a new key.
//!
//! ```text
//! first read lease ─► register ─► sign ("settling" until the rotation lead has passed)
//! new epoch        ─► register ─► wait for the lead ─► sign, erase and retire the previous key
//! revoked          ─► erase at once ─► register another, if this node may
//! shutdown         ─► erase ─► retire
//! ```
//!
//! These keys sign with EdDSA. For ES256, see [`shared_key`](crate::shared_key).

mod commands;
#[cfg(any(test, fuzzing))]
#[allow(missing_docs)]
pub mod fuzz_targets;
mod locked_page;
mod manager;
pub(crate) mod sealed;
mod signer;

pub(crate) use commands::PROPOSAL_WAIT;
pub use commands::SigningKeyCommands;
pub use manager::{SeedSource, SigningKeyManager};
pub(crate) use manager::{draw_p256, key_page};
pub use sealed::{KeyFileError, Sealing};
pub use signer::{ActiveSigningKey, PersistentSigningKey, Signer};
