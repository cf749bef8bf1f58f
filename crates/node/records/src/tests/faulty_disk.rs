//! A disk that is full, or loses data.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use crate::disk::{Directory, Disk, SegmentFile};

/// What is wrong with the disk. Can be changed while it is used.
#[derive(Debug)]
pub(super) struct Faults {
    /// The free space, in bytes.
    pub(super) room: AtomicU64,
    /// How many writes failed because the disk was full.
    pub(super) refused: AtomicU64,
    /// If set, syncs fail, but the written data is kept.
    pub(super) unsynced: AtomicBool,
    /// Syncs fail, and the data written since the last successful one is lost, as Linux drops pages
    /// that it could not write.
    pub(super) forgets: AtomicBool,
    /// How many syncs have failed and discarded the unsynced data.
    pub(super) forgot: AtomicU64,
    /// If set, each write at a new offset fails once, and succeeds when it is retried.
    pub(super) fails_once: AtomicBool,
}

pub(super) struct FaultyDisk {
    pub(super) directory: Directory,
    pub(super) faults: Arc<Faults>,
}

struct FaultyFile {
    file: Arc<dyn SegmentFile>,
    raw: File,
    synced: AtomicU64,
    /// The offset of the last failed write.
    refused_at: AtomicU64,
    faults: Arc<Faults>,
}

impl Faults {
    pub(super) fn none() -> Arc<Self> {
        Arc::new(Self {
            room: AtomicU64::new(u64::MAX),
            refused: AtomicU64::new(0),
            unsynced: AtomicBool::new(false),
            forgets: AtomicBool::new(false),
            forgot: AtomicU64::new(0),
            fails_once: AtomicBool::new(false),
        })
    }

    /// Takes up to `wanted` bytes of the free space.
    fn take(&self, wanted: u64) -> io::Result<u64> {
        let mut given = 0;
        let take = |room: u64| {
            given = room.min(wanted);
            Some(room - given)
        };
        let _ = self
            .room
            .try_update(Ordering::SeqCst, Ordering::SeqCst, take);
        if given == 0 && wanted > 0 {
            self.refused.fetch_add(1, Ordering::SeqCst);
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(given)
    }
}

impl Disk for FaultyDisk {
    fn create(&self, segment: u64, beginning: &[u8]) -> io::Result<Arc<dyn SegmentFile>> {
        let wanted = beginning.len() as u64;
        if self.faults.take(wanted)? < wanted {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = self.directory.create(segment, beginning)?;
        let path = super::segment_path(self.directory.path(), segment);
        Ok(Arc::new(FaultyFile {
            file,
            raw: OpenOptions::new().write(true).open(path)?,
            synced: AtomicU64::new(wanted),
            refused_at: AtomicU64::new(0),
            faults: self.faults.clone(),
        }))
    }

    fn remove(&self, segment: u64) -> io::Result<()> {
        self.directory.remove(segment)
    }
}

impl SegmentFile for FaultyFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let fails_once = self.faults.fails_once.load(Ordering::SeqCst);
        if fails_once && self.refused_at.swap(offset, Ordering::SeqCst) != offset {
            return Err(io::Error::other("the disk is not ready"));
        }
        let given = usize::try_from(self.faults.take(bytes.len() as u64)?).unwrap();
        self.file.write_at(&bytes[..given], offset)
    }

    fn sync(&self) -> io::Result<()> {
        let length = self.raw.metadata()?.len();
        if self.faults.forgets.load(Ordering::SeqCst) {
            let synced = self.synced.load(Ordering::SeqCst);
            let lost = vec![0; usize::try_from(length - synced).unwrap()];
            self.raw.write_all_at(&lost, synced)?;
            self.faults.forgot.fetch_add(1, Ordering::SeqCst);
            return Err(io::Error::other("the disk failed"));
        }
        if self.faults.unsynced.load(Ordering::SeqCst) {
            return Err(io::Error::other("the disk does not answer"));
        }
        self.file.sync()?;
        self.synced.store(length, Ordering::SeqCst);
        Ok(())
    }
}
