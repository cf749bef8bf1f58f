//! Collects a report from every member: directly where the profile lists it, and otherwise through
//! a node that answers.

use chancery_admin::{
    Failure,
    membership::{forwarder, is_member},
};
use chancery_client::{Client, Metrics, v1};
use futures::future::join_all;

use crate::{examination::NodeReport, finding::Finding};

/// Adds reports for the members that are missing in `nodes`. Returns a finding for each listed node
/// that only other nodes can reach.
pub(crate) async fn complete(
    nodes: &mut Vec<NodeReport>,
    clients: &[(String, Client)],
) -> Vec<Finding> {
    let answers = nodes
        .iter()
        .filter_map(|it| Some((it, it.status.as_ref()?)));
    let answered: Vec<u64> = answers.clone().map(|(_, status)| status.node).collect();
    let best = answers.max_by_key(|(_, status)| (status.fresh, status.revision));
    let Some((through, status)) = best else {
        return Vec::new();
    };
    let Some((_, client)) = clients.iter().find(|(it, _)| *it == through.endpoint) else {
        return Vec::new();
    };
    let client = forwarder(client);
    let mut missing = status.nodes.clone();
    missing.retain(|node| is_member(node) && !answered.contains(&node.number));
    let reports = join_all(missing.iter().map(|node| inspect(&client, node))).await;

    let mut findings = Vec::new();
    for (member, report) in missing.iter().zip(reports) {
        let is_listed =
            |it: &&mut NodeReport| it.status.is_none() && it.endpoint == member.api_address;
        match (nodes.iter_mut().find(is_listed), report) {
            (Some(listed), Ok(report)) => {
                findings.push(only_reachable_by_peers(member, listed));
                *listed = report;
            }
            (Some(_), Err(_)) => {}
            (None, Ok(report)) => nodes.push(report),
            (None, Err(failure)) => {
                nodes.push(NodeReport::unreachable(
                    &member.api_address,
                    failure.message,
                ));
            }
        }
    }
    findings
}

async fn inspect(client: &Client, member: &v1::Node) -> Result<NodeReport, Failure> {
    let number = member.number;
    let inspected = client
        .send(v1::InspectNodeRequest {
            number,
            ..Default::default()
        })
        .await?;
    Ok(NodeReport {
        status: inspected.status,
        metrics: Metrics::parse(&inspected.metrics),
        providers: inspected.platforms,
        ..NodeReport::unreachable(&member.api_address, String::new())
    })
}

fn only_reachable_by_peers(member: &v1::Node, listed: &NodeReport) -> Finding {
    let name = Some(member.name.as_str());
    let what = format!(
        "the node is running, but this machine cannot connect to it: {}",
        listed.error
    );
    match listed.has_expired_certificate() {
        true => Finding::fault(
            name,
            what,
            "check this machine's clock; if the time is correct, run `chancery node renew --all`",
        ),
        false => Finding::warning(
            name,
            what,
            "check that clients can reach the node; if the node is unreachable only from this \
             machine, list the reachable nodes with --endpoint",
        ),
    }
}
