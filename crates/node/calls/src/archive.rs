//! Copies a call log to a long-term archive.

use std::{fs, io, path::Path};

use chancery_files::durable;

use crate::{
    files::{self, segment_path},
    segment::{self, Hash, Header},
};

/// What was copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Archived {
    /// The number of segments that this run copied or extended, including the open one.
    pub segments: u64,
    /// The total size of the copied segments.
    pub bytes: u64,
    /// The last hash of the archive's chain.
    pub head: Hash,
    /// The first and the last segment that the node deleted before they were completely copied.
    pub missed: Option<(u64, u64)>,
}

/// Copies the segments that `to` lacks. The node may be running, and `to` is never shortened.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if the log does not continue what `to` holds; otherwise a file
/// cannot be read or written.
pub fn archive(from: &Path, to: &Path) -> io::Result<Archived> {
    let present = files::segments(from)?;
    durable::create_private_directory(to)?;
    if fs::canonicalize(from)? == fs::canonicalize(to)? {
        return Err(conflict("the destination is the call log's own directory"));
    }
    let had = files::segments(to)?.last().copied().unwrap_or(0);
    if had > present.last().copied().unwrap_or(0) {
        return Err(conflict(OTHER_LOG));
    }
    let mut archived = Archived::default();
    // The newest segment in the archive. It may have been open when it was copied.
    let mut newest = files::read(&segment_path(to, had))?.map(|file| (had, file));
    for number in present.into_iter().filter(|number| *number >= had) {
        let Some(file) = files::read(&segment_path(from, number))? else {
            continue;
        };
        let (last, copy) = newest.unwrap_or_default();
        if number == last && !file.starts_with(&copy) {
            return Err(conflict(
                "the last archived segment was changed or truncated on the node, or belongs to \
                 another call log",
            ));
        }
        if last != 0 && number > last {
            let (header, head) = (Header::decode(&file), head_of(&copy)?);
            if number > last + 1 || header.is_some_and(|header| header.previous != head) {
                if (header.zip(Header::decode(&copy)))
                    .is_some_and(|(new, old)| new.node != old.node)
                {
                    return Err(conflict(OTHER_LOG));
                }
                // Only deleted segments count as missed. Verification reports other chain breaks.
                let is_deleted = !segment_path(from, last).exists();
                archived.missed = archived.missed.or(is_deleted.then_some((last, number - 1)));
            }
        }
        if file != copy {
            files::write(&segment_path(to, number), &file)?;
            archived.segments += 1;
            archived.bytes += file.len() as u64;
        }
        newest = Some((number, file));
    }
    archived.head = head_of(&newest.unwrap_or_default().1)?;
    Ok(archived)
}

const OTHER_LOG: &str = "the destination holds a call log that this one does not continue";

fn head_of(file: &[u8]) -> io::Result<Hash> {
    Ok(segment::scan(file, |_, _, _| true)?.head)
}

fn conflict(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::AlreadyExists, why)
}
