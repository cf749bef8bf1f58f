//! How long a node that leaves may still serve on earlier read leases.
//!
//! A node serves for the lease duration F after the request for its last lease, by its own clock.
//! Once it is retiring or no longer a member, no request of it leads to a lease: the leader refuses
//! it, and a node that knows that it is retiring publishes none. So once the lease expiry W = F·κ
//! has passed since that was committed, by any node's clock, the node serves nothing.
//!
//! W is counted from when *this* process first saw the departure, which is later than the commit,
//! never earlier; a new leader starts to count again. W is that of the longest F with which a lease
//! may still be valid, even if F was lowered since. That F is part of the state
//! ([`chancery_authority::PreviousDurations`]), so that every later leader knows it.

use std::{collections::BTreeMap, time::Duration};

use chancery_credential::{KeyThumbprint, NodeNumber};
use chancery_revocation::BootTime;
use parking_lot::Mutex;

/// When this process first saw each node leave. At most one entry for each node number.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    seen: Mutex<BTreeMap<NodeNumber, FirstSeen>>,
}

#[derive(Clone, Copy, Debug)]
struct FirstSeen {
    /// The peer key that the node had. A node that was readmitted has another.
    key: KeyThumbprint,
    retiring: Option<BootTime>,
    not_member: Option<BootTime>,
}

/// A step of a departure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DepartureStep {
    /// The node's retirement is applied here.
    Retiring,
    /// The membership without the node is applied here.
    NotMember,
}

impl Departures {
    /// How long ago this process first saw the node at this step. The first call for a step
    /// returns zero.
    pub(crate) fn since(
        &self,
        node: NodeNumber,
        key: KeyThumbprint,
        step: DepartureStep,
        now: BootTime,
    ) -> Duration {
        let mut seen = self.seen.lock();
        let fresh = FirstSeen {
            key,
            retiring: None,
            not_member: None,
        };
        let entry = seen.entry(node).or_insert(fresh);
        if entry.key != key {
            *entry = fresh;
        }
        let first = match step {
            DepartureStep::Retiring => &mut entry.retiring,
            DepartureStep::NotMember => &mut entry.not_member,
        };
        now.since(*first.get_or_insert(now)).unwrap_or_default()
    }

    /// Keeps only the departure times of nodes for which `keep` is true.
    pub(crate) fn retain(&self, keep: impl Fn(&NodeNumber) -> bool) {
        self.seen.lock().retain(|node, _| keep(node));
    }

    /// Forgets a node that is a member again, or was permanently removed.
    pub(crate) fn forget(&self, node: NodeNumber) {
        self.seen.lock().remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    fn key(byte: u8) -> KeyThumbprint {
        KeyThumbprint::of_spki(&[byte])
    }

    #[test]
    fn departure_time_counts_from_first_observation_and_resets_on_readmission() {
        let departures = Departures::default();
        let node = NodeNumber(2);
        let since = |key_of, step, now| {
            let span = departures.since(node, key(key_of), step, at(now));
            span.as_millis()
        };
        assert_eq!(since(1, DepartureStep::Retiring, 1_000), 0);
        assert_eq!(since(1, DepartureStep::Retiring, 3_500), 2_500);
        assert_eq!(
            since(1, DepartureStep::NotMember, 3_500),
            0,
            "counted apart"
        );
        assert_eq!(since(1, DepartureStep::Retiring, 4_000), 3_000);
        assert_eq!(
            since(2, DepartureStep::Retiring, 5_000),
            0,
            "with another key"
        );
        departures.forget(node);
        assert_eq!(since(2, DepartureStep::Retiring, 6_000), 0);
    }
}
