//! The list of members that clients get, and its version. Mint and watch streams announce the
//! version, so their clients ask for the list only when it has changed.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, RandomState},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use chancery_authority::{NodeRecord, State};
use chancery_credential::{ClusterId, NodeNumber, Revision};
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use chancery_server_listener::caller::{Callers, ConnectedClient, Connection, MembershipReport};
use chancery_wire::v1;
use parking_lot::Mutex;
use tonic::Request;

use crate::health::NodeStatus;

const MAX_REMOVED: usize = 64;
/// The shortest time between two announcements on one stream.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// How long streams reuse one reading of the members.
const READING_LIFETIME: Duration = Duration::from_millis(200);
/// Each client that hears of a new member makes a TLS handshake with it, so a change is announced to
/// one client per millisecond, and to all within `MAX_SPREAD`.
const SPREAD_PER_CLIENT: Duration = Duration::from_millis(1);
const MAX_SPREAD: Duration = Duration::from_secs(10);

/// Whether clients connect to the node's own address. They reach a pool replica only through a load
/// balancer.
pub(super) const fn takes_clients(node: &NodeRecord) -> bool {
    node.stands() && !node.is_pooled()
}

/// The members that take clients, and the addresses that were given up.
pub(super) struct MemberList {
    pub(super) members: Vec<(NodeNumber, v1::MemberEndpoint)>,
    pub(super) removed: Vec<String>,
    /// A hash, so that it survives a restart. It covers the members' numbers, because a report about
    /// an address says nothing about the next node at that address.
    pub(super) version: u64,
}

impl MemberList {
    fn of(state: &State, cluster: ClusterId) -> Self {
        let endpoint = |node: &NodeRecord| v1::MemberEndpoint {
            address: node.api_address.clone(),
            voter: node.votes,
            check_only: node.check_only,
        };
        let nodes = Vec::from_iter(state.permanent_nodes());
        let members = nodes.iter().filter(|node| takes_clients(node));
        let members = Vec::from_iter(members.map(|node| (node.number, endpoint(node))));
        let removed = nodes.iter().rev().filter(|node| node.removed_at.is_some());
        let removed: Vec<_> = (removed.map(|node| &node.api_address))
            .filter(|address| members.iter().all(|(_, it)| it.address != **address))
            .take(MAX_REMOVED)
            .cloned()
            .collect();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        Self {
            version: hasher.hash_one((cluster.generation, cluster.random, &members, &removed)),
            members,
            removed,
        }
    }

    /// The numbers of the members at these addresses.
    pub(super) fn numbers_of(&self, addresses: &[String]) -> Vec<NodeNumber> {
        let named = (self.members.iter()).filter(|(_, it)| addresses.contains(&it.address));
        named.map(|(number, _)| *number).collect()
    }
}

/// What the node last knew about its list.
#[derive(Clone, Copy)]
struct Reading {
    at: BootTime,
    version: u64,
    is_serving: bool,
    /// When `version` was first read, and the period over which it is announced from then on.
    change: (BootTime, Duration),
}

impl Reading {
    /// The version to announce to the client of `report`, whose turn comes after `turn` 256ths of a
    /// change's period. Renews the report if the client is up to date.
    fn announce(&self, report: &mut MembershipReport, turn: u8, now: BootTime) -> Option<u64> {
        // Without announcements, a client polls and learns that this node does not serve.
        if !self.is_serving {
            return None;
        }
        if report.version == self.version {
            report.at = now;
            return Some(self.version);
        }
        let (since, spread) = self.change;
        (now >= since.plus(spread * u32::from(turn) / 256)).then_some(self.version)
    }
}

/// Reads this node's list of members.
pub(crate) struct MemberLists {
    status: NodeStatus,
    callers: Callers,
    latest: Mutex<Option<Reading>>,
}

impl MemberLists {
    pub(crate) fn new(status: NodeStatus, callers: Callers) -> Self {
        Self {
            status,
            callers,
            latest: Mutex::new(None),
        }
    }

