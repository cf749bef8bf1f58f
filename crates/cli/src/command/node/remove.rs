//! `chancery node remove`: repeats the request until the node is removed and its last read lease
//! has expired, so that the node can no longer accept tokens.

use chancery_admin::{
    ClusterAccess, Failure, Kind,
    membership::{
        deadline::Deadline, dependents, handover::warn_of_gap, is_member, removal::remove, status,
    },
    profile,
    stop::interrupted,
    write::CommittedView,
};
use chancery_client::{Client, v1::remove_node_request::Departure};
use clap::Args;
use serde::Serialize;

use super::deadline::WaitArgs;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Arguments of `node remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Number of the node, as listed by `chancery node list`. The number is never reused
    node: u64,
    #[command(flatten)]
    how: RemovalModeArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The options that say how a node leaves.
#[derive(Debug, Clone, Copy, Args)]
pub struct RemovalModeArgs {
    /// Remove the node even though it is unreachable. Use this only if the node will never return
    #[arg(long, conflicts_with = "compromised")]
    lost: bool,
    /// Remove the node immediately and revoke every token that it could have signed, including all
    /// ES256 tokens. Use this if an attacker may control the node
    #[arg(long)]
    compromised: bool,
    /// Remove the node even if some of its clients may not find another node
    #[arg(long)]
    force: bool,
}

impl RemovalModeArgs {
    /// Checks that the node's clients can reach another member. Skipped if it is lost or
    /// compromised.
    pub(super) async fn check_clients(
        self,
        client: &Client,
        node: u64,
        deadline: &mut Deadline,
        output: Output,
    ) -> Result<(), Failure> {
        match self.departure() {
            Departure::Graceful => {
                dependents::check(client, (node, self.force), deadline, output.notes()).await
            }
            Departure::Lost | Departure::Compromised => Ok(()),
        }
    }

    pub(super) const fn departure(self) -> Departure {
        match self {
            Self {
                compromised: true, ..
            } => Departure::Compromised,
            Self { lost: true, .. } => Departure::Lost,
            Self { .. } => Departure::Graceful,
        }
    }
}

#[derive(Serialize)]
struct RemoveView {
    node: u64,
    standing: &'static str,
    committed: CommittedView,
}

const COLUMNS: [Column; 4] = [
    ("node", "/node"),
    ("role", "/standing"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

pub async fn run(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let mut deadline = if args.write.is_bounded() || args.cluster.is_bounded() {
        args.wait.begin(output)
    } else {
        args.wait.begin_stop(output)
    };
    (args
        .how
        .check_clients(&client, args.node, &mut deadline, output))
    .await?;
    let until_done = !deadline.is_bounded();
    let which = (args.node, args.how.departure());
    let begin = || args.write.stop(until_done, output);
    let removing = remove(&client, begin, which, &mut deadline);
    let committed = if until_done {
        tokio::select! {
            biased;
            removed = removing => removed?,
            () = interrupted() => return Err(cancelled(args.node)),
        }
    } else {
        removing.await?
    };
    forget_endpoint(&args.cluster, &client, args.node).await?;
    warn_of_gap(&client, args.node, output.notes()).await;
    output.record(
        &RemoveView {
            node: args.node,
            standing: "removed",
            committed,
        },
        &COLUMNS,
    )?;
    if args.how.departure() == Departure::Compromised {
        crate::command::epoch::note_revoked_shared_key(&client, output, |_| true).await;
    }
    Ok(())
}

fn cancelled(node: u64) -> Failure {
    Failure::new(
        Kind::Unknown,
        format!("cancelled; the removal of node {node} has started but is not complete"),
    )
    .next("the leader finishes it if it can; run the same command again to make sure")
}

/// Removes the address of a removed node from the profile.
pub(super) async fn forget_endpoint(
    cluster: &ClusterAccess,
    client: &Client,
    node: u64,
) -> Result<(), Failure> {
    let Some(profile) = cluster.profile_of_endpoints() else {
        return Ok(());
    };
    let nodes = status(client).await?.nodes;
    let (removed, others): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|known| known.number == node);
    // Keep the address if another member uses it: a replacement, or a node whose address was given
    // by mistake.
    let is_used = |address: &str| {
        let mut members = others.iter().filter(|other| is_member(other));
        members.any(|other| other.api_address == address)
    };
    match removed.first() {
        Some(removed) if !is_used(&removed.api_address) => {
            profile::remove_endpoint(&profile, &removed.api_address)
        }
        _ => Ok(()),
    }
}
