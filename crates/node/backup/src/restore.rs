//! Verifies a complete backup, and restores it under a new cluster ID.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, BufRead, Read},
    path::{Path, PathBuf},
};

use chancery_calls::{CALLS_DIRECTORY, Ledger};
use chancery_consensus::{
    DirectoryIdentity, Export, FirstNode, Inheritance, Operators, Restoration, Restored, Survivor,
};
use chancery_credential::{ClusterId, PrincipalName};
use chancery_files::durable;
use chancery_wire::v1::BackupHead;

use crate::{
    archive::Archive,
    encryption::{self, Keys},
    error::BackupError,
};

/// The suffix of a data directory that is being built.
const UNFINISHED: &str = "unfinished";
/// Recovery keeps the old data directory under this suffix, followed by the cluster's generation.
const PREVIOUS: &str = "lineage-";

/// How far a backup is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The number of rows read from the backup so far.
    pub rows: u64,
    /// The approximate total number of rows.
    pub of: u64,
}

/// What is in a backup that was read whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The header, which identifies the cluster and revision.
    pub head: BackupHead,
    /// The number of rows in the backup.
    pub rows: u64,
    /// The number of registered agents in the backup.
    pub agents: usize,
    /// The admins whose keys a restore can replace.
    pub admins: Vec<PrincipalName>,
}

impl<'a> Archive<Box<dyn Read + 'a>> {
    /// Opens a backup, which is decrypted with `keys` unless it is decrypted already.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn decrypt(input: impl BufRead + 'a, keys: Option<&Keys>) -> Result<Self, BackupError> {
        let (input, was_encrypted) = encryption::open(input, keys)?;
        Self::open(input).map_err(|error| match error {
            // An unencrypted file without a readable header is probably not a backup at all.
            BackupError::Damaged(_) | BackupError::CutOff if !was_encrypted => {
                BackupError::NotABackup
            }
            error => error,
        })
    }
}

/// Reads a whole backup, and checks that a cluster can be restored from it.
///
/// # Errors
/// [`BackupError`].
pub fn verify<R: Read>(
    mut archive: Archive<R>,
    mut tell: impl FnMut(Progress),
) -> Result<Summary, BackupError> {
    let head = archive.head().clone();
    let mut inherited = Inheritance::default();
    let mut rows = 0;
    while let Some(next) = archive.next_rows()? {
        rows += next.len() as u64;
        inherited.add(next).map_err(not_a_state)?;
        tell(Progress {
            rows,
            of: head.rows,
        });
    }
    let agents = inherited.state().agent_count();
    if inherited.state().next_node() != head.next_node {
        let why = "the file's header does not match the rows in the file";
        return Err(BackupError::Damaged(why.to_owned()));
    }
    let next = ClusterId {
        generation: head.lineage_generation.saturating_add(1),
        random: 0,
    };
    inherited.succeed(next, None).map_err(not_a_state)?;
    Ok(Summary {
        head,
        rows,
        agents,
        admins: inherited.state().replaceable_admins(),
    })
}

fn not_a_state(error: io::Error) -> BackupError {
    if error.kind() == io::ErrorKind::InvalidData {
        BackupError::Damaged(error.to_string())
    } else {
        error.into()
    }
}

/// Restores a backup into `data`, the data directory of a new cluster's first node. On failure, the
/// directory is deleted. The spending totals go into the call log's directory, next to `data`.
///
/// # Errors
/// [`BackupError`].
pub fn restore<R: Read>(
    mut archive: Archive<R>,
    data: &Path,
    identity: DirectoryIdentity,
    first: &FirstNode,
    reason: &str,
    operators: &Operators,
    mut tell: impl FnMut(Progress),
) -> Result<Restored, BackupError> {
    if data.symlink_metadata().is_ok() {
        return Err(exists(data));
    }
    let of = archive.head().rows;
    let mut rows = 0;
    let made = make(data, identity, first, reason, operators, |restoration| {
        let mut totals = BTreeMap::<u64, Vec<u8>>::new();
        while let Some(next) = archive.next_rows()? {
            rows += next.len() as u64;
            for row in next.iter().filter(|it| it.table == Export::SPENDING_TABLE) {
                let file = <[u8; 8]>::try_from(&*row.key).map_err(|_| {
                    BackupError::Damaged("a row of spending totals has an invalid key".to_owned())
                })?;
                totals
                    .entry(u64::from_be_bytes(file))
                    .or_default()
                    .extend_from_slice(&row.value);
            }
            restoration.add(next).map_err(not_a_state)?;
            tell(Progress { rows, of });
        }
        for (file, bytes) in totals {
            Ledger::restore(&data.with_file_name(CALLS_DIRECTORY), file, &bytes)?;
        }
        Ok(())
    })?;
    rename_directory(&made.path, data)?;
    Ok(made.restored)
}

