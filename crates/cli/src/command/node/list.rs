//! `chancery node list`.

use chancery_admin::{Failure, membership::health};
use chancery_client::v1;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::ReadArgs,
};

/// Arguments of `node list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Include removed nodes
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct NodeView {
    number: u64,
    name: String,
    standing: &'static str,
    leads: bool,
    api_address: String,
    peer_address: String,
    peer_key_thumbprint: String,
    barred: bool,
    retiring: bool,
    check_only: bool,
    /// The name of the node's replica pool; empty for a permanent node.
    pool: String,
    /// Whether the node serves. This and the following fields are unknown without a leader.
    serving: Option<bool>,
    /// How many Raft log entries the node is behind.
    lag: Option<u64>,
    /// Time since the leader last heard from the node.
    heard_ms: Option<u64>,
}

const COLUMNS: [Column; 12] = [
    ("node", "/number"),
    ("name", "/name"),
    ("role", "/standing"),
    ("leads", "/leads"),
    ("serving", "/serving"),
    ("heard ms ago", "/heard_ms"),
    ("api address", "/api_address"),
    ("peer address", "/peer_address"),
    ("quarantined", "/barred"),
    ("retiring", "/retiring"),
    ("check only", "/check_only"),
    ("pool", "/pool"),
];

pub async fn run(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let request = v1::StatusRequest {
        min_revision: args.read.min_revision(),
        ..Default::default()
    };
    let client = args.cluster.client()?;
    let status = health::at_leader(&client, client.send(request).await?).await;
    let summary = health::summary(&status);
    if status.membership_changing {
        output.note(
            "the set of voters is changing; until the change completes, decisions need a \
             majority of both the old and the new voters (joint consensus)",
        );
    }
    let leader = status.leader;
    let view = |node: v1::Node| NodeView {
        number: node.number,
        standing: role(&node),
        leads: node.number == leader,
        name: node.name,
        api_address: node.api_address,
        peer_address: node.peer_address,
        peer_key_thumbprint: node.peer_key_thumbprint,
        barred: node.barred,
        retiring: node.retiring,
        check_only: node.check_only,
        pool: node.pool,
        serving: node.serving,
        lag: node.lag,
        heard_ms: node.heard_ms,
    };
    let all = status.nodes.len();
    let shown: Vec<_> = status
        .nodes
        .into_iter()
        .filter(|node| args.all || node.standing() != v1::node::Standing::Removed)
        .map(view)
        .collect();
    output.list(&shown, &COLUMNS)?;
    if let Some(summary) = summary {
        output.note(&summary);
    }
    let left_out = all - shown.len();
    if left_out > 0 {
        output.note(&format!(
            "({left_out} removed nodes are not shown; add --all to include them)"
        ));
    }
    Ok(())
}

pub fn role(node: &v1::Node) -> &'static str {
    match v1::node::Standing::try_from(node.standing) {
        Ok(v1::node::Standing::Learner) => "learner",
        Ok(v1::node::Standing::Voter) => "voter",
        Ok(v1::node::Standing::Admitted) => "admitted",
        Ok(v1::node::Standing::Removed) => "removed",
        _ => "?",
    }
}
