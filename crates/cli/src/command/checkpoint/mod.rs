//! `chancery checkpoint`: signed checkpoints of the cluster's transparency log, for auditors.

mod follow;
pub mod signing;

use std::{path::Path, time::Duration};

use chancery_admin::{Failure, time::DurationArg};
use chancery_transparency::LogKeys;
use clap::{Args, Subcommand};
use serde_json::json;
use signing::Signed;

use crate::{
    cluster_args::ClusterArgs,
    output::{Output, print},
};

/// How long a node may take to sign.
pub const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));

/// Signed checkpoints of what the nodes minted.
#[derive(Debug, Subcommand)]
pub enum CheckpointCommand {
    /// Print the public keys that verify the nodes' checkpoints, for an auditor to keep
    Keys(KeysArgs),
    /// On an auditor's machine: save the latest checkpoint, and check that each new one extends it
    Follow(follow::FollowArgs),
}

/// Arguments of `checkpoint keys`.
#[derive(Debug, Args)]
#[command(after_help = "\
Requires the auditor role. Each node is asked directly for its own key. The output uses the
c2sp.org/tlog-policy format. Save it to a file, such as chancery.keys, that no node administrator
can modify.")]
pub struct KeysArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl CheckpointCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Keys(args) => keys(args, output).await,
            Self::Follow(args) => follow::run(args, output).await,
        }
    }
}

async fn keys(args: &KeysArgs, output: Output) -> Result<(), Failure> {
    let nodes = args.cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let signed = signing::signed_by_all(&nodes, signing::CheckpointQuery::default()).await?;
    let keys = keys_of_all(&signed)?.to_string();
    match output.is_json() {
        true => output.record(&json!({ "keys": keys }), &[]),
        false => print(keys.trim_end()),
    }
}

/// Returns the nodes' public checkpoint keys, or fails if any node did not answer.
fn keys_of_all(signed: &Signed) -> Result<&LogKeys, Failure> {
    let Some(silent) = signed.silent.first() else {
        return Ok(&signed.keys);
    };
    let message =
        format_args!("a node did not respond, so the list of keys would be incomplete: {silent}");
    Err(Failure::local(message).next("try again when all nodes are reachable"))
}

/// Reads the nodes' public keys from a saved output of `chancery checkpoint keys`.
pub fn read_keys(path: &Path) -> Result<LogKeys, Failure> {
    let text = chancery_files::managed::read(path)?;
    text.parse().map_err(|error| {
        Failure::local(format_args!("`{}` cannot be used: {error}", path.display()))
            .next("use the output of `chancery checkpoint keys` as the key file")
    })
}
