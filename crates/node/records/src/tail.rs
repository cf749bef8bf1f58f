//! The end of a segment that may not survive a power loss.

use std::io;

use super::disk::SegmentFile;

/// The maximum number of bytes that are kept to be written again. At this limit nothing is taken
/// from the queues until a sync has succeeded.
pub(super) const MAX_UNSYNCED: usize = 16 << 20;

/// The bytes since the last sync. After a failed sync it is unknown what the disk has of the bytes
/// written before it (Linux drops such pages, and the next sync succeeds). So they are kept until a
/// sync has succeeded, and written again after one has failed.
#[derive(Debug)]
pub(super) struct Tail {
    /// The offset in the file at which the tail begins.
    base: u64,
    bytes: Vec<u8>,
    written: usize,
}

impl Tail {
    /// The tail of a segment whose first `synced` bytes are synced.
    pub(super) const fn after(synced: u64) -> Self {
        Self {
            base: synced,
            bytes: Vec::new(),
            written: 0,
        }
    }

    /// The buffer to which frames are appended.
    pub(super) const fn end(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// The length of the segment.
    pub(super) const fn length(&self) -> u64 {
        self.base + self.bytes.len() as u64
    }

    /// How many of the segment's bytes have been written to the file.
    pub(super) const fn written(&self) -> u64 {
        self.base + self.written as u64
    }

    /// How many of the segment's bytes are synced.
    pub(super) const fn safe(&self) -> u64 {
        self.base
    }

    /// Whether the file has bytes that are not synced.
    pub(super) const fn is_unsynced(&self) -> bool {
        self.written > 0
    }

    pub(super) const fn is_full(&self) -> bool {
        self.bytes.len() >= MAX_UNSYNCED
    }

    /// Writes the bytes that the file does not have yet. After an error the next call writes the
    /// rest, at the right offset.
    ///
    /// # Errors
    /// An I/O error.
    pub(super) fn write(&mut self, file: &dyn SegmentFile) -> io::Result<()> {
        while let Some(rest) = self
            .bytes
            .get(self.written..)
            .filter(|rest| !rest.is_empty())
        {
            match file.write_at(rest, self.base + self.written as u64) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count.min(rest.len()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Discards the buffered bytes before the file offset `up_to`, which are now synced.
    pub(super) fn synced(&mut self, up_to: u64) {
        let count = usize::try_from(up_to.saturating_sub(self.base)).unwrap_or(usize::MAX);
        let count = count.min(self.written);
        self.bytes.drain(..count);
        self.base += count as u64;
        self.written -= count;
    }

    /// Marks all unsynced bytes as unwritten, so that the next write repeats them.
    pub(super) const fn rewrite(&mut self) {
        self.written = 0;
    }
}
