//! The files of a mirror: a voter's growing copy of another node's issuance log. A mirror is an
//! [`InheritedLog`] that has no receipt yet. Its bytes are never replaced by different ones.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read, Write as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use chancery_files::durable::{self, if_present};

use crate::{
    InheritedLog, LogFile, files,
    format::segment_path,
    inherited::INHERITED,
    read::{OpenError, SegmentReader, Step},
    walk::segments,
};

/// A mirror is synced each time it has grown by this much. A sync every second would delay the Raft
/// log's, and the source still has what a power loss takes.
const SYNC_BYTES: u64 = 16 << 20;
/// Separates a node's number from the time at which its mirror was set aside.
const SET_ASIDE: &str = ".replaced-";

/// Where a mirror ends. The default is the end of an empty mirror.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorEnd {
    /// The newest segment.
    pub segment: u64,
    /// How many of its bytes the mirror has.
    pub length: u64,
    /// The last of those bytes. At the end of a frame they are its hash, which covers the whole log.
    pub last_bytes: Vec<u8>,
}

impl MirrorEnd {
    /// The length of `last_bytes`, unless the segment is shorter.
    const COMPARED: u64 = 32;

    fn of(segment: u64, file: &File, length: u64) -> io::Result<Self> {
        let compared = length.min(Self::COMPARED);
        let mut last_bytes = vec![0; compared as usize];
        file.read_exact_at(&mut last_bytes, length - compared)?;
        Ok(Self {
            segment,
            length,
            last_bytes,
        })
    }

    /// Reads what follows this end in the original log, up to the offset `limit` and at most `most`
    /// bytes. Returns `None` if the log differs from the mirror, and no bytes if the segment has been
    /// compressed or deleted.
    ///
    /// # Errors
    /// An I/O error.
    pub fn read_next(&self, log: &Path, limit: u64, most: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = if_present(File::open(segment_path(log, self.segment)))? else {
            return Ok(Some(Vec::new()));
        };
        let length = file.metadata()?.len();
        if length < self.length || Self::of(self.segment, &file, self.length)? != *self {
            return Ok(None);
        }
        let count = length.min(limit).saturating_sub(self.length).min(most);
        let mut chunk = vec![0; count as usize];
        file.read_exact_at(&mut chunk, self.length)?;
        Ok(Some(chunk))
    }
}

impl InheritedLog {
    /// Cuts the newest segment back to its last valid frame, syncs it, and returns the mirror's end.
    /// After a power loss, the bytes that were not synced may be anything.
    ///
    /// # Errors
    /// An I/O error.
    pub fn repair(&self) -> io::Result<MirrorEnd> {
        let directory = &self.directory;
        let mut present = if_present(segments(directory))?.unwrap_or_default();
        while let Some(segment) = present.pop_last() {
            if !files::is_plain(directory, segment) {
                // Only closed segments are compressed.
                return Ok(MirrorEnd {
                    segment: segment + 1,
                    ..MirrorEnd::default()
                });
            }
            let path = segment_path(directory, segment);
            let mut reader = match SegmentReader::open(directory, segment, u64::MAX) {
                Ok(reader) => reader,
                Err(OpenError::Io(error)) => return Err(error),
                Err(OpenError::Damaged(_)) => {
                    fs::remove_file(path)?;
                    continue;
                }
            };
            while !matches!(reader.step()?, Step::End | Step::Torn | Step::Damaged(_)) {}
            let file = File::options().read(true).write(true).open(path)?;
            if reader.offset() < file.metadata()?.len() {
                file.set_len(reader.offset())?;
            }
            file.sync_all()?;
            return MirrorEnd::of(segment, &file, reader.offset());
        }
        Ok(MirrorEnd::default())
    }

    /// Appends bytes to the newest segment, and returns the new end. The directory must exist.
    ///
    /// # Errors
    /// An I/O error, or the file does not end at `end`.
    pub fn append(&self, end: &MirrorEnd, chunk: &[u8]) -> io::Result<MirrorEnd> {
        let mut options = File::options();
        options.read(true).append(true).create(end.length == 0);
        let path = segment_path(&self.directory, end.segment);
        let mut file = options.mode(durable::PRIVATE).open(path)?;
        if file.metadata()?.len() != end.length {
            return Err(io::Error::other("another process has changed the mirror"));
        }
        file.write_all(chunk)?;
        let length = end.length + chunk.len() as u64;
        if length / SYNC_BYTES > end.length / SYNC_BYTES {
            file.sync_data()?;
        }
        MirrorEnd::of(end.segment, &file, length)
    }

    /// Syncs a segment to which nothing more will be appended, if the mirror has it.
    ///
    /// # Errors
    /// An I/O error.
    pub fn sync_segment(&self, segment: u64) -> io::Result<()> {
        let path = segment_path(&self.directory, segment);
        match if_present(File::open(&path))? {
            Some(file) => file.sync_all().and_then(|()| durable::sync_parent(&path)),
            None => Ok(()),
        }
    }

    /// Whether the download at `staged` begins with all that this log has of the same segment. True
    /// for files that are not segments.
    ///
    /// # Errors
    /// An I/O error.
    pub fn is_extended_by(&self, file: LogFile, staged: &Path) -> io::Result<bool> {
        let (LogFile::Segment(segment) | LogFile::Compressed(segment)) = file else {
            return Ok(true);
        };
        let Some(present) = if_present(File::open(segment_path(&self.directory, segment)))? else {
            return Ok(true);
        };
        let mut offered: Box<dyn Read> = match file {
            LogFile::Compressed(_) => Box::new(zstd::Decoder::new(File::open(staged)?)?),
            _ => Box::new(File::open(staged)?),
        };
        let mut present = BufReader::with_capacity(files::BUFFER, present);
        let mut theirs = Vec::with_capacity(files::BUFFER);
        loop {
            let ours = present.fill_buf()?;
            theirs.clear();
            let count = ours.len();
            (offered.by_ref().take(count as u64)).read_to_end(&mut theirs)?;
            if count == 0 || theirs != ours {
                return Ok(count == 0);
            }
            present.consume(count);
        }
    }

    /// Moves the mirror out of the way of its node's new log, and returns its new path.
    ///
    /// # Errors
    /// An I/O error.
    pub fn set_aside(&self, now_ms: u64) -> io::Result<PathBuf> {
        let name = format!("{}{SET_ASIDE}{now_ms}", self.node.0);
        let path = self.directory.with_file_name(name);
        durable::rename(&self.directory, &path)?;
        Ok(path)
    }
}

/// The mirrors within `log` that were set aside, each with the time at which that happened.
///
/// # Errors
/// The directory cannot be read.
pub fn mirrors_set_aside(log: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    let entries = if_present(fs::read_dir(log.join(INHERITED)))?;
    for entry in entries.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name();
        let parts = name.to_str().and_then(|name| name.split_once(SET_ASIDE));
        let time_ms = parts.and_then(|(_, time_ms)| time_ms.parse().ok());
        found.extend(time_ms.map(|time_ms| (entry.path(), time_ms)));
    }
    Ok(found)
}
