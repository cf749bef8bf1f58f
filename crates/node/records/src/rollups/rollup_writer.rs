//! Rolls up closed segments. Each rollup file covers at least an hour.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use chancery_authority::RollupsHead;
use chancery_credential::NodeNumber;
use tracing::error;

use super::{
    HourlyRollupKey, Rollups,
    count::count,
    file::{self, RollupFile},
};
use crate::{
    format::RollupHeader,
    read::{OpenError, SegmentReader},
};

/// How long rollups are kept, measured in the node's uptime.
pub const ROLLUPS_KEEP_MS: u64 = 400 * 86_400_000;
/// The maximum number of bytes of all files. The oldest are deleted beyond it.
const KEEP_BYTES: u64 = 4 << 30;
/// A rollup file is written once its segments span this duration.
const EVERY_MS: u64 = 3_600_000;
/// The number of pending rows at which a rollup file is written early.
const MAX_ROWS: usize = 100_000;
/// The maximum bytes of names in pending rows. It leaves space for one more segment's names within
/// the reader's limit.
const MAX_TEXT: usize = 8 << 20;

/// The rollup rows that are not written yet, and the head of the rollup files.
pub(crate) struct RollupWriter {
    directory: PathBuf,
    node: NodeNumber,
    rollups: Rollups,
    /// The first segment of the pending rows, and the node's cumulative uptime when it began.
    from: Option<(u64, u64)>,
    /// The number of the last segment that was counted. `added_ms` is the node's uptime at its end.
    added: u64,
    added_ms: u64,
    /// The last segment whose rollups have been written to a file.
    through: u64,
    head: Option<RollupsHead>,
    /// Each rollup file's number, the node's cumulative uptime at its end, and its size.
    kept: Vec<(u64, u64, u64)>,
}

impl RollupWriter {
    /// Resumes after the existing rollup files.
    ///
    /// # Errors
    /// When they cannot be read.
    pub(crate) fn after_files(directory: &Path, node: NodeNumber) -> io::Result<Self> {
        let mut rollup_writer = Self {
            directory: directory.to_owned(),
            node,
            rollups: Rollups::new(),
            from: None,
            added: 0,
            added_ms: 0,
            through: 0,
            head: None,
            kept: Vec::new(),
        };
        for number in file::numbers(directory)? {
            match RollupFile::read(directory, number)? {
                Ok(found) => {
                    let bytes = file::size(directory, number);
                    rollup_writer
                        .kept
                        .push((number, found.header.uptime_ms, bytes));
                    rollup_writer.through = rollup_writer.through.max(found.header.through);
                    rollup_writer.head = Some(found.head());
                }
                Err(what) => {
                    error!(
                        file = number,
                        what, "the hourly rollups of the issuance log are damaged"
                    );
                    // Do not reuse the number of a damaged file.
                    let hash = rollup_writer.head.map_or([0; 32], |head| head.hash);
                    rollup_writer.head = Some(RollupsHead { file: number, hash });
                }
            }
        }
        Ok(rollup_writer)
    }

    pub(crate) const fn head(&self) -> Option<RollupsHead> {
        self.head
    }

    /// Adds a closed segment unless it was added before, and writes a file when it is time.
    ///
    /// # Errors
    /// An I/O error. The segment is added again after a start.
    pub(crate) fn add(&mut self, segment: u64) -> io::Result<()> {
        self.add_opened(segment, |directory| {
            SegmentReader::open(directory, segment, u64::MAX)
        })
    }

    /// Like [`add`](Self::add), but reads the segment's `length` bytes from `input` instead of
    /// opening its file. A caller that is already reading the segment thus avoids a second read.
    ///
    /// # Errors As [`add`](Self::add).
    pub(crate) fn add_from(
        &mut self,
        segment: u64,
        input: impl Read,
        length: u64,
    ) -> io::Result<()> {
        self.add_opened(segment, |_| {
            SegmentReader::begin(input, length, segment, u64::MAX)
        })
    }

    fn add_opened<R: Read>(
        &mut self,
        segment: u64,
        open: impl FnOnce(&Path) -> Result<SegmentReader<R>, OpenError>,
    ) -> io::Result<()> {
        if segment <= self.through.max(self.added) {
            return Ok(());
        }
        let Some(span) = count(open(&self.directory), &mut self.rollups)? else {
            return Ok(());
        };
        (self.added, self.added_ms) = (segment, span.ended_ms);
        let (_, since_ms) = *self.from.get_or_insert((segment, span.begun_ms));
        let is_due = span.ended_ms.saturating_sub(since_ms) >= EVERY_MS;
        let text: usize = self.rollups.keys().map(HourlyRollupKey::text_bytes).sum();
        match is_due || self.rollups.len() >= MAX_ROWS || text >= MAX_TEXT {
            true => self.write(segment, span.ended_ms),
            false => Ok(()),
        }
    }

    /// Flushes the rollups of the segments up to `through`, which are about to be deleted.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn flush_through(&mut self, through: u64) -> io::Result<()> {
        match self.from {
            Some((from, _)) if from <= through => {
                self.write(self.added.max(through), self.added_ms)
            }
            _ => Ok(()),
        }
    }

    /// Writes the pending rows to a new file.
    fn write(&mut self, segment: u64, uptime_ms: u64) -> io::Result<()> {
        let (from, _) = self.from.unwrap_or((segment, 0));
        let header = RollupHeader {
            file: self.head.map_or(1, |head| head.file + 1),
            node: self.node,
            from,
            through: segment,
            previous: self.head.map_or([0; 32], |head| head.hash),
            uptime_ms,
        };
        self.head = Some(file::write(&self.directory, &header, &self.rollups)?);
        self.rollups.clear();
        (self.from, self.through) = (None, segment);
        let bytes = file::size(&self.directory, header.file);
        self.kept.push((header.file, header.uptime_ms, bytes));
        self.delete_old(header.uptime_ms)
    }

    /// Rolls up the segments up to `through` now, without waiting for a full hour.
    #[cfg(test)]
    pub(crate) fn add_all_now(&mut self, through: u64) -> io::Result<()> {
        for segment in self.through + 1..=through {
            self.add(segment)?;
        }
        self.write(through, 0)
    }

    fn delete_old(&mut self, now_ms: u64) -> io::Result<()> {
        let mut bytes: u64 = self.kept.iter().map(|(_, _, bytes)| bytes).sum();
        while let Some((number, uptime_ms, size)) = self.kept.first().copied() {
            if bytes <= KEEP_BYTES && now_ms.saturating_sub(uptime_ms) < ROLLUPS_KEEP_MS {
                break;
            }
            file::remove(&self.directory, number)?;
            bytes = bytes.saturating_sub(size);
            self.kept.remove(0);
        }
        Ok(())
    }
}
