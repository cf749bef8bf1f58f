//! `chancery backup create`: from a node to a file, standard output or a bucket.

use std::{io::Write as _, path::PathBuf, time::Duration};

use chancery_backup::{ArchiveWriter, BackupError, Place, Progress, Recipients};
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
    cluster::ClusterArgs,
    failure::{Failure, Kind},
    output::{Column, Output},
    span::Moment,
};

/// Parts between the network and the disk.
const PARTS_AHEAD: usize = 4;
/// How long a node may be silent.
const SILENCE: Duration = Duration::from_secs(60);
/// How many nodes are tried one after the other, if a backup breaks off.
const TRIES: usize = 3;

/// Arguments of `backup create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  chancery backup create /var/backups/chancery/ --for backup.pub
  chancery backup create s3://backups/chancery/ --for backup.pub
  chancery backup create - --for backup.pub | ssh elsewhere 'cat > chancery.age'

The backup has every change that was acknowledged before the command began. It has no key and no token.
It needs the role auditor, and no other.

A bucket's account is in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, its region in AWS_REGION, and the
server, if it is not Amazon's, in AWS_ENDPOINT_URL.")]
pub struct CreateArgs {
    /// New file, a directory, `-` for standard output, or s3://BUCKET/KEY. In a directory and below a
    /// KEY that ends with a slash, each backup is named by its time. An existing file or object is never
    /// replaced
    #[arg(value_name = "PLACE")]
    place: Place,
    /// File with the public keys that it is encrypted for: `chancery backup key` makes one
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
    ("lineage", "/lineage"),
    ("revision", "/revision"),
    ("time", "/time"),
    ("rows", "/rows"),
    ("bytes", "/bytes"),
];

pub async fn run(args: &CreateArgs, output: Output) -> Result<(), Failure> {
    // Read before a node is asked, and again for each try: the keys cannot be copied.
    Recipients::read(&args.recipients)?;
    let mut failure = None;
    for first in 0..TRIES {
        match attempt(args, &args.cluster.client_at(first)?).await {
            Ok(view) if args.place == Place::Standard => {
                output.note(&format!(
                    "{} rows of revision {}, {} bytes",
                    view.rows, view.revision, view.bytes
                ));
                return Ok(());
            }
            Ok(view) => return output.record(&view, &COLUMNS),
            // Half a backup may be on its way through a pipe.
            Err(error) if error.kind == Kind::Outage && args.place != Place::Standard => {
                failure = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    Err(failure.unwrap_or_else(|| Failure::local("no node was asked")))
}

async fn attempt(args: &CreateArgs, client: &Client) -> Result<CreatedView, Failure> {
    let mut parts = client.create_backup(v1::CreateBackupRequest {}).await?;
    let (sender, receiver) = mpsc::channel(PARTS_AHEAD);
    let (place, recipients) = (args.place.clone(), Recipients::read(&args.recipients)?);
    let runtime = Handle::current();
    let writing =
        tokio::task::spawn_blocking(move || write(&place, &recipients, receiver, &runtime));
    let mut broken = None;
    loop {
        let next = tokio::time::timeout(SILENCE, parts.message()).await;
        let next = next.unwrap_or_else(|_| Err(Status::unavailable("the node fell silent")));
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
            let mut failure =
                Failure::local(format_args!("the backup broke off: {}", status.message()));
            failure.kind = Kind::Outage;
            Err(failure.next("nothing is left of it; repeat the command"))
        }
        (written, _) => Ok(written?),
    }
}

/// Writes the parts as they come.
fn write(
    place: &Place,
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
        lineage: super::verify::lineage(&head).to_string(),
        revision: head.revision,
        time: Moment::format(head.time_ms),
        rows,
        bytes,
    })
}
