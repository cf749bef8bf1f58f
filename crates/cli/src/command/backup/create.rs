//! `chancery backup create`: streams a backup from a node to a file, standard output or an S3
//! bucket.

use std::{io::Write as _, path::PathBuf, time::Duration};

use chancery_admin::{Failure, Kind, time::Moment};
use chancery_backup::{ArchiveWriter, BackupError, BackupLocation, Progress, Recipients};
use chancery_client::{
    Client,
    v1::{self, backup_part::Part},
};
use clap::Args;
use serde::Serialize;
use tokio::{runtime::Handle, sync::mpsc};
use tonic::Status;

use super::progress::ProgressLine;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// How many backup parts are buffered between the network and the writer.
const PARTS_AHEAD: usize = 4;
/// The idle timeout of the backup stream.
const SILENCE: Duration = Duration::from_secs(60);
/// The maximum number of attempts if a backup is interrupted. Each starts at the next node.
const TRIES: usize = 3;

/// Arguments of `backup create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Requires only the auditor role. The backup includes every change that was acknowledged before the
command started. It contains no private keys and no tokens.

For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION. For an S3-compatible server
other than Amazon's, also set AWS_ENDPOINT_URL.")]
pub struct CreateArgs {
    /// Where to write the backup: a new file, a directory, `-` for standard output, or
    /// `s3://BUCKET/KEY`. In a directory, or under a KEY that ends with a slash, the backup is
    /// named after its timestamp. An existing file or object is never overwritten
    #[arg(value_name = "LOCATION")]
    place: BackupLocation,
    /// File with the public keys to encrypt the backup for, created by `chancery backup key`
    #[arg(long = "for", value_name = "FILE")]
    recipients: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct CreatedView {
    place: String,
    lineage: String,
    revision: u64,
    time: String,
    rows: u64,
    bytes: u64,
}

const COLUMNS: [Column; 6] = [
    ("place", "/place"),
    ("cluster id", "/lineage"),
    ("revision", "/revision"),
    ("time", "/time"),
    ("rows", "/rows"),
    ("bytes", "/bytes"),
];

pub async fn run(args: &CreateArgs, output: Output) -> Result<(), Failure> {
    // Validate the recipients before calling a node. Each attempt reads them again, because they
    // cannot be cloned.
    Recipients::read(&args.recipients).map_err(|error| {
        Failure::from(error).next(
            "set --for to a file of `age` public keys that are all of the same type; \
                 `chancery backup key` creates such a file",
        )
    })?;
    let cluster = args.cluster.refreshed().await?;
    let mut failure = None;
    for first in 0..TRIES {
        match attempt(args, &cluster.client_at(first)?).await {
            Ok(view) if args.place == BackupLocation::Standard => {
                output.note(&format!(
                    "backed up {} rows at revision {} ({} bytes)",
                    view.rows, view.revision, view.bytes
                ));
                return Ok(());
            }
            Ok(view) => return output.record(&view, &COLUMNS),
            // A backup to standard output is not retried, because part of it may have been written
            // already.
            Err(error) if error.kind == Kind::Outage && args.place != BackupLocation::Standard => {
                failure = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    Err(failure.unwrap_or_else(|| Failure::local("no node was contacted")))
}

async fn attempt(args: &CreateArgs, client: &Client) -> Result<CreatedView, Failure> {
    let mut parts = client.send(v1::CreateBackupRequest::default()).await?;
    let (sender, receiver) = mpsc::channel(PARTS_AHEAD);
    let (place, recipients) = (args.place.clone(), Recipients::read(&args.recipients)?);
    let runtime = Handle::current();
    let writing =
        tokio::task::spawn_blocking(move || write(&place, &recipients, receiver, &runtime));
    let mut broken = None;
    loop {
        let next = tokio::time::timeout(SILENCE, parts.message()).await;
        let next =
            next.unwrap_or_else(|_| Err(Status::unavailable("the node stopped sending data")));
        match next {
            Ok(Some(part)) => {
                if sender.send(part).await.is_err() {
                    break;
                }
            }
            Ok(None) => break,
            Err(status) => {
                broken = Some(status);
                break;
            }
        }
    }
    drop(sender);
    let written = writing.await.map_err(Failure::local)?;
    match (written, broken) {
        (Err(BackupError::CutOff), Some(status)) => {
            let mut failure = Failure::local(format_args!(
                "the backup was interrupted: {}",
                status.message()
            ));
            failure.kind = Kind::Outage;
            Err(failure.next("the partial backup was discarded; run the command again"))
        }
        (written, _) => Ok(written?),
    }
}

/// Encrypts and writes the backup's parts as they arrive.
fn write(
    place: &BackupLocation,
    recipients: &Recipients,
    mut parts: mpsc::Receiver<v1::BackupPart>,
    runtime: &Handle,
) -> Result<CreatedView, BackupError> {
    let Some(first) = parts.blocking_recv() else {
        return Err(BackupError::CutOff);
    };
    let Some(Part::Head(head)) = first.part.clone() else {
        return Err(BackupError::NotABackup);
    };
    let sink = place.create(head.time_ms, runtime)?;
    let mut archive = ArchiveWriter::new(recipients.encrypt(sink)?);
    archive.write(&first)?;
    let (mut line, mut rows) = (ProgressLine::new(), 0);
    while let Some(part) = parts.blocking_recv() {
        if let Some(Part::Rows(part)) = &part.part {
            rows += part.rows.len() as u64;
        }
        archive.write(&part)?;
        line.show(Progress {
            rows,
            of: head.rows,
        });
    }
    let bytes = archive.bytes();
    let mut sink = archive.finish()?.finish()?;
    sink.flush()?;
    Ok(CreatedView {
        place: sink.finish()?,
        lineage: super::verify::cluster_id(&head).to_string(),
        revision: head.revision,
        time: Moment::format(head.time_ms),
        rows,
        bytes,
    })
}
