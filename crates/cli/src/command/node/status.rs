//! `chancery node status`: calls each node separately, so that unreachable nodes are also shown.

use std::time::Duration;

use chancery_admin::{Failure, Kind, last_error, membership::upgrade_note, time::DurationArg};
use chancery_client::{Client, v1};
use futures::future::join_all;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// The timeout for the answer of one node.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(3));

/// The status of a node, as it reports itself.
#[derive(Debug, Serialize)]
struct StatusView {
    endpoint: String,
    #[serde(flatten)]
    status: Option<NodeStatus>,
    error: Option<String>,
    /// How many Raft log entries the node is behind: the larger of its own and the leader's figure.
    behind: Option<u64>,
    /// The progress of the snapshot that the node receives.
    snapshot: Option<SnapshotView>,
}

#[derive(Debug, Serialize)]
struct SnapshotView {
    rows: u64,
    of_rows: u64,
    bytes: u64,
    /// The progress as text for the table.
    progress: String,
}

impl From<v1::SnapshotProgress> for SnapshotView {
    fn from(progress: v1::SnapshotProgress) -> Self {
        let v1::SnapshotProgress {
            rows,
            of_rows,
            bytes,
        } = progress;
        let mib = bytes >> 20;
        Self {
            rows,
            of_rows,
            bytes,
            progress: format!("{rows} of about {of_rows} rows, {mib} MiB"),
        }
    }
}

#[derive(Debug, Serialize)]
struct NodeStatus {
    node: u64,
    name: String,
    standing: &'static str,
    leader: u64,
    term: u64,
    revision: u64,
    age_ms: Option<u64>,
    fresh: bool,
    issuer: Option<u32>,
    settling: bool,
    draining: bool,
    records_behind: bool,
    epoch: u64,
    trust_domain: String,
    version: String,
    /// The cluster version, which `cluster upgrade` raises.
    cluster_version: u32,
    /// The newest cluster version that the node's build knows.
    knows_version: u32,
    state_digest: String,
    agents: u64,
    /// Whether the set of voters is being changed.
    membership_changing: bool,
    consistency_token: String,
}

const COLUMNS: [Column; 16] = [
    ("endpoint", "/endpoint"),
    ("node", "/node"),
    ("name", "/name"),
    ("role", "/standing"),
    ("leader", "/leader"),
    ("revision", "/revision"),
    ("fresh", "/fresh"),
    ("age ms", "/age_ms"),
    ("behind", "/behind"),
    ("snapshot", "/snapshot/progress"),
    ("signing key", "/issuer"),
    ("records behind", "/records_behind"),
    ("epoch", "/epoch"),
    ("agents", "/agents"),
    ("knows version", "/knows_version"),
    ("error", "/error"),
];

pub async fn run(cluster: &ClusterArgs, output: Output) -> Result<(), Failure> {
    let clients = cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let requests = clients
        .iter()
        .map(|(endpoint, client)| ask(endpoint, client));
    let mut answers = join_all(requests).await;
    complete(&mut answers);
    let views: Vec<_> = answers.iter().map(|answer| &answer.view).collect();
    output.list(&views, &COLUMNS)?;
    let of_leader = |answer: &Answer| {
        let status = (answer.view.status.as_ref()).filter(|it| it.leader == it.node)?;
        upgrade_note(status.cluster_version, &answer.nodes)
    };
    if let Some(note) = answers.iter().find_map(of_leader) {
        output.note(&note);
    }
    // One answer is enough for success: the table shows the errors of the other nodes.
    if views.iter().any(|view| view.status.is_some()) {
        return Ok(());
    }
    let refused = answers.into_iter().filter_map(|answer| answer.failure);
    let worst = refused.min_by_key(|failure| u8::from(failure.kind != Kind::Refused));
    worst.map_or(Ok(()), Err)
}

/// The answer of one node, or why there is none.
struct Answer {
    view: StatusView,
    /// The cluster's node list, as the responding node reports it.
    nodes: Vec<v1::Node>,
    failure: Option<Failure>,
}

/// Adds the leader's report to the views. A node without any state cannot authenticate
/// callers yet, so only the leader can report its progress.
fn complete(answers: &mut [Answer]) {
    let leads = |answer: &&Answer| {
        let status = answer.view.status.as_ref();
        status.is_some_and(|status| status.leader == status.node)
    };
    let Some(nodes) = answers
        .iter()
        .find(leads)
        .map(|leader| leader.nodes.clone())
    else {
        return;
    };
    for answer in answers {
        let view = &mut answer.view;
        let reported = nodes.iter().find(|node| match &view.status {
            Some(status) => status.node == node.number,
            None => view.endpoint.ends_with(&node.api_address),
        });
        let Some(reported) = reported else { continue };
        view.behind = view.behind.max(reported.lag);
        if view.snapshot.is_none() {
            view.snapshot = reported.sending.map(SnapshotView::from);
        }
    }
}

async fn ask(endpoint: &str, client: &Client) -> Answer {
    let answer = client.send(v1::StatusRequest::default()).await;
    let endpoint = endpoint.to_owned();
    match answer {
        Ok(mut status) => Answer {
            nodes: status.nodes.clone(),
            view: StatusView {
                endpoint,
                error: None,
                behind: Some(status.behind),
                snapshot: status.receiving.take().map(SnapshotView::from),
                status: Some(node_status(status)),
            },
            failure: None,
        },
        Err(error) => {
            let view = StatusView {
                endpoint,
                status: None,
                error: Some(last_error(&error)),
                behind: None,
                snapshot: None,
            };
            Answer {
                view,
                nodes: Vec::new(),
                failure: Some(error.into()),
            }
        }
    }
}

fn node_status(status: v1::StatusResponse) -> NodeStatus {
    let this = status.nodes.iter().find(|node| node.number == status.node);
    NodeStatus {
        node: status.node,
        name: this.map(|node| node.name.clone()).unwrap_or_default(),
        standing: this.map_or("?", super::list::role),
        leader: status.leader,
        term: status.term,
        revision: status.revision,
        age_ms: status.age_ms,
        fresh: status.fresh,
        issuer: status.issuer,
        settling: status.settling,
        draining: status.draining,
        records_behind: status.records_behind,
        epoch: status.epoch,
        trust_domain: status.trust_domain,
        version: status.version,
        cluster_version: status.cluster_version.max(1),
        knows_version: this.and_then(|node| node.knows_version).unwrap_or(1),
        state_digest: status.state_digest,
        agents: status.agents,
        membership_changing: status.membership_changing,
        consistency_token: status.consistency_token,
    }
}
