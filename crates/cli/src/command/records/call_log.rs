//! `chancery records verify --calls` and `chancery records archive --calls`.

use std::{
    io,
    path::{Path, PathBuf},
};

use chancery_admin::Failure;
use chancery_calls::{Archived, CALLS_DIRECTORY, Verified};
use chancery_client::reasons::ReasonCode;
use chancery_records::{inherited_directory, inherited_nodes};
use serde::Serialize;

use super::FilesArgs;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

#[derive(Serialize)]
struct VerifiedView {
    intact: bool,
    node: Option<u64>,
    first_segment: Option<u64>,
    last_segment: Option<u64>,
    records: u64,
    calls: u64,
    missing_calls: u64,
    torn_bytes: u64,
    head: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    heads_found: Option<u64>,
    damage: Vec<DamageView>,
}

#[derive(Serialize)]
struct DamageView {
    segment: u64,
    byte: usize,
    what: &'static str,
}

#[derive(Serialize)]
struct ArchivedView {
    segments: u64,
    bytes: u64,
    head: String,
}

const VERIFIED_COLUMNS: [Column; 9] = [
    ("intact", "/intact"),
    ("node", "/node"),
    ("first segment", "/first_segment"),
    ("last segment", "/last_segment"),
    ("records", "/records"),
    ("calls", "/calls"),
    ("calls in gaps", "/missing_calls"),
    ("head", "/head"),
    ("damage", "/damage"),
];
const ARCHIVED_COLUMNS: [Column; 3] = [
    ("segments copied", "/segments"),
    ("bytes", "/bytes"),
    ("head", "/head"),
];

/// With a `cluster`, also checks the heads that were committed up to `until_ms`.
pub async fn verify(
    files: &FilesArgs,
    cluster: Option<&ClusterArgs>,
    until_ms: Option<u64>,
    output: Output,
) -> Result<(), Failure> {
    let directory = directory(files)?;
    let (log, heads_found) = verify_log(&directory, cluster, until_ms, false).await?;
    if heads_found == Some(0) {
        output
            .note_always("no committed head matches these files; a node commits one every minute");
    }
    let mut intact = check(&directory, &log);
    for node in inherited_nodes(&directory).map_err(|it| unreadable(&directory, &it))? {
        let copy = inherited_directory(&directory, node);
        let (log, _) = verify_log(&copy, cluster, until_ms, true).await?;
        intact = intact.and(check(&copy, &log));
    }
    let damage = log.damage.iter().map(|damage| DamageView {
        segment: damage.segment,
        byte: damage.offset,
        what: damage.what,
    });
    let view = VerifiedView {
        intact: intact.is_ok(),
        node: log.node,
        first_segment: log.segments.map(|(first, _)| first),
        last_segment: log.segments.map(|(_, last)| last),
        records: log.records,
        calls: log.calls,
        missing_calls: log.missing_calls,
        torn_bytes: log.torn_bytes,
        head: log.segments.map(|_| hex::encode(log.head)),
        heads_found,
        damage: damage.collect(),
    };
    let mut columns = VERIFIED_COLUMNS.to_vec();
    columns.extend(heads_found.map(|_| ("hashes matched in the log", "/heads_found")));
    output.record(&view, &columns)?;
    intact
}

async fn verify_log(
    directory: &Path,
    cluster: Option<&ClusterArgs>,
    until_ms: Option<u64>,
    is_inherited: bool,
) -> Result<(Verified, Option<u64>), Failure> {
    let mut log = chancery_calls::verify(directory).map_err(|it| unreadable(directory, &it))?;
    let Some((cluster, node)) = cluster.zip(log.node) else {
        return Ok((log, cluster.map(|_| 0)));
    };
    let mut heads = super::heads::call_log_heads(cluster, node, until_ms).await?;
    if is_inherited {
        // The copy of a surviving voter's log ends where another node was lost.
        heads.retain(|head| {
            let file = chancery_calls::segment_path(directory, head.segment).metadata();
            file.is_ok_and(|it| it.len() >= head.length)
        });
    }
    let (found, damage) =
        chancery_calls::verify_heads(directory, &heads).map_err(|it| unreadable(directory, &it))?;
    log.damage.extend(damage);
    Ok((log, Some(found)))
}

fn check(directory: &Path, log: &Verified) -> Result<(), Failure> {
    let Some(first) = log.damage.first() else {
        return Ok(());
    };
    Err(Failure::local(format_args!(
        "the call log in `{}` is damaged or was modified: segment {}, byte {}: {}",
        directory.display(),
        first.segment,
        first.offset,
        first.what
    ))
    .with_reason(ReasonCode::CHAIN_BROKEN)
    .next("keep the damaged files, and compare them with an earlier copy"))
}

pub fn archive(files: &FilesArgs, to: &Path, output: Output) -> Result<(), Failure> {
    let directory = directory(files)?;
    let archived = archive_with_inherited(&directory, to).map_err(|error| {
        let next = match error.kind() {
            io::ErrorKind::AlreadyExists => {
                "keep this archive, and use a separate directory for each node's call log"
            }
            _ => {
                "check the free space and the permissions of both directories, then run the \
                 command again"
            }
        };
        Failure::local(format_args!(
            "`{}` cannot be copied to `{}`: {error}",
            directory.display(),
            to.display()
        ))
        .next(next)
    })?;
    let view = ArchivedView {
        segments: archived.segments,
        bytes: archived.bytes,
        head: hex::encode(archived.head),
    };
    output.record(&view, &ARCHIVED_COLUMNS)?;
    let Some((first, last)) = archived.missed else {
        return Ok(());
    };
    Err(Failure::local(format_args!(
        "segments {first} to {last} were deleted before they were completely archived"
    ))
    .with_reason(ReasonCode::RECORDS_MISSED)
    .next("archive more often, or raise `calls.keep_bytes` in the node's `node.toml`"))
}

fn archive_with_inherited(from: &Path, to: &Path) -> io::Result<Archived> {
    let mut archived = chancery_calls::archive(from, to)?;
    for node in inherited_nodes(from)? {
        let from = inherited_directory(from, node);
        if chancery_calls::has_segments(&from)? {
            let inherited = chancery_calls::archive(&from, &inherited_directory(to, node))?;
            archived.segments += inherited.segments;
            archived.bytes += inherited.bytes;
        }
    }
    Ok(archived)
}

/// The call log's directory. A node that has received no calls has an empty one; any other
/// directory without segments is a mistake, and must not pass as an intact log.
fn directory(files: &FilesArgs) -> Result<PathBuf, Failure> {
    let directory = files.directory_named(CALLS_DIRECTORY);
    let has_inherited = || inherited_nodes(&directory).is_ok_and(|nodes| !nodes.is_empty());
    match chancery_calls::has_segments(&directory) {
        Ok(false) if !directory.ends_with(CALLS_DIRECTORY) && !has_inherited() => Err(unreadable(
            &directory,
            &io::Error::other("it has no segments"),
        )),
        Ok(_) => Ok(directory),
        Err(error) => Err(unreadable(&directory, &error)),
    }
}

fn unreadable(directory: &Path, error: &io::Error) -> Failure {
    Failure::local(format_args!(
        "the call log in `{}` cannot be read: {error}",
        directory.display()
    ))
    .next(
        "give a node's `calls` directory or an archive of it, or set --data-dir to the `data_dir` \
         in the node's configuration; only the user that runs the node can read these files",
    )
}
