//! The state: rows by table and key. Each write stores rows together with the log index that they
//! bring the state to, in one batch.
//!
//! ```text
//! write {rows, applied} ──► state/000…1/ ◄── INSTALLED names it
//!                               │    ▲
//!             checkpoint (links)│    │ install: pointer replaced, then swapped in memory
//!                               ▼    │
//! checkpoints/<index>/ ── rows ──► a joining node: stage ─ push ─ finish ──► state/000…2/
//! ```
//!
//! Writes of the state are not synced. The log is, and restores the state after a crash. So the
//! state must be synced through an entry before the log purges that entry: [`StateStore::sync`]
//! returns the index through which it is synced. It syncs by writing tables, which are all that a
//! state with a gap keeps (`found`).

mod checkpoint;
mod found;
pub(crate) mod installed;
mod staged;
mod store;

pub use checkpoint::Checkpoint;
pub(crate) use found::FoundState;
pub use staged::{FinishedState, StagedState};
pub use store::StateStore;

use std::path::Path;

use bytes::Bytes;

use crate::{
    DataDirectory, Error, Result,
    chain::Chain,
    database::{Database, OWN},
    durable,
};

/// The directory of the state's databases in the data directory.
pub(crate) const DIRECTORY: &str = "state";
/// The directory of the checkpoints in the data directory.
pub(crate) const CHECKPOINTS: &str = "checkpoints";

/// The key of the applied index. The value is the index, big-endian, and then the caller's
/// metadata.
const APPLIED: &[u8] = &[OWN, b'a'];

/// How far the log is applied to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The log index of the last entry applied.
    pub index: u64,
    /// The caller's metadata: log id, membership.
    pub meta: Bytes,
}

impl Applied {
    pub(crate) fn to_value(&self) -> Vec<u8> {
        let mut value = self.index.to_be_bytes().to_vec();
        value.extend_from_slice(&self.meta);
        value
    }

    fn read(database: &Database) -> Result<Option<Self>> {
        let Some(value) = database.get(APPLIED)? else {
            return Ok(None);
        };
        Self::parse(&value)
            .map(Some)
            .ok_or_else(|| Error::corrupt(database.path(), "the applied index is malformed"))
    }

    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let (index, meta) = value.split_first_chunk::<8>()?;
        Some(Self {
            index: u64::from_be_bytes(*index),
            meta: Bytes::copy_from_slice(meta),
        })
    }
}

/// Makes the empty state of a new member.
pub(crate) fn create(directory: &DataDirectory) -> Result<()> {
    let root = directory.path().join(DIRECTORY);
    durable::make_directory(&root)?;
    let path = installed::path(&root, 0);
    let database = Database::create(&path, directory.cache(), directory.marker())?;
    Chain::create(&database)?;
    durable::sync_directory(&root)?;
    installed::write(&root, 0)
}

/// Returns an error when the state of a member is missing.
pub(crate) fn must_exist(directory: &Path) -> Result<()> {
    let root = directory.join(DIRECTORY);
    Database::must_exist(&installed::path(&root, installed::read(&root)?))
}
