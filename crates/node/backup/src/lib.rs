//! Cluster backups, handled on the operator's machine: their format, encryption and storage
//! locations, and restoring one as the first node of a cluster with a new cluster ID.
//!
//! ```text
//! a node ─ BackupPart ─► ArchiveWriter ─► encryption (age) ─► a file, standard output, S3
//! first node of a new cluster ◄─ restore ◄─ Archive ◄─ decryption ◄─┘
//! ```
//!
//! A backup has the registry, the settings and the audit log at one revision. It has no key and no
//! credential. `chancery_authority` decides which of its rows a restored cluster keeps.

#![forbid(unsafe_code)]

mod archive;
mod encryption;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;
mod location;
mod migration;
mod restore;

pub use chancery_consensus::{
    FirstNode, LogPosition, MigratedSnapshot, OlderData, Operators, Restored, StartError, Survivor,
    first_node_after,
};

pub use archive::{Archive, ArchiveWriter};
pub use encryption::{KeyPair, Keys, Recipients};
pub use error::BackupError;
pub use location::{BackupLocation, Sink};
pub use migration::{install_snapshot, write_snapshot};
pub use restore::{
    Progress, Summary, complete_recovery, recover, restore, restore_survivor, surviving_data,
    verify,
};