/// Like [`restore`], but from the data of a stopped node, which is left unchanged.
///
/// # Errors
/// [`BackupError`].
pub fn restore_survivor(
    survivor: &Survivor,
    data: &Path,
    identity: DirectoryIdentity,
    first: &FirstNode,
    reason: &str,
    operators: &Operators,
) -> Result<Restored, BackupError> {
    let made = make(data, identity, first, reason, operators, |restoration| {
        survivor.hand_over(restoration).map_err(not_a_state)
    })?;
    rename_directory(&made.path, data)?;
    Ok(made.restored)
}

/// Recovers a cluster from its only surviving node's data directory, under a new cluster ID. The
/// old data is kept at the returned path.
///
/// # Errors
/// [`BackupError`]. The data directory is as it was then.
pub fn recover(
    survivor: Survivor,
    data: &Path,
    cluster_id: ClusterId,
    reason: &str,
    operators: &Operators,
) -> Result<(Restored, PathBuf), BackupError> {
    let previous = survivor.identity();
    let identity = DirectoryIdentity {
        cluster_id,
        ..previous
    };
    let made = make(
        data,
        identity,
        &FirstNode::Survivor,
        reason,
        operators,
        |restoration| survivor.hand_over(restoration).map_err(not_a_state),
    )?;
    // The previous directory is closed before it is moved.
    drop(survivor);
    let aside = beside(
        data,
        &format!("{PREVIOUS}{}", previous.cluster_id.generation),
    );
    rename_directory(data, &aside)?;
    rename_directory(&made.path, data)?;
    Ok((made.restored, aside))
}

/// Completes a [`recover`] that was interrupted after it had moved the previous data away.
///
/// # Errors
/// An I/O error.
pub fn complete_recovery(data: &Path) -> Result<(), BackupError> {
    match surviving_data(data)? {
        made if made != data => rename_directory(&made, data),
        _ => Ok(()),
    }
}

/// Returns the directory that holds the node's data, without moving it. Normally that is `data`.
/// After an interrupted recovery it is the staging directory next to `data`, until
/// [`complete_recovery`] renames it.
///
/// # Errors
/// An I/O error.
pub fn surviving_data(data: &Path) -> Result<PathBuf, BackupError> {
    let made = beside(data, UNFINISHED);
    let is_interrupted = !data.try_exists()? && made.try_exists()? && has_previous(data)?;
    Ok(if is_interrupted {
        made
    } else {
        data.to_owned()
    })
}

/// Whether a [`recover`] has moved a previous directory away from `data`.
fn has_previous(data: &Path) -> Result<bool, BackupError> {
    let (Some(parent), Some(name)) = (data.parent(), data.file_name()) else {
        return Ok(false);
    };
    let beginning = [name.as_encoded_bytes(), b".", PREVIOUS.as_bytes()].concat();
    for entry in fs::read_dir(parent)? {
        if entry?
            .file_name()
            .as_encoded_bytes()
            .starts_with(&beginning)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

struct StagedDirectory {
    path: PathBuf,
    restored: Restored,
}

/// Builds a data directory under a temporary name next to `data`.
fn make(
    data: &Path,
    identity: DirectoryIdentity,
    first: &FirstNode,
    reason: &str,
    operators: &Operators,
    fill: impl FnOnce(&mut Restoration) -> Result<(), BackupError>,
) -> Result<StagedDirectory, BackupError> {
    let path = beside(data, UNFINISHED);
    remove(&path)?;
    let mut restoration = Restoration::begin(&path, identity)?;
    let filled = fill(&mut restoration);
    let restored = filled.and_then(|()| {
        restoration
            .finish(first, reason, operators)
            .map_err(|error| match error.kind() {
                io::ErrorKind::InvalidInput => BackupError::AdminKey(error.to_string()),
                _ => not_a_state(error),
            })
    });
    match restored {
        Ok(restored) => Ok(StagedDirectory { path, restored }),
        Err(error) => {
            // Ignore a cleanup failure, and report the original error.
            let _ = remove(&path);
            Err(error)
        }
    }
}

fn beside(data: &Path, suffix: &str) -> PathBuf {
    let mut name = data.file_name().unwrap_or_default().to_owned();
    name.push(".");
    name.push(suffix);
    data.with_file_name(name)
}

fn exists(path: &Path) -> BackupError {
    BackupError::Path {
        path: path.to_owned(),
        source: io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path already exists, and is never overwritten: choose another path",
        ),
    }
}

fn remove(path: &Path) -> Result<(), BackupError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(BackupError::Path {
            path: path.to_owned(),
            source: error,
        }),
        _ => Ok(()),
    }
}

/// Renames a directory durably.
fn rename_directory(from: &Path, to: &Path) -> Result<(), BackupError> {
    if to.symlink_metadata().is_ok() {
        return Err(exists(to));
    }
    durable::rename(from, to).map_err(|source| BackupError::Path {
        path: to.to_owned(),
        source,
    })
}
