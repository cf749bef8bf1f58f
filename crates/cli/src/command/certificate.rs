//! `chancery certificate`: issues X.509 certificates to agents.

use std::path::PathBuf;

use chancery_admin::{Failure, time::instant};
use chancery_files::managed::create_private_directory;
use chancery_supervisor::svid::{SVID_FILE, certify, check, write};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// Agents' TLS certificates (X.509-SVIDs). `chancery agent run` renews a program's certificate
/// automatically.
#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Create a new private key and get a certificate for it (requires an agent's profile)
    Issue(IssueArgs),
}

/// Arguments of `certificate issue`.
#[derive(Debug, Args)]
pub struct IssueArgs {
    /// Directory in which to write `svid.key`, `svid.pem` and `workload-root.pem`
    dir: PathBuf,
    /// DNS name to include in the agent's certificate; repeat for more. The agent needs the grant
    /// `dns:NAME certificate` for each name
    #[arg(long = "dns", value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct CertificateView {
    token_id: String,
    certificate: PathBuf,
    expires_at: Option<String>,
}

const COLUMNS: [Column; 3] = [
    ("id", "/token_id"),
    ("certificate", "/certificate"),
    ("expires", "/expires_at"),
];

impl CertificateCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Issue(args) => issue(args, output).await,
        }
    }
}

async fn issue(args: &IssueArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    create_private_directory(&args.dir)?;
    check(&args.dir)?;
    let certified = certify(&client, &args.names).await?;
    write(&args.dir, &certified)?;
    let expires_at = certified.expires_at.duration_since(std::time::UNIX_EPOCH);
    let view = CertificateView {
        token_id: certified.token_id,
        certificate: args.dir.join(SVID_FILE),
        expires_at: instant(expires_at.map_or(0, |it| it.as_secs())),
    };
    output.record(&view, &COLUMNS)
}
