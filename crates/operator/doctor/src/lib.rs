//! Finds current and imminent problems in a cluster, and suggests remedies.

#![forbid(unsafe_code)]

mod accounts;
mod admin_keys;
mod budgets;
mod clients;
mod connections;
mod discovery;
mod examination;
mod exporters;
mod finding;
mod gateways;
mod members;
mod misleading_settings;
mod pools;
mod provider_operations;
mod providers;
mod quorum;
mod restrictions;
mod reverts;
mod serving;
mod slow_disks;
mod sources;
#[cfg(test)]
mod tests;
mod unfit_leader;
mod upgrades;

use std::time::Duration;

use chancery_admin::{
    ClusterAccess, Failure, Notes,
    membership::{health, upgrade_note},
    other_clusters::{self, ProbedNode},
    time::DurationArg,
};
use chancery_client::OTHER_CLUSTER;
use chancery_provision::discovery::Destination;
use futures::future::join_all;

pub use self::{
    examination::{NodeReport, examine},
    finding::{Finding, Severity},
};

/// How long one node may take to answer.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(3));

/// What [`diagnose`] has found.
pub struct Diagnosis {
    /// The most urgent come first.
    pub findings: Vec<Finding>,
    /// How many nodes were asked.
    pub nodes: usize,
    /// The error, if no node has answered.
    pub outage: Option<Failure>,
    /// Advice to show if losing one admin's key would lock the operators out. It is kept apart from
    /// `findings`, because the cluster is healthy.
    pub lockout: Option<String>,
}

/// Checks every node, gateway and exporter. `published` is where the OIDC discovery document and
/// the JWKS are published. If it is `None`, they are read from the issuer URL.
pub async fn diagnose(
    access: &ClusterAccess,
    published: Option<&Destination>,
    notes: Notes,
) -> Result<Diagnosis, Failure> {
    let (slow_dns, refreshed) =
        tokio::join!(connections::check_own_lookups(access), access.refreshed());
    let clients = refreshed?.client_per_node(TIMEOUT)?;
    let asked = clients
        .iter()
        .map(|(endpoint, client)| NodeReport::ask(endpoint, client));
    let (mut nodes, others) = tokio::join!(join_all(asked), other_clusters::find(access, None));
    let others = others?;
    let is_other = |node: &NodeReport| {
        others.iter().any(|other| other.endpoint == node.endpoint)
            || (node.refused.as_ref()).is_some_and(|it| it.reason == OTHER_CLUSTER)
    };
    // If only other clusters answer, the refusal below says what to do about the profile.
    if (nodes.iter()).any(|node| node.status.is_some() && !is_other(node)) {
        nodes.retain(|node| !is_other(node));
    }
    // A refusal indicates a problem with the operator's key or profile, not with the nodes.
    if let Some(refused) = nodes.iter_mut().find_map(|node| node.refused.take()) {
        return Err(refused);
    }
    let serving = (nodes.iter()).find(|node| node.status.as_ref().is_some_and(|it| it.fresh));
    let serving = serving.and_then(|node| clients.iter().find(|it| it.0 == node.endpoint));
    let answers = |endpoint: &String| {
        nodes
            .iter()
            .any(|it| it.endpoint == *endpoint && it.status.is_some())
    };
    let reachable = Vec::from_iter(clients.iter().filter(|it| answers(&it.0)).map(|it| &it.1));
    let only_reachable_by_peers = members::complete(&mut nodes, &clients).await;
    nodes.retain(|node| !pools::is_replica(node));
    let mut findings = examine(&nodes);
    findings.extend(only_reachable_by_peers);
    for note in nodes.iter().filter_map(serving::readiness_note) {
        notes.note(&note);
    }
    findings.extend(nodes.iter().filter_map(reverts::finding));
    let cluster = quorum::Cluster::of(&nodes);
    let mut lockout = None;
    if let Some((_, client)) = serving {
        lockout = admin_keys::advice(client, &nodes).await;
        let exporters = exporters::list(reachable.into_iter()).await;
        findings.extend(pools::check(client, access, cluster.leader(), notes).await);
        findings.extend(exporters::check(exporters, &nodes));
        let versions = nodes.iter().flat_map(|it| &it.status);
        let version = versions.map(|it| it.cluster_version).max().unwrap_or(0);
        findings.extend(upgrades::nodes(client, version).await);
        findings.extend(gateways::check(client, version, published, notes).await);
        findings.extend(clients::check(client, &nodes, notes).await);
        findings.extend(restrictions::check(client, version, notes).await);
        findings.extend(sources::check(client, version).await);
        findings.extend(misleading_settings::check(client, notes).await);
    }
    findings.extend(others.iter().map(of_other_cluster).chain(slow_dns));
    if let Some(leader) = cluster.leader() {
        if let Some(summary) = health::summary(leader) {
            notes.note(&summary);
        }
        if let Some(note) = cluster.spare_voter_note() {
            notes.note(&note);
        }
        // Not a finding, because an operator may wait so that a rollback stays possible.
        if let Some(note) = upgrade_note(leader.cluster_version, &leader.nodes) {
            notes.note(&note);
        }
    } else if cluster.has_quorum() {
        notes.note_always(
            "the leader is not among the nodes that answered, so replication and clocks were not \
             checked: add the leader's address with --endpoint",
        );
    }
    findings.sort_by_key(|finding| finding.severity);
    Ok(Diagnosis {
        findings,
        lockout,
        nodes: nodes.len(),
        outage: cluster
            .answers
            .is_empty()
            .then(|| quorum::none_reachable(&nodes)),
    })
}

fn of_other_cluster(node: &ProbedNode) -> Finding {
    let effect = match node.serving {
        true => "serves clients without enforcing your cluster's suspensions",
        false => "will serve clients as soon as it has a quorum",
    };
    Finding::fault(
        Some(&node.endpoint),
        format!(
            "the nodes belong to different clusters: this node belongs to {}, and {effect}",
            node.cluster_id
        ),
        "a node of another cluster is expected during a restore drill. Otherwise, stop the node \
         permanently and remove its address from all profiles. If the node's cluster has replaced \
         yours, run `chancery profile pin --endpoint HOST:PORT`",
    )
}
