//! `chancery kubernetes`: runs a cluster as the StatefulSet of `deploy/helm/chancery`.

mod admit;
mod init;
mod pod;
mod pool;
mod secrets;
#[cfg(test)]
mod tests;

use std::{ffi::OsString, path::PathBuf};

use chancery_admin::{Failure, stop::interrupted};
use clap::{Args, Subcommand};

use crate::output::Output;

/// Clusters on Kubernetes.
#[derive(Debug, Subcommand)]
pub enum KubernetesCommand {
    /// Create a cluster whose first node is the pod chancery-0
    ///
    /// The command waits until every pod has shown that its volume is empty. It never creates a
    /// cluster over a node's data or an existing root key. If it is interrupted, run it again.
    Init(init::InitArgs),
    /// Make the cluster's voters match the StatefulSet's pods
    ///
    /// The command adds and promotes waiting pods, replaces nodes that have lost their volumes, and
    /// removes the nodes above the number of replicas. It also renews the nodes' certificates. It
    /// requires the root CA's private key, and the admin and auditor roles.
    Admit(admit::AdmitArgs),
    /// Create or update the replica pool for the Helm chart's Deployment
    ///
    /// The pool is named `kubernetes`, and its secret file is stored in the Kubernetes Secret
    /// `chancery-pool`. If that Secret is missing, a new pool secret is generated. The command
    /// waits until the Chancery cluster answers.
    Pool(pool::PoolArgs),
    /// Copy Secrets, such as the operator's profile, to new directories
    Fetch(secrets::FetchArgs),
    /// In a node's pod: create the node's keys, and report its join request
    Request(pod::RequestArgs),
    /// In a node's pod: wait for the node's join bundle, and install it
    Join(pod::JoinArgs),
    /// In a node's pod: delay termination, so that `admit` can remove the node first
    Leave(pod::PodArgs),
    /// In a node's pod: wait instead of serving, so that you can run `cluster migrate` there
    Wait,
}

impl KubernetesCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        let command = async {
            match self {
                Self::Init(args) => init::run(args, output).await,
                Self::Admit(args) => admit::run(args, output).await,
                Self::Pool(args) => pool::run(args, output).await,
                Self::Fetch(args) => secrets::fetch(args, output).await,
                Self::Request(args) => pod::request(args, output),
                Self::Join(args) => pod::join(args, output).await,
                Self::Leave(args) => pod::leave(args).await,
                Self::Wait => std::future::pending().await,
            }
        };
        // PID 1 ignores signals that it does not handle. Dropping the command stops its kubectl.
        tokio::select! {
            result = Box::pin(command) => result,
            () = interrupted() => {
                Err(Failure::local("interrupted").next("run the same command again to resume"))
            }
        }
    }
}

/// The option that selects the installation.
#[derive(Debug, Args)]
struct NamespaceArgs {
    /// Kubernetes namespace of the nodes. Outside a pod, the command runs `kubectl`, and so uses
    /// its current context
    #[arg(long, value_name = "NAME", default_value = "chancery", value_parser = object_name)]
    namespace: String,
}

/// The option for the names in the nodes' server certificates.
#[derive(Debug, Args)]
struct NamesArgs {
    /// Name by which clients outside Kubernetes reach the nodes, to include in their server
    /// certificates. Repeat the option, or separate several names with spaces
    #[arg(long = "san", value_name = "NAME")]
    names: Vec<String>,
}

/// The options for the credentials with which a command adds nodes to the cluster.
#[derive(Debug, Args)]
struct OperatorArgs {
    /// Directory with the root CA's private key
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    /// Profile directory of an operator with the admin role
    #[arg(
        long,
        env = "CHANCERY_PROFILE",
        value_name = "DIR",
        default_value = "chancery-profile"
    )]
    profile: PathBuf,
}

/// Validates a namespace or Secret name, so that it is safe to use in a URL and a file path.
fn object_name(name: &str) -> Result<String, &'static str> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.is_empty() || name.starts_with('-') || !name.chars().all(is_allowed) {
        return Err("expected lowercase letters, digits and hyphens");
    }
    Ok(name.to_owned())
}

/// Parses `words` as the arguments of another subcommand.
fn arguments<T: Args>(words: impl IntoIterator<Item = OsString>) -> Result<T, Failure> {
    let command = T::augment_args(clap::Command::new("chancery").no_binary_name(true));
    let matches = command.try_get_matches_from(words);
    matches
        .and_then(|matches| T::from_arg_matches(&matches))
        .map_err(Failure::usage)
}

/// `--name=value`, which also allows a value that starts with a hyphen.
fn option(name: &str, value: impl Into<OsString>) -> OsString {
    let mut word = OsString::from(format!("--{name}="));
    word.push(value.into());
    word
}
