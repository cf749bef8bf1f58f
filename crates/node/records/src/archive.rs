//! Copies a node's issuance log to a long-term archive.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::Path,
    time::SystemTime,
};

use chancery_files::durable;
use chancery_machine::{Rfc3339, SystemClock};
use jiff::Timestamp;

use super::{
    files,
    format::{Ending, compressed_path, segment_path},
    inherited::{InheritedLog, LogFile, expired_through},
    read::{Opening, SegmentReader, Step},
    rollups,
    walk::{NO_SEGMENTS, await_segment, segments},
};

/// A summary of one archive run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Archived {
    /// The number of segments copied, including the open segment.
    pub segments: u64,
    /// The number of bytes copied.
    pub bytes: u64,
    /// The first range `(after, through)` of segments that the node deleted before they were
    /// archived. The end of segment `after` may be missing too. Equal numbers mean that only that
    /// end is missing.
    pub missed: Option<(u64, u64)>,
}

/// Copies the files that `to` lacks: closed segments, the open segment's current content, and the
/// hourly rollups. Each file is synced before the next is copied. The node may be running, and
/// nothing in `to` is truncated. Inherited logs are copied in the same way.
///
/// # Errors
/// A directory or file cannot be read or written; [`io::ErrorKind::AlreadyExists`] if `to` contains
/// a different issuance log.
pub fn archive(from: &Path, to: &Path) -> io::Result<Archived> {
    // The copy is complete only up to the time at which it begins.
    let now = Rfc3339::Seconds(SystemClock::wall_ms() / 1_000).to_string();
    let mut present = segments(from)?;
    if present.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, NO_SEGMENTS));
    }
    durable::create_private_directory(to)?;
    if fs::canonicalize(from)? == fs::canonicalize(to)? {
        let why = "the destination is the issuance log's own directory";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }
    let mut archived = Archived::default();
    let had = segments(to)?.last().copied().unwrap_or(0);
    check_same(from, to, had, present.last().copied().unwrap_or(0))?;
    // Copy the last archived segment again, because it may have been open at the time.
    present.retain(|segment| *segment >= had);
    let mut copied = None;
    while let Some(segment) = present.pop_first() {
        let Some(bytes) = copy_segment(from, to, segment)? else {
            continue;
        };
        let previous = copied.replace(segment).unwrap_or(had);
        if segment > previous + 1 || (previous == had && lacks_end(to, had)) {
            archived.missed.get_or_insert((previous, segment - 1));
        }
        archived.segments += 1;
        archived.bytes += bytes;
        // A listing can miss a segment that is being compressed.
        if !present.is_empty() && files::exists(from, segment + 1) {
            present.insert(segment + 1);
        }
        // A copy that ends with a rotation would verify as damaged without the next segment.
        if present.is_empty()
            && let Some(closed_ms) = rotated_at(to, segment)?
            && await_segment(from, segment + 1, closed_ms)
        {
            present.insert(segment + 1);
        }
    }
    archived.bytes += copy_rollups(from, to)?;
    let staged = to.join("copied.tmp");
    durable::replace(&to.join(COPIED), &staged, durable::PRIVATE, |file| {
        file.write_all(now.as_bytes())
    })?;
    for (log, receipt) in InheritedLog::list(from)? {
        let copy = InheritedLog::of(to, log.node);
        durable::create_private_directory(&copy.directory)?;
        if log.has_segments()? {
            let inherited = archive(&log.directory, &copy.directory)?;
            archived.segments += inherited.segments;
            archived.bytes += inherited.bytes;
        } else {
            archived.bytes += copy_rollups(&log.directory, &copy.directory)?;
        }
        copy.write_receipt(&receipt)?;
    }
    Ok(archived)
}

/// Copies the hourly rollups, and the marker of an inherited log's expired segments.
fn copy_rollups(from: &Path, to: &Path) -> io::Result<u64> {
    let bytes = rollups::copy(from, to)?;
    if let Some(expired) = expired_through(from)? {
        files::create_marker(&LogFile::Expired(expired).path(to))?;
    }
    Ok(bytes)
}

/// Whether a segment is shorter than the header of the next one says.
fn lacks_end(directory: &Path, segment: u64) -> bool {
    let next = Opening::read(directory, segment + 1);
    match (files::open(directory, segment, u64::MAX), next) {
        (Ok((_, bytes)), Ok(next)) => bytes < next.header.previous.length,
        _ => false,
    }
}

