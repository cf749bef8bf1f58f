//! The writer's file operations, behind traits, so that tests can make them fail.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use chancery_credential::NodeNumber;
use chancery_files::durable;
use chancery_machine::{Disk as Space, DiskSpace};

use super::{
    closing::SegmentProcessor,
    files,
    format::{segment_number, segment_path},
};

/// A segment that is being written.
pub(super) trait SegmentFile: Send + Sync {
    /// Writes at `offset`, perhaps fewer bytes than given. Writing the same bytes again is
    /// harmless.
    ///
    /// # Errors
    /// An I/O error.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Makes everything written so far survive a power loss.
    ///
    /// # Errors
    /// An I/O error. It is then unknown which of the written bytes are on the disk.
    fn sync(&self) -> io::Result<()>;
}

/// A directory of segments.
pub(super) trait Disk: Send {
    /// Creates the file of a segment, with `beginning` as its first bytes, or leaves no file at
    /// all. A file that an earlier attempt left is replaced.
    ///
    /// # Errors
    /// An I/O error.
    fn create(&self, segment: u64, beginning: &[u8]) -> io::Result<Arc<dyn SegmentFile>>;

    /// Deletes a segment. A missing file is not an error.
    ///
    /// # Errors
    /// An I/O error.
    fn remove(&self, segment: u64) -> io::Result<()>;

    /// Whether a segment's file still exists. Somebody may delete it while it is open for writing.
    fn has(&self, _segment: u64) -> bool {
        true
    }

    /// The free and total space.
    ///
    /// # Errors
    /// The system cannot report it.
    fn space(&self) -> io::Result<Space> {
        Ok(Space { free: 0, total: 0 })
    }

    /// The processor for the node's closed segments; `None` if this disk leaves them unchanged.
    fn closing(&self, _node: NodeNumber, _compress: bool) -> Option<SegmentProcessor> {
        None
    }
}

/// A segment that no more records are written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EndedSegment {
    pub(super) segment: u64,
    pub(super) bytes: u64,
    /// The node's cumulative uptime when the segment ended, in milliseconds.
    pub(super) uptime_ms: u64,
    pub(super) is_compressed: bool,
}

/// A directory of the file system, readable by its owner only, since the names of agents are
/// confidential.
#[derive(Debug, Clone)]
pub(super) struct Directory(PathBuf);

impl Directory {
    /// Opens the directory, and creates it durably if it is missing.
    ///
    /// # Errors
    /// An I/O error.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        durable::create_private_directory(path)?;
        // The directory's own entry has to survive a power loss, too.
        durable::sync_parent(path)?;
        Ok(Self(path.to_owned()))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// The segments in the directory, in order. `uptime_ms` is 0: the directory does not show when
    /// they ended.
    ///
    /// # Errors
    /// An I/O error.
    pub(super) fn segments(&self) -> io::Result<Vec<EndedSegment>> {
        let mut ended = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(segment) = name.to_str().and_then(segment_number) else {
                continue;
            };
            // Skip a file that was compressed or deleted after the directory was listed.
            let Some(metadata) = chancery_files::durable::if_present(entry.metadata())? else {
                continue;
            };
            ended.push(EndedSegment {
                segment,
                bytes: metadata.len(),
                uptime_ms: 0,
                is_compressed: !segment_path(&self.0, segment).exists(),
            });
        }
        ended.sort_unstable_by_key(|ended| ended.segment);
        // While a segment is compressed, there are two files of it.
        ended.dedup_by_key(|ended| ended.segment);
        Ok(ended)
    }

    /// Refuses to use the disk space that is reserved for suspensions and revocations.
    fn check_disk_space(&self) -> io::Result<()> {
        match DiskSpace::at(&self.0)? {
            DiskSpace::Kept => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk is almost full, and the remaining space is reserved for suspensions and \
                 revocations",
            )),
            DiskSpace::Enough | DiskSpace::Scarce => Ok(()),
        }
    }
}

/// An open segment file, whose writes are refused when only reserved disk space is left.
#[derive(Debug)]
struct Segment {
    file: File,
    directory: Directory,
}

impl Disk for Directory {
    fn space(&self) -> io::Result<Space> {
        Space::of(&self.0)
    }

    fn create(&self, segment: u64, beginning: &[u8]) -> io::Result<Arc<dyn SegmentFile>> {
        self.check_disk_space()?;
        let staged = self.0.join("next.tmp");
        let path = segment_path(&self.0, segment);
        let file = durable::replace(&path, &staged, durable::PRIVATE, |file| {
            file.write_all(beginning)
        })?;
        Ok(Arc::new(Segment {
            file,
            directory: self.clone(),
        }))
    }

    fn remove(&self, segment: u64) -> io::Result<()> {
        files::remove(&self.0, segment)
    }

    fn has(&self, segment: u64) -> bool {
        files::exists(&self.0, segment)
    }

    fn closing(&self, node: NodeNumber, compress: bool) -> Option<SegmentProcessor> {
        let directory = self.clone();
        let check_disk_space = move || directory.check_disk_space();
        Some(SegmentProcessor::of(
            &self.0,
            node,
            compress,
            check_disk_space,
        ))
    }
}

impl SegmentFile for Segment {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.directory.check_disk_space()?;
        self.file.write_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
