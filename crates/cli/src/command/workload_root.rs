//! `chancery workload-root`: manages the root CA for agents' X.509 certificates.

use std::path::{Path, PathBuf};

use chancery_admin::{Failure, membership::members};
use chancery_admission::{ISSUING_CA_DAYS, WORKLOAD_ROOT_CERTIFICATE_FILE, WORKLOAD_ROOT_KEY_FILE};
use chancery_provision::workload_root::{certify_nodes, is_due};
use clap::{Args, Subcommand};

use crate::{cluster_args::ClusterArgs, output::Output, write_args::WriteArgs};

/// The workload root. Others accept the certificates of agents by it.
#[derive(Debug, Subcommand)]
pub enum WorkloadRootCommand {
    /// Certify every node's issuing CA for another 90 days
    ///
    /// Each node signs agents' certificates with its own issuing CA. This command also revokes the
    /// issuing CAs of nodes that have left the cluster, and creates the workload root CA if the
    /// cluster has none.
    Renew(RenewArgs),
}

/// Arguments of `workload-root renew`.
#[derive(Debug, Clone, Args)]
pub struct RenewArgs {
    /// Directory with the root CAs' private keys, created by `chancery init` [default: `ca` if it
    /// exists, otherwise `chancery-ca`]
    #[arg(long, value_name = "DIR")]
    ca: Option<PathBuf>,
    /// Replace the cluster's workload root CA, because its key was lost or stolen. Every program
    /// that verifies agents' certificates then needs the new root certificate
    #[arg(long)]
    replace: bool,
    /// Do nothing unless an issuing CA expires within 60 days, or a node has joined or left. Use
    /// this in scheduled jobs. It never creates a workload root CA
    #[arg(long, conflicts_with = "replace")]
    if_due: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl RenewArgs {
    fn ca(&self) -> PathBuf {
        let previous = Path::new("ca");
        let default = if previous.is_dir() {
            previous
        } else {
            Path::new("chancery-ca")
        };
        self.ca.clone().unwrap_or_else(|| default.to_owned())
    }
}

impl WorkloadRootCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Renew(args) => renew(args, output).await,
        }
    }
}

async fn renew(args: &RenewArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let write = args.write.request()?;
    let ca = args.ca();
    if args.if_due && !is_due(&client, &ca).await? {
        let view = serde_json::json!({ "renewal_due": false });
        return output.record(&view, &[("renewal due", "/renewal_due")]);
    }
    if args.replace && ca.join(WORKLOAD_ROOT_KEY_FILE).exists() {
        output.note_always(&format!(
            "warning: `{}` already has a workload root, so no new key is created. If that key was \
             stolen, move `workload-root.*` out of the directory, and run this command again",
            ca.display()
        ));
    }
    let (certified, committed) = certify_nodes(&client, &ca, args.replace, &write).await?;
    output.committed("workload root", write.committed(committed).await?)?;
    let members = members(&client).await?;
    let missing = match members.saturating_sub(certified) {
        0 => String::new(),
        missing => format!(
            "\nNodes that have not yet submitted the key of their issuing CA: {missing}. Run \
             this command again once they are serving."
        ),
    };
    output.note(&format!(
        "\n{certified} of {members} nodes can issue agent certificates for {ISSUING_CA_DAYS} \
         days. Run this command again before then, and after adding or removing a \
         node.{missing}\n\
         To verify agents' certificates, other programs need `{}`.",
        ca.join(WORKLOAD_ROOT_CERTIFICATE_FILE).display()
    ));
    Ok(())
}
