//! The state directory: the checkpoint, and a spool of files that are not published yet.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use chancery_calls::Tail;
use chancery_files::durable;
use prost::Message;

use crate::readers::{AuditPosition, MintPosition};

/// The checkpoint's file has this prefix, a CRC-32C, and the encoded [`Checkpoint`].
const MAGIC: &[u8; 8] = b"CHEXPRT1";
const CHECKPOINT: &str = "export.checkpoint";
const SPOOL: &str = "export.spool";

/// Everything that an exporter needs to resume.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Checkpoint {
    /// The first part of the cluster ID; 0 until a cluster has been read.
    #[prost(uint64, tag = "1")]
    pub cluster_id_generation: u64,
    #[prost(fixed64, tag = "2")]
    pub cluster_id_random: u64,
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
    #[prost(message, required, tag = "4")]
    pub calls: Tail,
    /// The time up to which the call logs have been read.
    #[prost(uint64, tag = "5")]
    pub calls_read_ms: u64,
    /// By node.
    #[prost(btree_map = "uint64, message", tag = "6")]
    pub mints: BTreeMap<u64, MintPosition>,
    #[prost(message, required, tag = "7")]
    pub audit: AuditPosition,
    /// The paths at the destination of this commit's files. Each stays in the spool until it is
    /// published.
    #[prost(string, repeated, tag = "8")]
    pub files: Vec<String>,
    /// The format and destination of the records so far. It is empty until something has been
    /// published, so that a mistyped destination can be corrected.
    #[prost(string, tag = "9")]
    pub target: String,
    /// Every node with a lower number has a position in `mints`, or is gone and fully exported.
    #[prost(uint64, tag = "10")]
    pub first_node: u64,
}

impl Checkpoint {
    /// Prepares the positions for a restored cluster, which may reuse revisions and node numbers.
    pub(crate) fn follow_restore(&mut self, restored_ms: u64) {
        self.audit.follow_restore();
        self.calls.follow_restore(restored_ms);
        for position in self.mints.values_mut() {
            position.follow_restore(restored_ms);
        }
    }
}

/// A state directory, locked for this process.
pub(crate) struct StateDirectory {
    path: PathBuf,
    _lock: File,
}

/// The name in the spool for a path at the destination. No reader's `*.parquet` matches it.
pub(crate) fn spooled_name(path: &str) -> String {
    format!("{}.part", path.replace('/', "_"))
}

impl StateDirectory {
    /// Reads the checkpoint, and deletes the files that were written after it.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Option<Checkpoint>)> {
        // The parent may be the destination, which other users read.
        create_directory(durable::parent(path))?;
        durable::create_private_directory(&path.join(SPOOL))?;
        let lock = File::create(path.join("export.lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another exporter is using it"),
            TryLockError::Error(error) => error,
        })?;
        let saved = durable::if_present(fs::read(path.join(CHECKPOINT)))?;
        let damaged = || io::Error::other("the checkpoint is damaged, or from a newer release");
        let saved = saved
            .map(|file| verified(&file).ok_or_else(damaged))
            .transpose()?;
        let committed = saved.iter().flat_map(|checkpoint| &checkpoint.files);
        let committed = Vec::from_iter(committed.map(|path| spooled_name(path)));
        for entry in fs::read_dir(path.join(SPOOL))? {
            let file = entry?.path();
            if !committed.iter().any(|name| file.ends_with(name)) {
                fs::remove_file(file)?;
            }
        }
        let path = path.to_owned();
        Ok((Self { path, _lock: lock }, saved))
    }

    pub(crate) fn spool(&self) -> PathBuf {
        self.path.join(SPOOL)
    }

    pub(crate) fn save(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let body = checkpoint.encode_to_vec();
        let (path, staged) = (self.path.join(CHECKPOINT), self.path.join("export.tmp"));
        let saved = durable::replace(&path, &staged, durable::PRIVATE, |file| {
            file.write_all(MAGIC)?;
            file.write_all(&crc32c::crc32c(&body).to_be_bytes())?;
            file.write_all(&body)
        });
        saved.map(drop)
    }
}

fn verified(file: &[u8]) -> Option<Checkpoint> {
    let (checksum, body) = file.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
    let is_intact = u32::from_be_bytes(*checksum) == crc32c::crc32c(body);
    Checkpoint::decode(body).ok().filter(|_| is_intact)
}

/// Creates a directory and its parents, durably.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().filter(|it| !it.as_os_str().is_empty());
    let missing = Vec::from_iter(missing.take_while(|it| !it.is_dir()));
    fs::create_dir_all(path)?;
    missing.into_iter().try_for_each(durable::sync_parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_keeps_committed_files_and_deletes_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let (state, saved) = StateDirectory::open(directory.path()).unwrap();
        assert_eq!(saved, None);
        assert!(
            StateDirectory::open(directory.path()).is_err(),
            "it is locked"
        );
        let files = ["calls/a", "calls/b"].map(|path| state.spool().join(spooled_name(path)));
        for file in &files {
            fs::write(file, "rows").unwrap();
        }
        let checkpoint = Checkpoint {
            files: vec!["calls/a".to_owned()],
            ..Checkpoint::default()
        };
        state.save(&checkpoint).unwrap();
        drop(state);
        assert_eq!(
            StateDirectory::open(directory.path()).unwrap().1,
            Some(checkpoint)
        );
        assert_eq!(files.map(|file| file.exists()), [true, false]);
    }

    #[test]
    fn a_damaged_checkpoint_is_an_error_and_not_a_fresh_start() {
        let directory = tempfile::tempdir().unwrap();
        let (state, _) = StateDirectory::open(directory.path()).unwrap();
        state.save(&Checkpoint::default()).unwrap();
        drop(state);
        let path = directory.path().join(CHECKPOINT);
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut file = intact.clone();
            file[at] ^= 1;
            fs::write(&path, file).unwrap();
            assert!(StateDirectory::open(directory.path()).is_err(), "{at}");
        }
    }
}