/// When a segment was closed by a rotation, in Unix milliseconds; `None` if it was not.
fn rotated_at(directory: &Path, segment: u64) -> io::Result<Option<u64>> {
    // A copy without a valid header has no end either. Verification reports it.
    let Ok(mut reader) = SegmentReader::open(directory, segment, u64::MAX) else {
        return Ok(None);
    };
    while !matches!(reader.step()?, Step::End | Step::Torn | Step::Damaged(_)) {}
    let close = reader
        .closed()
        .filter(|close| close.ending == Ending::Rotated);
    Ok(close.map(|close| close.at_ms))
}

/// The time of the last archive run into `directory`; `None` if it is not an archive. Later records
/// are not in the archive.
#[must_use]
pub fn copied_at(directory: &Path) -> Option<SystemTime> {
    let text = fs::read_to_string(directory.join(COPIED)).ok()?;
    let time: Timestamp = text.trim().parse().ok()?;
    SystemTime::try_from(time).ok()
}

/// The name of the archive's file that holds the start time of the last archive run.
const COPIED: &str = "copied-at";

/// Checks that `to` is an archive of the log in `from`. A node starts a new log after
/// `chancery recover` or if its files were moved, and that log must not overwrite the archive.
fn check_same(from: &Path, to: &Path, had: u64, last: u64) -> io::Result<()> {
    // If a header cannot be read, `is_continued` decides by comparing the bytes.
    let began = |directory| {
        Opening::read(directory, had)
            .ok()
            .map(|opening| opening.header)
    };
    let (before, now) = (began(to), began(from));
    let is_same = now.is_none() || before.is_none() || before == now;
    let differs = |why| Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    if had > last || !is_same {
        return differs(
            "the destination holds a different issuance log, which this one does not continue",
        );
    }
    match had == 0 || is_continued(from, to, had)? {
        true => Ok(()),
        false => differs(
            "the last archived segment has been changed or truncated on the node since it was \
             copied",
        ),
    }
}

/// Whether the archived copy of a segment is a prefix of the node's segment.
fn is_continued(from: &Path, to: &Path, segment: u64) -> io::Result<bool> {
    // If retention has just deleted it, the copying reports what was missed.
    let Some((mut now, _)) = durable::if_present(files::open(from, segment, u64::MAX))? else {
        return Ok(true);
    };
    let (mut before, _) = files::open(to, segment, u64::MAX)?;
    let (mut one, mut other) = (vec![0; CHUNK], vec![0; CHUNK]);
    loop {
        let read = before.read(&mut one)?;
        let (Some(copied), Some(present)) = (one.get(..read), other.get_mut(..read)) else {
            return Ok(false);
        };
        match now.read_exact(present) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
            read => read?,
        }
        if copied != present {
            return Ok(false);
        }
        if read == 0 {
            return Ok(true);
        }
    }
}

const CHUNK: usize = 1 << 16;

/// Copies a segment's file, compressed or not. Returns its size, or `None` if it was just deleted.
fn copy_segment(from: &Path, to: &Path, segment: u64) -> io::Result<Option<u64>> {
    // The node may compress the segment between two attempts.
    for path in [segment_path, compressed_path, segment_path] {
        let target = path(to, segment);
        if let Some(bytes) = durable::if_present(copy(&path(from, segment), &target))? {
            let other = [segment_path(to, segment), compressed_path(to, segment)];
            for previous in other.iter().filter(|other| **other != target) {
                durable::remove_if_present(previous)?;
            }
            return Ok(Some(bytes));
        }
    }
    Ok(None)
}

/// Copies a file atomically. Returns its size.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<u64> {
    let mut input = File::open(from)?;
    let staged = to.with_extension("tmp");
    let output = durable::replace(to, &staged, durable::PRIVATE, |file| {
        io::copy(&mut input, file).map(drop)
    })?;
    Ok(output.metadata()?.len())
}

/// Whether two files have the same size.
pub(super) fn is_copied(from: &Path, to: &Path) -> bool {
    let size = |path| fs::metadata(path).map(|metadata| metadata.len()).ok();
    size(from).is_some_and(|bytes| size(to) == Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_with_a_damaged_header_does_not_replace_its_archived_copy() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::write(segment_path(from.path(), 1), "damaged on the node").unwrap();
        let copy = segment_path(to.path(), 1);
        fs::write(&copy, "archived").unwrap();
        let error = archive(from.path(), to.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(copy).unwrap(), "archived");
    }
}
