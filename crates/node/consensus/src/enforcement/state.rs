//! The enforcement state of a change: its stage, the nodes that it waits for, and the nodes whose
//! read leases have expired in the meantime.

use std::time::Duration;

use chancery_credential::NodeNumber;
use chancery_revocation::BootTime;
use chancery_wire::peer as pb;

use super::ledger::EnforcementProgress;

/// The level of enforcement that a caller waits for after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// The change is committed.
    Committed,
    /// No node accepts the credentials that the change revokes.
    Nodes,
    /// No node or gateway accepts the revoked credentials, or still forwards traffic for them.
    Gateways,
    /// No node, gateway or other subscribed verifier accepts the revoked credentials.
    Verifiers,
}

/// How far the enforcement of a change is known to have come. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EnforcementState {
    /// This node does not know whether the change was committed.
    Unknown,
    /// Durable. Some node may still serve without it, on an earlier read lease.
    Committed,
    /// Every operation that begins now, on any node, takes the change into account.
    Enforced,
}

/// How far the enforcement of a change has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enforcement {
    /// The stage of enforcement on the nodes.
    pub state: EnforcementState,
    /// Nodes whose read leases expired before they reported the change as applied.
    pub waited_out: Vec<NodeNumber>,
    /// Nodes that may still serve on an older lease.
    pub waiting_for: Vec<NodeNumber>,
    /// The longest that the nodes in `waiting_for` may still serve without the change; `None` if
    /// unknown.
    pub at_most: Option<Duration>,
    /// Whether the change is also enforced in all subscribed verifiers.
    pub verifiers: bool,
    /// The longest that a verifier may still lack the change; `None` if unknown.
    pub verifiers_at_most: Option<Duration>,
    /// Whether the change is enforced on all nodes and also at all gateways.
    pub gateways: bool,
    /// The longest that a gateway may still lack the change; `None` if unknown.
    pub gateways_at_most: Option<Duration>,
}

impl Enforcement {
    /// An answer with the given state and no further details.
    #[must_use]
    pub const fn only(state: EnforcementState) -> Self {
        Self {
            state,
            waited_out: Vec::new(),
            waiting_for: Vec::new(),
            at_most: None,
            verifiers: false,
            verifiers_at_most: None,
            gateways: false,
            gateways_at_most: None,
        }
    }

    pub(super) fn from_progress(progress: EnforcementProgress, now: BootTime) -> Self {
        let longest = |rows: &[(NodeNumber, BootTime)]| {
            let left = rows.iter().filter_map(|(_, until)| until.since(now));
            left.max().unwrap_or_default()
        };
        let is_enforced = progress.waiting_for.is_empty();
        let mut waiting_for: Vec<_> = progress.waiting_for.iter().map(|(node, _)| *node).collect();
        waiting_for.dedup();
        Self {
            state: if is_enforced {
                EnforcementState::Enforced
            } else {
                EnforcementState::Committed
            },
            waited_out: progress.waited_out,
            waiting_for,
            at_most: Some(longest(&progress.waiting_for)),
            verifiers: is_enforced && progress.verifiers.is_empty(),
            verifiers_at_most: Some(
                longest(&progress.verifiers).max(longest(&progress.waiting_for)),
            ),
            gateways: is_enforced && progress.gateways.is_empty(),
            gateways_at_most: Some(longest(&progress.gateways).max(longest(&progress.waiting_for))),
        }
    }

    /// Returns whichever of `self` and `other` shows more progress, and `self` on a tie.
    pub(super) fn max_progress(self, other: Option<Self>) -> Self {
        let reached = |it: &Self| (it.state, it.verifiers, it.gateways);
        match other {
            Some(other) if reached(&other) > reached(&self) => other,
            _ => self,
        }
    }

    /// Whether the change has come as far as `wait` asks for.
    #[must_use]
    pub fn reaches(&self, wait: Wait) -> bool {
        match wait {
            Wait::Committed => self.state != EnforcementState::Unknown,
            Wait::Nodes => self.state == EnforcementState::Enforced,
            Wait::Gateways => self.state == EnforcementState::Enforced && self.gateways,
            Wait::Verifiers => self.state == EnforcementState::Enforced && self.verifiers,
        }
    }

