//! Examines the bytes after the last valid frame, to tell a power loss from a modification.

use std::{
    fs::File,
    io::{self, BufReader, Read, Seek},
    path::Path,
};

use super::format::{MARK_BYTES, Mark, segment_path};

/// Bytes read at a time.
const CHUNK: usize = 1 << 16;

/// A disk writes blocks of this many bytes, or of a multiple, completely or not at all.
const SECTOR: u64 = 512;
/// A partial sector of zeros indicates an unfinished write only if it has at least this many bytes.
const MIN_TRAILING_ZEROS: usize = 4;

/// Whether a sector after `from` has only zeros, or the rest of the sector that `from` is in. A
/// volume leaves such sectors where it did not finish writing. The node never writes that many
/// zeros in a row, and changing single bytes does not produce them.
///
/// # Errors
/// When the file cannot be read.
pub(super) fn has_empty_sector_after(
    directory: &Path,
    segment: u64,
    from: u64,
) -> io::Result<bool> {
    let mut file = BufReader::new(File::open(segment_path(directory, segment))?);
    file.seek(io::SeekFrom::Start(from))?;
    let mut left = SECTOR - from % SECTOR;
    let mut sector = Vec::new();
    loop {
        sector.clear();
        if file.by_ref().take(left).read_to_end(&mut sector)? == 0 {
            return Ok(false);
        }
        if sector.len() >= MIN_TRAILING_ZEROS && sector.iter().all(|byte| *byte == 0) {
            return Ok(true);
        }
        left = SECTOR;
    }
}

/// The offset up to which a segment was synced, according to the marks that `process` wrote after
/// `from`. The hash chain is broken there, but each mark has its own checksum.
///
/// # Errors
/// When the file cannot be read.
pub(super) fn synced_by_marks_after(
    directory: &Path,
    segment: u64,
    process: u64,
    from: u64,
) -> io::Result<u64> {
    let mut file = File::open(segment_path(directory, segment))?;
    file.seek(io::SeekFrom::Start(from))?;
    let mut synced = 0;
    let is_own = |mark: &Mark| (mark.segment, mark.process) == (segment, process);
    // Keep the previous chunk's tail in the window, so that a mark spanning two chunks is found.
    let mut window = Vec::with_capacity(CHUNK + MARK_BYTES);
    loop {
        let read = file.by_ref().take(CHUNK as u64).read_to_end(&mut window)?;
        if read == 0 {
            return Ok(synced);
        }
        let marks = window.windows(MARK_BYTES).filter_map(Mark::at);
        let latest = marks.filter(is_own).map(|mark| mark.synced).max();
        synced = synced.max(latest.unwrap_or_default());
        window.drain(..window.len().saturating_sub(MARK_BYTES - 1));
    }
}