    /// The current list, and the revision at which it was read.
    pub(super) fn read(&self) -> (Revision, MemberList) {
        let consensus = &self.status.consensus;
        let cluster = consensus.view().cluster_id();
        consensus.read_state(|state| (state.revision(), MemberList::of(state, cluster)))
    }

    /// The announcer for the responses to `request`.
    pub(crate) fn announcer<T>(self: &Arc<Self>, request: &Request<T>) -> Announcer {
        let connection = request.extensions().get::<Connection>();
        let [turn, ..] = RandomState::new().hash_one(()).to_le_bytes();
        Announcer {
            lists: self.clone(),
            client: connection.and_then(|it| Some((self.callers.client_of(it)?, it.remote))),
            due: SystemClock::boot(),
            turn,
        }
    }

    /// A recent reading, which is not older than `report`.
    fn reading(&self, report: &MembershipReport, now: BootTime) -> Reading {
        let latest = *self.latest.lock();
        if let Some(latest) = latest
            && now < latest.at.plus(READING_LIFETIME)
            && (latest.version == report.version || latest.at > report.at)
        {
            return latest;
        }
        let version = self.read().1.version;
        let unchanged = latest.filter(|it| it.version == version);
        let reading = Reading {
            at: now,
            version,
            is_serving: self.status.health().serving(),
            change: unchanged.map_or_else(|| (now, self.spread()), |it| it.change),
        };
        *self.latest.lock() = Some(reading);
        reading
    }

    fn spread(&self) -> Duration {
        let clients = u32::try_from(self.callers.client_count()).unwrap_or(u32::MAX);
        SPREAD_PER_CLIENT.saturating_mul(clients).min(MAX_SPREAD)
    }
}

/// Decides which responses of one stream carry the version.
pub(crate) struct Announcer {
    lists: Arc<MemberLists>,
    /// The client, and the connection of this stream.
    client: Option<(Arc<ConnectedClient>, SocketAddr)>,
    due: BootTime,
    turn: u8,
}

impl Announcer {
    /// The version for the next response. A client gets none if this node lacks its report, or if
    /// another process has replaced that. It then polls, which sends the report.
    pub(crate) fn version_if_due(&mut self) -> Option<u64> {
        let now = SystemClock::boot();
        if now < self.due {
            return None;
        }
        self.due = now.plus(ANNOUNCE_INTERVAL);
        let (client, from) = self.client.as_ref()?;
        let mut report = client.report.lock();
        let report = report.as_mut().filter(|it| it.from == *from)?;
        (self.lists.reading(report, now)).announce(report, self.turn, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootTime = BootTime(1_000);
    const READING: Reading = Reading {
        at: START,
        version: 2,
        is_serving: true,
        change: (START, MAX_SPREAD),
    };

    fn report(version: u64) -> MembershipReport {
        MembershipReport {
            at: START,
            from: ([127, 0, 0, 1], 1).into(),
            version,
            reachable: Vec::new(),
            unreachable: Vec::new(),
        }
    }

    #[test]
    fn only_the_report_of_a_client_that_is_up_to_date_is_renewed() {
        let later = START.plus(Duration::from_secs(60));
        for (version, renewed) in [(2, later), (1, START)] {
            let mut report = report(version);
            assert_eq!(READING.announce(&mut report, 0, later), Some(2));
            assert_eq!(report.at, renewed);
        }
    }

    #[test]
    fn a_change_reaches_a_large_fleet_gradually() {
        let told = |seconds| {
            let now = START.plus(Duration::from_secs(seconds));
            let turns = 0..=u8::MAX;
            (turns.filter_map(|turn| READING.announce(&mut report(1), turn, now))).count()
        };
        assert_eq!([told(0), told(5), told(10)], [1, 129, 256]);
    }

    #[test]
    fn a_node_that_does_not_serve_confirms_nothing() {
        let reading = Reading {
            is_serving: false,
            ..READING
        };
        assert_eq!(reading.announce(&mut report(2), 0, START), None);
    }
}