    /// The longest remaining time until the level `wait` is reached; `None` if unknown or
    /// immediate.
    pub(super) fn next(&self, wait: Wait) -> Option<Duration> {
        match wait {
            Wait::Committed => None,
            Wait::Nodes => self.at_most,
            Wait::Gateways => self.gateways_at_most,
            Wait::Verifiers => self.verifiers_at_most,
        }
    }

    pub(crate) fn wire(&self) -> pb::Enforcement {
        use pb::enforcement::State;
        let state = match self.state {
            EnforcementState::Unknown => State::Unknown,
            EnforcementState::Committed => State::Committed,
            EnforcementState::Enforced => State::Enforced,
        };
        let numbers = |nodes: &[NodeNumber]| nodes.iter().map(|node| node.0).collect();
        pb::Enforcement {
            state: state.into(),
            waited_out: numbers(&self.waited_out),
            waiting_for: numbers(&self.waiting_for),
            at_most_ms: self.at_most.map(milliseconds),
            verifiers: self.verifiers,
            verifiers_at_most_ms: self.verifiers_at_most.map(milliseconds),
            gateways: self.gateways,
            gateways_at_most_ms: self.gateways_at_most.map(milliseconds),
        }
    }

    /// A state that this build does not know is read as unknown.
    pub(crate) fn read(wire: pb::Enforcement) -> Self {
        use pb::enforcement::State;
        let numbers = |nodes: Vec<u64>| nodes.into_iter().map(NodeNumber).collect();
        let state = match State::try_from(wire.state) {
            Ok(State::Enforced) => EnforcementState::Enforced,
            Ok(State::Committed) => EnforcementState::Committed,
            Ok(State::Unknown) | Err(_) => EnforcementState::Unknown,
        };
        Self {
            state,
            waited_out: numbers(wire.waited_out),
            waiting_for: numbers(wire.waiting_for),
            at_most: wire.at_most_ms.map(Duration::from_millis),
            verifiers: wire.verifiers,
            verifiers_at_most: wire.verifiers_at_most_ms.map(Duration::from_millis),
            gateways: wire.gateways,
            gateways_at_most: wire.gateways_at_most_ms.map(Duration::from_millis),
        }
    }
}

/// Milliseconds, rounded up: the value is an upper bound.
fn milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

impl Wait {
    pub(crate) const fn wire(self) -> pb::Wait {
        match self {
            Self::Committed => pb::Wait::Committed,
            Self::Nodes => pb::Wait::Nodes,
            Self::Gateways => pb::Wait::Gateways,
            Self::Verifiers => pb::Wait::Verifiers,
        }
    }

