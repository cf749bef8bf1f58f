//! Deletes copies of other nodes' logs when they are too old, or when they exceed the log's size
//! limit and the disk is nearly full.

use std::{collections::BTreeSet, fs, io, path::Path};

use chancery_credential::NodeNumber;
use chancery_machine::Disk;
use chancery_records::{InheritedLog, ROLLUPS_KEEP_MS};
use chancery_wire::peer::{LogFile, log_file::Kind};
use tracing::warn;

use super::LogStore;

/// Fails with `StorageFull` if writing `bytes` would leave less than the disk's reserve free.
pub(super) fn check_space(directory: &Path, bytes: u64) -> io::Result<()> {
    let disk = Disk::of(directory)?;
    let reserve = chancery_calls::spare_bytes(disk) * 3 / 2;
    if disk.total == 0 || disk.free >= reserve.saturating_add(bytes) {
        return Ok(());
    }
    let why = format!("its disk would have less than {} MiB free", reserve >> 20);
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

impl LogStore {
    pub(super) fn is_too_old(&self, file: &LogFile, now_ms: u64) -> bool {
        let keep_ms = match file.kind() {
            Kind::Segment | Kind::Compressed => self.record_limits.keep_seconds * 1_000,
            Kind::Calls => self.call_limits.keep_seconds * 1_000,
            Kind::Rollup => ROLLUPS_KEEP_MS,
            Kind::Expired | Kind::Unspecified => u64::MAX,
        };
        now_ms.saturating_sub(file.modified_ms) > keep_ms
    }

    /// Whether all files that a handover receipt covers have expired, including the hourly rollups.
    pub(super) fn has_expired(&self, receipt_ms: u64, now_ms: u64) -> bool {
        let keep_s = self
            .record_limits
            .keep_seconds
            .max(self.call_limits.keep_seconds);
        now_ms.saturating_sub(receipt_ms) > ROLLUPS_KEEP_MS.max(keep_s * 1_000)
    }

    /// Deletes expired copies of other nodes' logs. If the disk is nearly full, also deletes the
    /// oldest copies beyond each log's size limit.
    pub(super) fn apply_retention(&self, now_ms: u64, disk: Disk) -> io::Result<()> {
        let mut nodes = BTreeSet::from_iter(self.receipts().into_keys());
        nodes.extend(self.call_logs().into_keys());
        nodes.remove(&self.own);
        if nodes.is_empty() {
            return Ok(());
        }
        let mut shortage = (chancery_calls::spare_bytes(disk) * 5 / 4).saturating_sub(disk.free);
        for (kinds, keep_bytes) in [
            (
                &[Kind::Calls][..],
                chancery_calls::quota(disk, self.call_limits.keep_bytes),
            ),
            (
                &[Kind::Segment, Kind::Compressed],
                self.record_limits.keep_bytes,
            ),
            (&[Kind::Rollup], u64::MAX),
        ] {
            let list = |node| {
                let files = self.list(node)?.into_iter();
                io::Result::Ok(Vec::from_iter(
                    files.filter(|file| kinds.contains(&file.kind())),
                ))
            };
            let mut total: u64 = list(self.own)?.iter().map(|file| file.bytes).sum();
            let mut copies = Vec::new();
            for node in &nodes {
                let (mut files, mut modified_ms) = (list(*node)?.into_iter().peekable(), 0);
                while let Some(file) = files.next() {
                    total += file.bytes;
                    // A log is deleted from its start, even if a clock was set back.
                    modified_ms = file.modified_ms.max(modified_ms);
                    copies.push((
                        *node,
                        LogFile {
                            modified_ms,
                            ..file
                        },
                        files.peek().is_none(),
                    ));
                }
            }
            copies.sort_by_key(|(_, file, _)| file.modified_ms);
            for (node, file, is_last) in copies {
                if !self.is_too_old(&file, now_ms) {
                    // The last segment stays, to show readers that earlier ones were deleted.
                    if shortage == 0 || total <= keep_bytes || is_last {
                        continue;
                    }
                    let path = self.path(node, &file)?;
                    warn!(path = %path.display(), "the disk is nearly full: deleting an inherited segment");
                }
                self.delete(node, &file)?;
                total -= file.bytes;
                shortage = shortage.saturating_sub(file.bytes);
            }
        }
        Ok(())
    }

    fn delete(&self, node: NodeNumber, file: &LogFile) -> io::Result<()> {
        match file.kind() {
            Kind::Calls => self.call_log(node)?.remove(file.number),
            Kind::Rollup => fs::remove_file(self.path(node, file)?),
            _ => InheritedLog::of(&self.records, node).expire(file.number),
        }
    }
}
