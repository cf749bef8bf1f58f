//! `chancery node replace`, on the operator's machine: replaces a node by running `add`, `promote`
//! and `remove` in order. After an interruption, the same command resumes.

use std::{path::PathBuf, time::Duration};

use chancery_admin::{
    Failure,
    membership::{
        deadline::{Deadline, RETRY_PAUSE},
        handover::warn_of_gap,
        promotion::promote,
        removal::remove,
        status,
    },
    profile,
    time::DurationArg,
    write::{CommittedView, WriteRequest},
};
use chancery_client::{Client, v1};
use chancery_provision::{
    add::{admit, not_written},
    bundle::Draft,
    workload_root::certify_after_join,
};
use clap::Args;
use futures::future::join_all;
use serde::Serialize;

use super::{
    admission::JoinBundleArgs,
    deadline::WaitArgs,
    remove::{RemovalModeArgs, forget_endpoint},
};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// The timeout for the status of one node.
const STATUS_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(3));
/// A learner has caught up when it lacks at most this many entries, and the leader heard from it
/// this recently. The cluster has the same limits for a promotion.
const CAUGHT_UP: u64 = 256;
const HEARD_MS: u64 = 2_000;

/// Arguments of `node replace`.
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// Number of the node to replace, as listed by `chancery node list`
    old: u64,
    #[command(flatten)]
    admission: JoinBundleArgs,
    #[command(flatten)]
    how: RemovalModeArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ReplaceView {
    node: u64,
    replaced: u64,
    admission: PathBuf,
    committed: CommittedView,
}

const COLUMNS: [Column; 5] = [
    ("node", "/node"),
    ("replaced", "/replaced"),
    ("admission", "/admission"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

pub async fn run(args: &ReplaceArgs, output: Output) -> Result<(), Failure> {
    let draft = args.admission.draft(&args.cluster, output.notes()).await?;
    let client = args.cluster.client()?;
    let mut deadline = args.wait.begin(output);
    let nodes = status(&client).await?.nodes;
    let Some(old) = nodes.into_iter().find(|node| node.number == args.old) else {
        return Err(Failure::refused("there is no node with that number")
            .next("run `chancery node list` to see the node numbers"));
    };

    let number = admitted(args, &client, &draft, &old, output).await?;
    if old.standing() == v1::node::Standing::Voter {
        promote(&client, &args.write.options(), number, &mut deadline).await?;
    } else if old.standing() != v1::node::Standing::Removed {
        caught_up(args, number, &mut deadline).await?;
    } else if !is_voter(&client, number).await? {
        output.note_always(&format!(
            "warning: node {} was already removed, so node {number} stays a learner. If it should \
             vote, start it, and run `chancery node promote {number}`",
            args.old
        ));
    }
    if !old.check_only {
        let write = WriteRequest::step("a node is being replaced")?;
        certify_after_join(&client, &args.admission.ca, &write, output.notes()).await;
    }
    output.note(&format!(
        "node {number} is ready; removing node {}",
        args.old
    ));
    (args
        .how
        .check_clients(&client, args.old, &mut deadline, output))
    .await?;
    let which = (args.old, args.how.departure());
    let begin = || args.write.stop(false, output);
    // Large logs can take longer to hand over than the default limit.
    let mut deadline = args.wait.begin_stop(output);
    let committed = remove(&client, begin, which, &mut deadline).await?;
    forget_endpoint(&args.cluster, &client, args.old).await?;
    warn_of_gap(&client, args.old, output.notes()).await;
    output.record(
        &ReplaceView {
            node: number,
            replaced: args.old,
            admission: draft.path,
            committed,
        },
        &COLUMNS,
    )
}

/// Adds the replacement node and writes its join bundle, unless an earlier run did. Returns the
/// node's number.
async fn admitted(
    args: &ReplaceArgs,
    client: &Client,
    draft: &Draft,
    old: &v1::Node,
    output: Output,
) -> Result<u64, Failure> {
    let status = status(client).await?;
    let key = draft.request.peer_key().spki();
    let known = status
        .nodes
        .iter()
        .find(|node| node.peer_public_key == key && node.standing() != v1::node::Standing::Removed);
    if known.is_some_and(|node| node.number == args.old) {
        return Err(
            Failure::usage("the join request belongs to the node that is being replaced").next(
                "create a join request for the new node by running `chancery node request` in a \
                 new directory",
            ),
        );
    }
    draft.check_path()?;
    let write = args.write.request()?;
    // For a node that was admitted before, the cluster repeats its first answer.
    let added = admit(client, &write, &draft.request, old.check_only).await?;
    let number = added.number;
    draft
        .write(client, added, false)
        .await
        .map_err(not_written)?;
    if let Some(profile) = args.cluster.profile_of_endpoints() {
        profile::add_endpoint(&profile, draft.request.api_address())?;
    }
    output.note(&format!(
        "node {number} was added, and its join bundle is `{}`: {}",
        draft.path.display(),
        draft.steps_at_the_node()
    ));
    Ok(number)
}

async fn is_voter(client: &Client, number: u64) -> Result<bool, Failure> {
    let nodes = status(client).await?.nodes;
    Ok((nodes.iter()).any(|it| it.number == number && it.standing() == v1::node::Standing::Voter))
}

/// Waits until the leader reports that a learner has caught up.
async fn caught_up(args: &ReplaceArgs, node: u64, deadline: &mut Deadline) -> Result<(), Failure> {
    loop {
        let what = match reported_by_leader(args, node).await? {
            Some(v1::Node {
                lag: Some(lag),
                heard_ms: Some(heard_ms),
                ..
            }) if lag <= CAUGHT_UP && heard_ms <= HEARD_MS => return Ok(()),
            Some(v1::Node {
                lag: Some(lag),
                heard_ms: Some(_),
                ..
            }) => format!("node {node} is {lag} entries behind"),
            Some(_) => format!("the leader has not heard from node {node} yet"),
            None => "the leader is unreachable".to_owned(),
        };
        let given_up = || {
            Failure::refused(&what).next(
                "check that the node is running with `chancery node status`, then run the \
                     same command again to resume",
            )
        };
        deadline.wait_for(&what, RETRY_PAUSE, given_up).await?;
    }
}

/// The leader's report about a node; `None` when the leader does not answer.
async fn reported_by_leader(args: &ReplaceArgs, node: u64) -> Result<Option<v1::Node>, Failure> {
    let clients = args.cluster.client_per_node(STATUS_TIMEOUT)?;
    let answers = join_all(clients.iter().map(|(_, client)| status(client))).await;
    let leading = answers
        .into_iter()
        .flatten()
        .find(|status| status.node == status.leader);
    Ok(leading.and_then(|status| status.nodes.into_iter().find(|known| known.number == node)))
}