    /// A value that this build does not know is read as the one that waits longest.
    pub(crate) fn read(wire: i32) -> Self {
        match pb::Wait::try_from(wire) {
            Ok(pb::Wait::Committed) => Self::Committed,
            Ok(pb::Wait::Nodes) => Self::Nodes,
            Ok(pb::Wait::Gateways) => Self::Gateways,
            Ok(pb::Wait::Verifiers | pb::Wait::Unspecified) | Err(_) => Self::Verifiers,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(5_000_000_000);

    /// Converts pairs of a node number and remaining milliseconds to nodes with deadlines.
    fn rows(rows: &[(u64, u64)]) -> Vec<(NodeNumber, BootTime)> {
        let until = |ms| NOW.plus(Duration::from_millis(ms));
        rows.iter()
            .map(|(node, ms)| (NodeNumber(*node), until(*ms)))
            .collect()
    }

    fn enforcement(waiting_for: &[(u64, u64)], verifiers: &[(u64, u64)]) -> Enforcement {
        let progress = EnforcementProgress {
            waited_out: vec![NodeNumber(9)],
            waiting_for: rows(waiting_for),
            verifiers: rows(verifiers),
            gateways: Vec::new(),
        };
        Enforcement::from_progress(progress, NOW)
    }

    const ALL: [Wait; 3] = [Wait::Committed, Wait::Nodes, Wait::Verifiers];

    fn reached(enforcement: &Enforcement) -> [bool; 3] {
        ALL.map(|wait| enforcement.reaches(wait))
    }

    fn next_ms(enforcement: &Enforcement) -> [Option<u128>; 3] {
        ALL.map(|wait| enforcement.next(wait).map(|span| span.as_millis()))
    }

    #[test]
    fn a_change_is_enforced_when_no_node_is_outstanding() {
        // Node 2 may serve on leases of two leaders.
        let early = enforcement(&[(2, 300), (2, 900), (3, 100)], &[(1, 500)]);
        assert_eq!(early.waiting_for, [NodeNumber(2), NodeNumber(3)]);
        assert_eq!(early.waited_out, [NodeNumber(9)]);
        assert_eq!(reached(&early), [true, false, false]);
        // The wait for verifiers never ends before the wait for nodes.
        assert_eq!(next_ms(&early), [None, Some(900), Some(900)]);

        let in_nodes = enforcement(&[], &[(1, 500), (3, 700)]);
        assert_eq!(reached(&in_nodes), [true, true, false]);
        assert_eq!(next_ms(&in_nodes), [None, Some(0), Some(700)]);

        assert_eq!(reached(&enforcement(&[], &[])), [true, true, true]);
        // A node may still accept revoked tokens even though no verifier is outstanding.
        assert_eq!(
            reached(&enforcement(&[(2, 300)], &[])),
            [true, false, false]
        );
        let unknown = Enforcement::only(EnforcementState::Unknown);
        assert_eq!(reached(&unknown), [false, false, false]);
    }

    #[test]
    fn gateways_are_waited_for_after_the_nodes_and_apart_from_other_verifiers() {
        assert!(enforcement(&[], &[(1, 500)]).reaches(Wait::Gateways));
        assert!(!enforcement(&[(2, 300)], &[]).reaches(Wait::Gateways));
        let progress = EnforcementProgress {
            verifiers: rows(&[(1, 900)]),
            gateways: rows(&[(1, 400)]),
            ..EnforcementProgress::default()
        };
        let waiting = Enforcement::from_progress(progress, NOW);
        assert!(waiting.reaches(Wait::Nodes) && !waiting.reaches(Wait::Gateways));
        let left = waiting.next(Wait::Gateways);
        assert_eq!(left, Some(Duration::from_millis(400)));
        assert_eq!(Enforcement::read(waiting.wire()), waiting);
    }

    #[test]
    fn enforcement_progress_never_regresses() {
        let (early, in_nodes, everywhere) = (
            enforcement(&[(2, 300)], &[]),
            enforcement(&[], &[(1, 5)]),
            enforcement(&[], &[]),
        );
        let after = |now: &Enforcement, before: &Enforcement| {
            now.clone().max_progress(Some(before.clone()))
        };
        assert_eq!(after(&early, &in_nodes), in_nodes);
        assert_eq!(after(&in_nodes, &everywhere), everywhere);
        assert_eq!(after(&everywhere, &early), everywhere);
        // On equal progress the later answer wins, because its remaining time is more recent.
        let later = enforcement(&[(2, 200)], &[]);
        assert_eq!(after(&later, &early), later);
        assert_eq!(early.clone().max_progress(None), early);
    }

    #[test]
    fn enforcement_state_round_trips_through_the_wire_format() {
        let unknown = Enforcement::only(EnforcementState::Unknown);
        for enforcement in [
            enforcement(&[(2, 300)], &[(1, 500)]),
            enforcement(&[], &[]),
            unknown,
        ] {
            assert_eq!(Enforcement::read(enforcement.wire()), enforcement);
        }
        let mut enforcement = enforcement(&[(2, 300)], &[]);
        enforcement.at_most = Some(Duration::from_micros(1_001));
        assert_eq!(
            enforcement.wire().at_most_ms,
            Some(2),
            "never less than it may be"
        );
        for wait in ALL.into_iter().chain([Wait::Gateways]) {
            assert_eq!(Wait::read(wait.wire().into()), wait);
        }
        assert_eq!(Wait::read(99), Wait::Verifiers, "of a later build");
    }
}
