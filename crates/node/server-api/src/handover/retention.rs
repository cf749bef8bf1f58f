//! Deletes copies of other nodes' logs when they are too old, when all logs together exceed half of
//! the disk, or when they exceed the log's size limit and the disk is nearly full.

use std::{collections::BTreeSet, fs, io, path::Path};

use chancery_credential::NodeNumber;
use chancery_machine::Disk;
use chancery_records::{ROLLUPS_KEEP_MS, inherited_nodes, mirrors_set_aside};
use chancery_wire::peer::{LogFile, log_file::Kind};
use tracing::info;

use super::LogStore;

/// Fails with `StorageFull` if writing `bytes` would leave less than the disk's reserve free. That
/// reserve is less than the one at which retention begins to delete, so that mirrors keep going.
pub(super) fn check_space(directory: &Path, bytes: u64) -> io::Result<()> {
    let disk = Disk::of(directory)?;
    let reserve = chancery_calls::spare_bytes(disk) * 5 / 4;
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

    /// The space for copies of other nodes' issuance logs: what this node's own logs leave of half of
    /// the disk, and at least an eighth of the disk.
    fn space_for_copies(&self, disk: Disk) -> io::Result<u64> {
        let own: u64 = self.list(self.own)?.iter().map(|file| file.bytes).sum();
        Ok(match disk.total {
            // The file system has no size limit.
            0 => Disk::LEAST_LOG_BYTES,
            total => (total / 2).saturating_sub(own).max(total / 8),
        })
    }

    /// Deletes the copies that have expired, and the oldest of those that take too much space.
    pub(super) fn apply_retention(&self, now_ms: u64, disk: Disk) -> io::Result<()> {
        for (path, since_ms) in mirrors_set_aside(&self.records)? {
            if now_ms.saturating_sub(since_ms) > self.record_limits.keep_seconds * 1_000 {
                fs::remove_dir_all(path)?;
            }
        }
        let mut nodes = BTreeSet::from_iter(inherited_nodes(&self.records)?);
        nodes.extend(self.call_logs().into_keys());
        nodes.remove(&self.own);
        if nodes.is_empty() {
            return Ok(());
        }
        let mut shortage = (chancery_calls::spare_bytes(disk) * 3 / 2).saturating_sub(disk.free);
        let least = |keep_bytes: Option<u64>| keep_bytes.unwrap_or(Disk::LEAST_LOG_BYTES);
        for (kinds, keep_bytes, room) in [
            (
                &[Kind::Calls][..],
                chancery_calls::quota(disk, least(self.call_limits.keep_bytes)),
                u64::MAX,
            ),
            (
                &[Kind::Segment, Kind::Compressed],
                least(self.record_limits.keep_bytes),
                self.space_for_copies(disk)?,
            ),
            (&[Kind::Rollup], u64::MAX, u64::MAX),
        ] {
            let list = |node| {
                let files = self.list(node)?.into_iter();
                io::Result::Ok(Vec::from_iter(
                    files.filter(|file| kinds.contains(&file.kind())),
                ))
            };
            let own: u64 = list(self.own)?.iter().map(|file| file.bytes).sum();
            let (mut total, mut copies) = (own, Vec::new());
            for node in &nodes {
                let has_left = self.receipt(*node).is_some_and(|receipt| receipt.is_pooled);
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
                        files.peek().is_none() && !has_left,
                    ));
                }
            }
            copies.sort_by_key(|(_, file, _)| file.modified_ms);
            for (node, file, is_last) in copies {
                if !self.is_too_old(&file, now_ms) {
                    // The last segment stays, because it is open or shows readers that earlier ones
                    // were deleted. That of a departed replica does not: most have only one.
                    let is_excess = total - own > room || shortage > 0 && total > keep_bytes;
                    if !is_excess || is_last {
                        continue;
                    }
                    let path = self.path(node, &file)?;
                    info!(path = %path.display(), "deleting the oldest copy of a segment, for its space");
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
            _ => self.log(node).expire(file.number),
        }
    }
}
