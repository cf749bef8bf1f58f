//! The command-line options for creating a node's join bundle.

use std::path::PathBuf;

use chancery_admin::{ClusterAccess, Failure, Notes};
use chancery_admission::SubjectName;
use chancery_provision::bundle::Draft;
use clap::Args;

/// The options for making an admission file on the operator's machine.
#[derive(Debug, Args)]
pub struct JoinBundleArgs {
    /// The node's join request, created by `chancery node request`
    #[arg(long, value_name = "FILE")]
    request: PathBuf,
    /// DNS name or IP address to include in the node's server certificate. Repeat for several
    /// names. The issuer URL's host and the setting `server-name` are always included
    #[arg(long = "san", value_name = "NAME", required = true)]
    names: Vec<SubjectName>,
    /// Directory with the root CA's private key, created by `chancery init`
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    pub(super) ca: PathBuf,
    /// File to write the node's join bundle to [default: NAME.admission.json, after the node's
    /// name]
    #[arg(long, value_name = "FILE")]
    admission: Option<PathBuf>,
}

impl JoinBundleArgs {
    pub async fn draft(&self, cluster: &ClusterAccess, notes: Notes) -> Result<Draft, Failure> {
        Draft::new(
            &self.request,
            &self.names,
            &self.ca,
            self.admission.clone(),
            (cluster, &cluster.client()?),
            notes,
        )
        .await
    }
}
