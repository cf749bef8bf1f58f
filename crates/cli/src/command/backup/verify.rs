//! `chancery backup verify`: reads a whole backup to check that it is intact.

use chancery_admin::{Failure, time::Moment};
use chancery_backup::{Archive, BackupLocation, Summary, verify};
use chancery_client::v1::BackupHead;
use chancery_credential::ClusterId;
use clap::Args;
use serde::Serialize;
use tokio::runtime::Handle;

use super::{OpenArgs, progress::ProgressLine};
use crate::output::{Column, Output};

/// Arguments of `backup verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The backup to check: a file, `-` for standard input, or `s3://BUCKET/KEY`
    #[arg(value_name = "LOCATION")]
    place: BackupLocation,
    #[command(flatten)]
    open: OpenArgs,
}

#[derive(Serialize)]
struct VerifiedView {
    trust_domain: String,
    lineage: String,
    revision: u64,
    time: String,
    cluster_version: u32,
    rows: u64,
    agents: usize,
    /// The admins' names, which `restore --replace-admin-key` accepts.
    admins: Vec<String>,
}

const COLUMNS: [Column; 8] = [
    ("trust domain", "/trust_domain"),
    ("cluster id", "/lineage"),
    ("revision", "/revision"),
    ("time", "/time"),
    ("cluster version", "/cluster_version"),
    ("rows", "/rows"),
    ("agents", "/agents"),
    ("admins", "/admins"),
];

pub async fn run(args: &VerifyArgs, output: Output) -> Result<(), Failure> {
    let (place, keys, runtime) = (args.place.clone(), args.open.keys()?, Handle::current());
    let reading = tokio::task::spawn_blocking(move || {
        let archive = Archive::decrypt(place.open(&runtime)?, keys.as_ref())?;
        let mut line = ProgressLine::new();
        verify(archive, |progress| line.show(progress))
    });
    let Summary {
        head,
        rows,
        agents,
        admins,
    } = reading.await.map_err(Failure::local)??;
    let view = VerifiedView {
        lineage: cluster_id(&head).to_string(),
        time: Moment::format(head.time_ms),
        trust_domain: head.trust_domain,
        revision: head.revision,
        cluster_version: head.cluster_version,
        rows,
        agents,
        admins: admins.iter().map(ToString::to_string).collect(),
    };
    output.record(&view, &COLUMNS)?;
    output.note("\nThe backup is intact and can be restored.");
    Ok(())
}

pub fn cluster_id(head: &BackupHead) -> ClusterId {
    ClusterId {
        generation: head.lineage_generation,
        random: head.lineage_random,
    }
}
