//! The signing keys of this process: generated in locked memory, registered as issuers in the Raft
//! log, and erased when they retire.
//!
//! ```text
//! first read lease ─► register ─► sign ("settling" until the rotation lead has passed)
//! new epoch        ─► register ─► wait for the lead ─► sign, erase and retire the previous key
//! revoked          ─► erase at once ─► register another, if this node may
//! shutdown         ─► erase ─► retire
//! ```
//!
//! Keys that survive a restart are in [`persistent_keys`](crate::persistent_keys).

mod commands;
mod locked_page;
mod manager;
mod signer;

pub use commands::IssuerCommands;
pub(crate) use manager::key_page;
pub use manager::{IssuerManager, SeedSource};
pub(crate) use signer::PersistentIssuer;
pub use signer::{ActiveIssuer, Signer};
