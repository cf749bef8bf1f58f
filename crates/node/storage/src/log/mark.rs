//! The number of the last synced batch, kept beside the log.

use std::path::{Path, PathBuf};

use crate::{Error, Result, durable, durable::File, sealed::Kind};

const KIND: Kind = Kind {
    name: b"SYNC",
    version: 1,
};

/// Distinguishes a torn tail from lost data: the log must reach at least the batch that was last
/// synced.
///
/// The file is written after each sync and never synced itself. It survives the end of the process.
/// A power loss may take back the writes of the last seconds; the number in the file is then too
/// low, but never too high, because it is written only after the batch with that number is on the
/// disk. The file fits into one sector, so it is not torn. A damaged file counts as the number 0:
/// the log is still protected by its checksums, and there is no defence against two faults at once.
pub(super) struct SyncedMark {
    file: File,
    path: PathBuf,
}

impl SyncedMark {
    pub(super) fn open(path: &Path) -> Result<Self> {
        Ok(Self {
            file: durable::open_file(path)?,
            path: path.to_owned(),
        })
    }

    /// The number of the batch that the log must at least reach.
    pub(super) fn read(path: &Path) -> Result<u64> {
        let content = durable::read_file(path)?.unwrap_or_default();
        let number = KIND.unseal(path, &content).and_then(|number| {
            let number = number.try_into().map_err(|_| Error::Damaged {
                path: path.to_owned(),
                why: "the file does not contain a number".into(),
            })?;
            Ok(u64::from_be_bytes(number))
        });
        match number {
            Err(error @ Error::Damaged { .. }) => {
                tracing::warn!(
                    %error,
                    "the file that records the last synced write is damaged, so the node cannot \
                     check whether the Raft log lost synced writes"
                );
                Ok(0)
            }
            other => other,
        }
    }

    /// Records the number of a batch. Must be called only after that batch is synced.
    pub(super) fn record(&self, number: u64) -> Result<()> {
        self.file
            .overwrite(&KIND.seal(&number.to_be_bytes()))
            .map_err(Error::io(&self.path, "write"))
    }
}
