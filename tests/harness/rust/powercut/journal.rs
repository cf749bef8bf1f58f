//! The journal of a process's file operations, which `tests/harness/preload/disk.c` writes.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::PathBuf};

/// A successful file system call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// A file was created.
    Created {
        /// Its inode.
        ino: u64,
        /// Its permissions.
        mode: u32,
        /// Its name.
        path: PathBuf,
    },
    /// Bytes were written.
    Written {
        /// The file's inode.
        ino: u64,
        /// The offset.
        offset: usize,
        /// The bytes.
        bytes: Vec<u8>,
    },
    /// A file was truncated, or extended with zeros.
    Sized {
        /// The file's inode.
        ino: u64,
        /// Its new size.
        size: usize,
    },
    /// A sync began.
    Syncing {
        /// The inode of the file or directory.
        ino: u64,
        /// The sync's sequence number, which pairs its start with its completion.
        number: u64,
    },
    /// A sync returned.
    Synced {
        /// The inode of the file or directory.
        ino: u64,
        /// The sync's sequence number, which pairs its completion with its start.
        number: u64,
    },
    /// A file or directory was renamed.
    Renamed {
        /// The old name.
        from: PathBuf,
        /// The new name.
        to: PathBuf,
    },
    /// A name was removed.
    Unlinked(PathBuf),
    /// A hard link was created.
    Linked {
        /// The existing name.
        from: PathBuf,
        /// The new name.
        to: PathBuf,
    },
    /// A directory was created.
    Made {
        /// Its inode.
        ino: u64,
        /// Its permissions.
        mode: u32,
        /// Its name.
        path: PathBuf,
    },
    /// A directory was removed.
    Removed(PathBuf),
}

const HEAD: usize = 24;

/// Parses a journal, whose last record may be incomplete.
///
/// # Panics
/// When the process did something that the journal does not support.
#[must_use]
pub fn parse(mut journal: &[u8]) -> Vec<Call> {
    let mut calls = Vec::new();
    while let Some((call, rest)) = next(journal) {
        calls.push(call);
        journal = rest;
    }
    calls
}

fn next(journal: &[u8]) -> Option<(Call, &[u8])> {
    let (head, rest) = journal.split_at_checked(HEAD)?;
    let four = |at: usize| u32::from_ne_bytes(head[at..at + 4].try_into().unwrap());
    let eight = |at: usize| u64::from_ne_bytes(head[at..at + 8].try_into().unwrap());
    let (bytes, rest) = rest.split_at_checked(usize::try_from(four(4)).unwrap())?;
    let (ino, number) = (eight(8), eight(16));
    let path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes));
    let two = || {
        let end = bytes.iter().position(|byte| *byte == 0).unwrap();
        (path(&bytes[..end]), path(&bytes[end + 1..]))
    };
    let mode = u32::try_from(number & 0o7777).unwrap();
    let place = || usize::try_from(number).unwrap();
    let call = match four(0) {
        1 => Call::Created {
            ino,
            mode,
            path: path(bytes),
        },
        2 => Call::Written {
            ino,
            offset: place(),
            bytes: bytes.to_vec(),
        },
        3 => Call::Sized { ino, size: place() },
        4 => Call::Syncing { ino, number },
        5 => Call::Synced { ino, number },
        6 => {
            let (from, to) = two();
            Call::Renamed { from, to }
        }
        7 => Call::Unlinked(path(bytes)),
        8 => {
            let (from, to) = two();
            Call::Linked { from, to }
        }
        9 => Call::Made {
            ino,
            mode,
            path: path(bytes),
        },
        10 => Call::Removed(path(bytes)),
        other => panic!(
            "the journal does not support this operation: {other}, {}",
            String::from_utf8_lossy(bytes)
        ),
    };
    Some((call, rest))
}
