//! The CPU time and memory use that the nodes report.

use std::time::Duration;

use chancery_admin::{ClusterAccess, Failure, time::DurationArg};
use chancery_client::{Client, v1};
use futures::future::join_all;
use serde::Serialize;

/// The timeout for the answer of a node under load.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));

/// A separate client for each node.
pub(crate) struct Nodes(Vec<(String, Client)>);

/// The resources that a node has used since it started, or during a measurement.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct ResourceUse {
    pub(crate) endpoint: String,
    /// Processor time; `None` when the node did not answer, or was restarted meanwhile.
    pub(crate) cpu_seconds: Option<f64>,
    /// Resident memory at the end.
    pub(crate) resident_bytes: Option<u64>,
}

impl Nodes {
    pub(crate) fn of(cluster: &ClusterAccess) -> Result<Self, Failure> {
        Ok(Self(cluster.client_per_node(TIMEOUT)?))
    }

    /// Fetches each node's resource use. The figures of an unreachable node are `None`.
    pub(crate) async fn used(&self) -> Vec<ResourceUse> {
        join_all(
            self.0
                .iter()
                .map(|(endpoint, client)| used(endpoint, client)),
        )
        .await
    }
}

async fn used(endpoint: &str, client: &Client) -> ResourceUse {
    let status = client.send(v1::StatusRequest::default()).await.ok();
    let cpu_time = status.as_ref().and_then(|status| status.cpu_time);
    let cpu_time = cpu_time.and_then(|time| Duration::try_from(time).ok());
    ResourceUse {
        endpoint: endpoint.to_owned(),
        cpu_seconds: cpu_time.map(|time| time.as_secs_f64()),
        resident_bytes: status.map(|status| status.resident_bytes),
    }
}

/// Each node's CPU time between the readings `before` and `after`, and its memory at `after`.
pub(crate) fn difference(before: &[ResourceUse], after: Vec<ResourceUse>) -> Vec<ResourceUse> {
    let since = |now: ResourceUse| {
        let then = before.iter().find(|then| then.endpoint == now.endpoint);
        let spent = now.cpu_seconds.zip(then.and_then(|then| then.cpu_seconds));
        ResourceUse {
            cpu_seconds: spent
                .map(|(now, then)| now - then)
                .filter(|spent| *spent >= 0.0),
            ..now
        }
    };
    after.into_iter().map(since).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_use_is_unknown_for_a_node_that_restarted_during_the_measurement() {
        let used = |endpoint: &str, cpu_seconds| ResourceUse {
            endpoint: endpoint.to_owned(),
            cpu_seconds,
            resident_bytes: None,
        };
        let before = [used("a", Some(1.0)), used("b", Some(7.0)), used("c", None)];
        let after = ["a", "b", "c"].map(|node| used(node, Some(2.5)));
        let spent = difference(&before, after.into());
        let spent: Vec<_> = spent.iter().map(|node| node.cpu_seconds).collect();
        assert_eq!(spent, [Some(1.5), None, None]);
    }
}
