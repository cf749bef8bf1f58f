//! The newest cluster version that the build of each member knows, as the member's current process
//! reports it with each read lease request. No command of a newer version than all members know may
//! enter the log, since a member that does not know it would stop there.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chancery_authority::{CLUSTER_VERSION, MAX_GATEWAYS};
use chancery_credential::NodeNumber;
use chancery_revocation::BootTime;
use chancery_wire::peer::OutdatedGateway;
use parking_lot::Mutex;

use crate::gateway_versions::OutdatedGateways;

/// How long a member's reported version stays valid, unless two ticks are longer. After that the
/// member may run another build.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// The newest cluster version that each peer has reported supporting.
#[derive(Default)]
pub(crate) struct Versions {
    reported: Mutex<BTreeMap<NodeNumber, ReportedVersion>>,
    /// The outdated gateways that each peer has last reported, and when.
    reported_gateways: Mutex<BTreeMap<NodeNumber, (Vec<OutdatedGateway>, BootTime)>>,
    /// The outdated gateways that are calling this node.
    pub(crate) own_gateways: OutdatedGateways,
}

#[derive(Clone, Copy)]
struct ReportedVersion {
    knows: u32,
    at: BootTime,
}

impl Versions {
    /// Records the newest version that the current process of a node knows.
    pub(crate) fn record_report(&self, node: NodeNumber, knows: u32, at: BootTime) {
        self.reported
            .lock()
            .insert(node, ReportedVersion { knows, at });
    }

    /// Records the outdated gateways that are calling a peer.
    pub(crate) fn record_gateways(
        &self,
        node: NodeNumber,
        gateways: &[OutdatedGateway],
        at: BootTime,
    ) {
        let gateways = gateways.iter().take(MAX_GATEWAYS).cloned().collect();
        self.reported_gateways.lock().insert(node, (gateways, at));
    }

    /// The names of the gateways that are calling any node and do not know version `wanted`.
    pub(crate) fn gateways_below(
        &self,
        wanted: u32,
        now: BootTime,
        tick: Duration,
    ) -> BTreeSet<String> {
        let mut gateways = self.own_gateways.list(now);
        let mut reported = self.reported_gateways.lock();
        reported.retain(|_, (_, at)| is_current(*at, now, tick));
        gateways.extend(reported.values().flat_map(|(gateways, _)| gateways.clone()));
        let below = gateways.into_iter().filter(|it| it.knows_version < wanted);
        below.map(|it| it.name).collect()
    }

    /// Keeps only the reports of nodes for which `keep` is true.
    pub(crate) fn retain(&self, keep: impl Fn(&NodeNumber) -> bool) {
        self.reported.lock().retain(|node, _| keep(node));
    }

    /// Forgets a node's version when its process exits, because the next process may be a different
    /// build.
    pub(crate) fn forget(&self, node: NodeNumber) {
        self.reported.lock().remove(&node);
    }

    /// The newest version that a node's build knows; `None` if its current process has not reported
    /// it lately.
    pub(crate) fn known_by(&self, node: NodeNumber, now: BootTime, tick: Duration) -> Option<u32> {
        let reported = self.reported.lock().get(&node).copied()?;
        is_current(reported.at, now, tick).then_some(reported.knows)
    }
}

fn is_current(reported_at: BootTime, now: BootTime, tick: Duration) -> bool {
    now.since(reported_at).unwrap_or_default() <= HEARD_WITHIN.max(tick * 2)
}

/// The newest version that all members and this build know, if each member knows at least
/// `wanted`. Otherwise the first member that does not, with the version that it knows.
pub(crate) fn common(
    members: impl IntoIterator<Item = (NodeNumber, Option<u32>)>,
    wanted: u32,
) -> Result<u32, (NodeNumber, Option<u32>)> {
    let mut common = CLUSTER_VERSION;
    for (node, knows) in members {
        match knows {
            Some(knows) if knows >= wanted => common = common.min(knows),
            _ => return Err((node, knows)),
        }
    }
    Ok(common)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(50);
    const NODE: NodeNumber = NodeNumber(2);

    fn at(seconds: u64) -> BootTime {
        BootTime(seconds * 1_000_000_000)
    }

    #[test]
    fn a_reported_version_is_valid_only_while_the_process_keeps_reporting_it() {
        let versions = Versions::default();
        assert_eq!(versions.known_by(NODE, at(1), TICK), None);
        versions.record_report(NODE, 2, at(1));
        assert_eq!(versions.known_by(NODE, at(6), TICK), Some(2));
        assert_eq!(versions.known_by(NODE, at(7), TICK), None, "it is away");
        let slow = Duration::from_secs(60);
        assert_eq!(versions.known_by(NODE, at(90), slow), Some(2));
        versions.forget(NODE);
        assert_eq!(versions.known_by(NODE, at(7), slow), None);
        // The node went back to the previous build.
        versions.record_report(NODE, 1, at(7));
        assert_eq!(versions.known_by(NODE, at(7), TICK), Some(1));
    }

    #[test]
    fn an_outdated_or_unreachable_member_blocks_the_version_upgrade() {
        let all = [(NodeNumber(1), Some(2)), (NODE, Some(2))];
        assert_eq!(common(all, 2), Ok(2));
        let away = [(NodeNumber(1), Some(2)), (NODE, None)];
        assert_eq!(common(away, 2), Err((NODE, None)));
        let old = [(NodeNumber(1), Some(2)), (NODE, Some(1))];
        assert_eq!(common(old, 2), Err((NODE, Some(1))));
        assert_eq!(common(old, 1), Ok(1));
    }
}
