//! `chancery checkpoint follow`: lets an outside auditor detect that the cluster's log was
//! rewritten.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{Failure, time::DurationArg};
use chancery_client::{
    Client,
    reasons::{self, ReasonCode},
};
use chancery_files::managed::{create_private_directory, replace_public};
use chancery_transparency::{Checkpoint, Note, Untrusted};
use clap::Args;
use serde::Serialize;

use super::{
    TIMEOUT, keys_of_all, read_keys,
    signing::{CheckpointQuery, Signed, signed_by_all},
};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

const KEYS: &str = "keys";
const CHECKPOINT: &str = "checkpoint";
const CONTRADICTION: &str = "contradiction";
/// A generous bound on how long one node may lag behind another.
const MAX_LAG: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `checkpoint follow`.
#[derive(Debug, Args)]
#[command(after_help = "\
Requires the auditor role. Run this command on a machine where no node administrator can modify
the directory. The directory holds these files:

  keys           the nodes' public keys, fetched on the first run
  checkpoint     the latest checkpoint that a majority of the nodes signed
  contradiction  a later checkpoint that does not extend the saved checkpoint

If a new checkpoint does not extend the saved one, the command writes `contradiction` and exits
with code 6. Together, the two checkpoints prove that the cluster's log was rewritten.

After adding or replacing a node, save the output of `chancery checkpoint keys` as `keys`. A
cluster that was restored from a backup has a new log, so follow it in a new directory.")]
pub struct FollowArgs {
    /// Directory in which to store the nodes' public keys and the latest checkpoint
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// How often to fetch a checkpoint, such as 30s
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    every: DurationArg,
    /// Check once and exit, for use with a scheduler such as cron
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct SeenView {
    log: String,
    heads: u64,
    former_heads: Option<u64>,
    signed_by: usize,
    nodes: usize,
    what: String,
}

const COLUMNS: [Column; 2] = [("log", "/log"), ("what", "/what")];

pub async fn run(args: &FollowArgs, output: Output) -> Result<(), Failure> {
    create_private_directory(&args.dir)?;
    loop {
        let nodes = args.cluster.refreshed().await?.client_per_node(TIMEOUT)?;
        match follow(&args.dir, &nodes, output).await {
            Ok(seen) => output.event(&seen, &COLUMNS)?,
            // Keep following through outages, which are temporary. An inconsistent log is fatal.
            Err(failure) if !args.once && failure.reason == reasons::CHECKPOINT_UNSIGNED => {
                output.note_always(&failure.message);
            }
            Err(failure) if !args.once && failure.kind == chancery_admin::Kind::Outage => {
                output.note_always(&failure.message);
            }
            Err(failure) => return Err(failure),
        }
        if args.once {
            return Ok(());
        }
        tokio::time::sleep(args.every.0).await;
    }
}

/// Checks that the current checkpoint is consistent with the saved one, and saves it.
async fn follow(
    directory: &Path,
    nodes: &[(String, Client)],
    output: Output,
) -> Result<SeenView, Failure> {
    let previous = last(directory)?;
    let signed = newest(nodes, previous.as_ref().map(|(_, previous)| previous)).await?;
    let keys_file = directory.join(KEYS);
    if !keys_file.exists() {
        replace_public(&keys_file, keys_of_all(&signed)?.to_string().as_bytes())?;
        output.note_always(&format!(
            "saved the nodes' public keys to `{}` ({} in total), and will trust them from now \
             on; compare them with the output of `chancery checkpoint keys` on another machine",
            keys_file.display(),
            signed.keys.count()
        ));
    }
    let keys = read_keys(&keys_file)?;
    let trusted = keys
        .verify(&signed.note)
        .map_err(|error| untrusted(directory, &signed, &error))?;
    if let Some((_, previous)) = &previous {
        if signed.tree.size < previous.tree.size {
            return Err(shorter(previous, &signed));
        }
        if !signed.tree.extends(&previous.tree, &signed.consistency) {
            return Err(contradiction(directory, previous, &signed)?);
        }
    }
    replace_public(
        &directory.join(CHECKPOINT),
        signed.note.to_string().as_bytes(),
    )?;
    for silent in &signed.silent {
        output.note(&format!("(did not sign: {silent})"));
    }
    Ok(SeenView {
        what: format!(
            "{} log entries (heads), signed by {} of {} nodes",
            signed.tree.size, trusted.signed, trusted.keys
        ),
        log: signed.origin,
        heads: signed.tree.size,
        former_heads: previous.map(|(_, previous)| previous.tree.size),
        signed_by: trusted.signed,
        nodes: trusted.keys,
    })
}

/// Reads the checkpoint that an earlier check saved in `directory`, if any.
fn last(directory: &Path) -> Result<Option<(Note, Checkpoint)>, Failure> {
    let path = directory.join(CHECKPOINT);
    if !path.exists() {
        return Ok(None);
    }
    let text = chancery_files::managed::read(&path)?;
    let read = text.parse::<Note>().and_then(|note| {
        let checkpoint = note.text.parse()?;
        Ok((note, checkpoint))
    });
    let damaged = |error| {
        Failure::local(format_args!("`{}` is damaged: {error}", path.display())).next(
            "restore the saved checkpoint file from a copy; the file is needed to check that new \
             checkpoints extend earlier ones",
        )
    };
    read.map(Some).map_err(damaged)
}

/// Fetches the newest checkpoint. Retries briefly if it is older than the saved one, because a node
/// may lag.
async fn newest(
    nodes: &[(String, Client)],
    previous: Option<&Checkpoint>,
) -> Result<Signed, Failure> {
    let asked = tokio::time::Instant::now();
    loop {
        let present = signed_by_all(nodes, CheckpointQuery::default()).await?;
        let Some(previous) = previous.filter(|previous| previous.origin == present.origin) else {
            return Ok(present);
        };
        if present.tree.size >= previous.tree.size {
            let wanted = CheckpointQuery {
                extends: previous.tree.size,
                head: None,
                since: String::new(),
            };
            return signed_by_all(nodes, wanted).await;
        }
        if asked.elapsed() > MAX_LAG {
            return Ok(present);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn untrusted(directory: &Path, signed: &Signed, error: &Untrusted) -> Failure {
    let keys = directory.join(KEYS);
    let failure =
        Failure::needs_attention(format_args!("the checkpoint cannot be trusted: {error}"));
    let (reason, next) = match error {
        Untrusted::TooFew { .. } => (
            ReasonCode::CHECKPOINT_UNSIGNED,
            format!(
                "wait until more nodes are reachable; if nodes were replaced, save the output of \
                 `chancery checkpoint keys` as `{}`",
                keys.display()
            ),
        ),
        Untrusted::OtherLog(_) => (
            ReasonCode::OTHER_LOG,
            format!(
                "if the cluster was restored from a backup or recreated, follow its new log `{}` \
                 with another --dir; otherwise, someone has substituted a different cluster",
                signed.origin
            ),
        ),
        Untrusted::Forged | Untrusted::Malformed(_) => (
            ReasonCode::CHECKPOINT_FORGED,
            "do not trust the nodes until you have found the cause".to_owned(),
        ),
    };
    failure.with_reason(reason).next(next)
}

/// The error for a log that has shrunk. It is no proof for third parties, because the shorter
/// checkpoint could have been signed first.
fn shorter(previous: &Checkpoint, signed: &Signed) -> Failure {
    let failure = Failure::needs_attention(format_args!(
        "THIS CLUSTER HAS LOST PART OF ITS LOG: the transparency log has {} entries, but an \
         earlier checkpoint had {}",
        signed.tree.size, previous.tree.size
    ));
    failure.with_reason(ReasonCode::LOG_SHORTENED).next(
        "find out who rolled the nodes' disks back to an older copy, then run this command again \
         later: once the log has grown, a new checkpoint will prove the rollback",
    )
}

/// Saves a checkpoint that contradicts the previous one as evidence, and returns the error to
/// report.
fn contradiction(
    directory: &Path,
    previous: &Checkpoint,
    signed: &Signed,
) -> Result<Failure, Failure> {
    let path = directory.join(CONTRADICTION);
    replace_public(&path, signed.note.to_string().as_bytes())?;
    let failure = Failure::needs_attention(format_args!(
        "THE LOG OF THIS CLUSTER WAS REWRITTEN: the transparency log has {} entries, and does not \
         start with the {} entries of an earlier checkpoint",
        signed.tree.size, previous.tree.size
    ));
    Ok(failure.with_reason(ReasonCode::LOG_REWRITTEN).next(format_args!(
        "keep `{}` and `{}` as proof, and find out who had access to the disks of a majority of \
         the nodes",
        directory.join(CHECKPOINT).display(),
        path.display()
    )))
}
