//! The signing keys of this process: made in locked memory, registered as issuers by command,
//! and wiped when they retire.
//!
//! ```text
//! first proof ─► open ─► sign (settling until the rotation lead has passed)
//! new epoch   ─► open ─► the lead ─► sign with it, wipe and retire the former
//! revoked     ─► wipe at once ─► open another, if this node may
//! drain       ─► wipe ─► retire
//! ```
//!
//! Issuers that outlive the process are in [`persistent_keys`](crate::persistent_keys).

mod commands;
mod locked_page;
mod manager;
mod signer;

pub use commands::IssuerCommands;
pub(crate) use manager::key_page;
pub use manager::{DrawSeed, IssuerManager};
pub(crate) use signer::PersistentIssuer;
pub use signer::{ActiveIssuer, Signer};
