//! `chancery doctor`: finds current and imminent problems in a cluster, and suggests remedies.

mod accounts;
mod budgets;
mod clients;
mod connections;
mod discovery;
mod examination;
mod exporters;
mod finding;
mod gateways;
mod members;
mod provider_operations;
mod providers;
mod quorum;
mod slow_disks;
#[cfg(test)]
mod tests;
mod upgrades;

use std::time::Duration;

use chancery_admin::{
    Failure, Kind,
    membership::upgrade_note,
    other_clusters::{self, ProbedNode},
    people,
    time::DurationArg,
};
use chancery_client::OTHER_CLUSTER;
use chancery_provision::discovery::Destination;
use chancery_supervisor::check_isolation;
use clap::Args;
use futures::future::join_all;

use self::finding::{Finding, Severity};
use super::dev;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

pub use self::examination::{NodeReport, examine};

/// How long one node may take to answer.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(3));
const ISOLATION_WORKS: &str = "`agent run --isolate` works on this machine";

/// Arguments of `doctor`.
#[derive(Debug, Args)]
#[command(after_help = "\
Checks every member of the cluster. One reachable node is enough: it forwards the checks to the
others. Requires an operator's profile, with any role. After a restore or a recovery, the command
also checks the addresses of the previous cluster's nodes. It asks each gateway whether it is ready
and can open every connection's secret, and reports exhausted budgets and old prices. If a connection uses workload
identity federation, it compares the documents at the issuer URL with the current signing keys.
It also names slow DNS, callers that are close to their quota, clients that would not find another
node if theirs were removed, and exporters that have stopped or fallen behind. While the cluster has no quorum, it leaves out the problems that
cannot be fixed without one.

For monitoring: the exit code is 0 if there are no problems, 6 if a problem needs attention, and
4 if no node is reachable. With --output json, `severity` is `warning` for problems that can wait
until working hours.")]
pub struct DoctorArgs {
    /// Read the discovery document and the JWKS from this destination of `chancery discovery
    /// publish`, instead of from the issuer URL
    #[arg(long, value_name = "DESTINATION")]
    published: Option<Destination>,
    /// Check only whether `agent run --isolate` works on this machine. Needs no cluster
    #[arg(long, conflicts_with = "published")]
    isolation: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

const COLUMNS: [Column; 4] = [
    ("severity", "/severity"),
    ("node", "/node"),
    ("what", "/what"),
    ("what to do", "/next"),
];

pub async fn run(args: &DoctorArgs, output: Output) -> Result<(), Failure> {
    chancery_supervisor::recover_killed_runs(output.notes()).await;
    if args.isolation {
        check_isolation().map_err(|failure| Failure {
            kind: Kind::NeedsAttention,
            ..failure
        })?;
        output.note(ISOLATION_WORKS);
        return match output.is_json() {
            true => output.list::<Finding>(&[], &COLUMNS),
            false => Ok(()),
        };
    }
    let (slow_dns, refreshed) = tokio::join!(
        connections::check_own_lookups(&args.cluster),
        args.cluster.refreshed()
    );
    let clients = refreshed?.client_per_node(TIMEOUT)?;
    let asked = clients
        .iter()
        .map(|(endpoint, client)| NodeReport::ask(endpoint, client));
    let (mut nodes, others) =
        tokio::join!(join_all(asked), other_clusters::find(&args.cluster, None));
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
    let only_reachable_by_peers = members::complete(&mut nodes, &clients, output).await;
    let mut findings = examine(&nodes);
    findings.extend(only_reachable_by_peers);
    if let Some((_, client)) = serving {
        findings.extend(exporters::check(reachable.into_iter(), &nodes).await);
        findings.extend(gateways::check(client, args.published.as_ref(), output).await);
        findings.extend(discovery::check_key_count(client).await);
        findings.extend(clients::check(client, &nodes, output).await);
        let mut versions = nodes
            .iter()
            .flat_map(|it| &it.status)
            .map(|it| it.cluster_version);
        if versions.all(|it| it < people::RUNS_FOR_PEOPLE_SINCE)
            && let Some(warning) = people::upgrade_warning(client).await
        {
            output.note_always(&warning);
        }
        if let Some(note) = provider_operations::note(client).await {
            output.note(&note);
        }
    }
    findings.extend(others.iter().map(of_other_cluster).chain(slow_dns));
    let cluster = quorum::Cluster::of(&nodes);
    if let Some(leader) = cluster.leader() {
        // Not a finding, because an operator may wait so that a rollback stays possible.
        if let Some(note) = upgrade_note(leader.cluster_version, &leader.nodes) {
            output.note(&note);
        }
    } else if cluster.has_quorum() {
        output.note_always(
            "the leader is not among the nodes that answered, so replication and clocks were not \
             checked: add the leader's address with --endpoint",
        );
    }
    let profile = args.cluster.profile_of_endpoints();
    let stopped = profile.and_then(|it| dev::restart_advice(&it));
    if let Some(advice) = stopped.filter(|_| cluster.answers.is_empty()) {
        findings
            .iter_mut()
            .for_each(|it| it.next.clone_from(&advice));
    }
    findings.sort_by_key(|finding| finding.severity);
    if findings.is_empty() {
        if output.is_json() {
            return output.list::<Finding>(&[], &COLUMNS);
        }
        output.note(&format!("nothing is wrong: {} nodes answered", nodes.len()));
        // Not a finding, because an operator's machine need not run agents.
        output.note(match check_isolation() {
            Ok(()) => ISOLATION_WORKS,
            Err(_) => {
                "`agent run --isolate` fails on this machine: see `chancery doctor --isolation`"
            }
        });
        return Ok(());
    }
    output.list(&findings, &COLUMNS)?;
    if cluster.answers.is_empty() {
        return Err(quorum::none_reachable(&nodes));
    }
    let urgent = findings.iter().filter(|it| it.severity == Severity::Fault);
    let urgent = urgent.count();
    Err(Failure::needs_attention(format_args!(
        "{urgent} urgent and {} non-urgent problems",
        findings.len() - urgent
    )))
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
