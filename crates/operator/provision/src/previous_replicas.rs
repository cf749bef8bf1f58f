//! What the earlier replicas in a directory have left. A replica that could not hand over its logs may
//! have records that nobody else has. After a restore or a revert, it may also have the only copy of
//! later revocations.

use std::{collections::BTreeSet, fs, io, os::unix::fs::symlink, path::Path, time::Duration};

use chancery_admin::Failure;
use chancery_admission::{JoinBundle, data_directory};
use chancery_files::durable::{self, if_present};
use chancery_machine::SystemClock;
use chancery_records::{InheritedLog, RECORDS_DIRECTORY, Receipt};
use tracing::warn;

use crate::pool_replica::ReplicaOptions;

/// The subdirectory with a directory for each earlier replica, named by the time at which it left.
const PREVIOUS_DIRECTORY: &str = "previous";
/// Ends the name of a directory whose replica was on another history, or is damaged.
const KEPT: &str = "-kept";
/// How many other replicas keep their replicated state. The cluster normally has all of it, but a
/// replica that was away cannot know whether the voters were reverted meanwhile.
const STATES_KEPT: usize = 3;

/// Whether the cluster is known to lack some of a replica's history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    PresumedShared,
    Other,
}

/// Moves the files of a replica that cannot resume out of the way.
pub(crate) fn set_aside(options: &ReplicaOptions, history: History) -> Result<(), Failure> {
    let (current, previous) = (
        &options.config.data_dir,
        options.dir.join(PREVIOUS_DIRECTORY),
    );
    // A replica that has never started has nothing.
    if !current.join(RECORDS_DIRECTORY).exists() {
        return delete(current);
    }
    let suffix = if history == History::Other { KEPT } else { "" };
    let path = previous.join(format!("{}{suffix}", SystemClock::wall_ms()));
    (durable::create_private_directory(&previous))
        .and_then(|()| durable::rename(current, &path))
        .map_err(|error| Failure::of_file(&path, error))?;
    warn!(path = %path.display(), "the previous replica here did not leave by itself, so its files were set aside");
    Ok(())
}

/// Links the issuance logs of earlier replicas of the same cluster into the directory of the replica
/// `new`, from which the voters copy what they lack. Deletes the replicas whose logs have expired.
pub(crate) fn offer_earlier_logs(
    options: &ReplicaOptions,
    new: &JoinBundle,
) -> Result<(), Failure> {
    let previous = options.dir.join(PREVIOUS_DIRECTORY);
    let offer_all = || {
        let entries = if_present(fs::read_dir(&previous))?.into_iter().flatten();
        let paths: io::Result<BTreeSet<_>> = entries.map(|entry| Ok(entry?.path())).collect();
        let mut offered = 0;
        for earlier in paths?.iter().rev() {
            if offer(earlier, options, new)? {
                offered += 1;
                if offered > STATES_KEPT {
                    if_present(fs::remove_dir_all(data_directory(earlier)))?;
                }
            }
        }
        io::Result::Ok(())
    };
    offer_all().map_err(|error| Failure::of_file(&previous, error))
}

/// Returns whether the replica's log was offered.
fn offer(earlier: &Path, options: &ReplicaOptions, new: &JoinBundle) -> io::Result<bool> {
    let name = earlier
        .file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default();
    let Ok(left_ms) = name.trim_end_matches(KEPT).parse::<u64>() else {
        // An operator has put it there.
        return Ok(false);
    };
    let age = Duration::from_millis(SystemClock::wall_ms().saturating_sub(left_ms));
    if age.as_secs() > options.config.records.keep_seconds {
        return fs::remove_dir_all(earlier).map(|()| false);
    }
    if name.ends_with(KEPT) {
        return Ok(false);
    }
    // In another cluster or history, its node number may belong to another node.
    let is_shared = |it: &JoinBundle| it.cluster_id == new.cluster_id && it.node < new.node;
    let Some(join_bundle) = JoinBundle::load(earlier).ok().filter(is_shared) else {
        let kept = earlier.with_file_name(format!("{name}{KEPT}"));
        return durable::rename(earlier, &kept).map(|()| false);
    };
    let records = options.config.data_dir.join(RECORDS_DIRECTORY);
    let log = InheritedLog::of(&records, join_bundle.node);
    if log.directory.exists() {
        return Ok(false);
    }
    durable::create_private_directory(durable::parent(&log.directory))?;
    symlink(
        std::path::absolute(earlier.join(RECORDS_DIRECTORY))?,
        &log.directory,
    )?;
    log.write_receipt(&Receipt {
        complete: false,
        time_ms: SystemClock::wall_ms(),
        peer_key: join_bundle.peer_key.thumbprint().to_string(),
        is_pooled: true,
    })?;
    Ok(true)
}

pub(crate) fn delete(directory: &Path) -> Result<(), Failure> {
    let deleted = if_present(fs::remove_dir_all(directory));
    deleted
        .map(drop)
        .map_err(|error| Failure::of_file(directory, error))
}
