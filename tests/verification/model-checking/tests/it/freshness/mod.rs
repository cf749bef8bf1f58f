//! Freshness, enforcement and membership, checked exhaustively: once a revocation is answered as
//! `ENFORCED`, no operation that starts afterwards is served by a node that has not applied it.
//!
//! **What the model contains.**
//! * Terms, with deposed leaders that still believe they lead.
//! * A read index that is taken when it is requested, and granted only by a quorum that answers in
//!   the leader's own term, after the request.
//! * Read leases that are valid from t0, when the node sent its request. Their holder is recorded
//!   before the read index is taken.
//! * One ledger of leases for each term, which begins at now + W (the lease expiry) once the leader
//!   has applied its own blank entry.
//! * Nodes and leaders that apply entries with any delay.
//! * Restarts, which lose freshness, replies, leadership and unsynced parts of the applied state.
//! * Joining (`Admit`, as a learner) and leaving (`Retire`, its enforcement, `Retired`).
//! * A change of the lease duration F, and clocks whose rates differ at every tick.
//!
//! **What is simplified, and why no error is missed.**
//! * *One observed node.* `ENFORCED` waits for all holders of leases; waiting for only one of them
//!   can make it earlier, never later. That node is in turn a founding voter, which may lead, and a
//!   joining learner. The other nodes are only the quorums and the leaders.
//! * *The log contains only committed entries.* Raft's safety is assumed, as two facts: a leader's
//!   log holds all that was committed before its election; two quorums share a voter, so no quorum
//!   answers in an old term once a new leader is elected. An entry is committed as soon as a leader
//!   may report it as committed.
//! * *A clock is only the time that remains until something expires.* Without absolute times the
//!   number of states is finite. Rates are 1 and 2 (κ = 2), and F is 2 ticks: the least for which
//!   waiting F differs from waiting F·κ. What happens between two ticks happens in any order.
//! * *An answer that may be given counts as given* at once: `ENFORCED`, and the proposal of
//!   `Retired`.
//! * *The ledger has one row for the node, and a report of any of its processes is enough for it*,
//!   even of one that has ended. Rows that name processes wait for more, so they are covered while
//!   only one process runs.
//! * *Recording a holder and taking the read index are one step.* With an earlier record or a later
//!   read index there is only more to wait for or more to apply.
//! * A lost message is one that is not used until it has expired. Serving is one step; the order
//!   within it is checked by the loom test. Verifiers are not modelled.
//!
//! **Size**: [`SIZES`]; the committed log has up to five entries. States are distinguished by a
//! 64-bit hash.

mod protocol;

use protocol::{Action, LEASES, Log, Mutant, Protocol, Size, Stage, State, TERMS, contains};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::time::Instant;

/// The smallest search: the observed node is a founding voter that never restarts.
const FOUNDER: Size = Size {
    terms: 2,
    processes: 1,
    leases: 1,
    membership: false,
    settings: false,
};
const MEMBER: Size = Size {
    membership: true,
    ..FOUNDER
};
const SETTINGS: Size = Size {
    settings: true,
    ..FOUNDER
};
const RESTARTED: Size = Size {
    processes: 2,
    ..FOUNDER
};

const JOINING: Size = Size {
    membership: true,
    ..RESTARTED
};
const ELECTIONS: Size = Size {
    terms: 3,
    ..FOUNDER
};
const OVERLAPPING: Size = Size {
    leases: 2,
    ..RESTARTED
};

const SIZES: [(&str, Size); 4] = [
    ("joining, leaving and a restart", JOINING),
    ("a change of F", SETTINGS),
    ("two changes of leader", ELECTIONS),
    ("overlapping proofs and a restart", OVERLAPPING),
];

/// Each rule that can be left out, with the smallest size at which this breaks a promise.
const MUTANTS: [(Mutant, Size, Guarantee); 21] = [
    (Mutant::HolderRecordedAfterReadIndex, FOUNDER, ENFORCED),
    (Mutant::RecordShortened, SETTINGS, ENFORCED),
    (Mutant::LedgerNotBegun, FOUNDER, ENFORCED),
    (Mutant::LedgerBegunBeforeOwnBlank, FOUNDER, ENFORCED),
    (Mutant::LedgerBegunWithCurrentF, SETTINGS, ENFORCED),
    (Mutant::FreshnessReadAfterRecord, SETTINGS, ENFORCED),
    (Mutant::LeaseCountedFromReply, FOUNDER, ENFORCED),
    (Mutant::FreshnessSurvivesRestart, RESTARTED, ENFORCED),
    (Mutant::ServesBeforeFirstLease, RESTARTED, ENFORCED),
    (Mutant::ReplyTakenByLaterProcess, RESTARTED, ENFORCED),
    (Mutant::PublishedBeforeApplied, FOUNDER, ENFORCED),
    (Mutant::AcknowledgedBeforeApplied, FOUNDER, ENFORCED),
    (Mutant::RetiringNodeNotWaitedFor, MEMBER, ENFORCED),
    (Mutant::RetiredWithoutEnforcement, MEMBER, ENFORCED),
    (Mutant::RetiringNodeServesOn, MEMBER, ENFORCED),
    (Mutant::LearnerNotWaitedFor, MEMBER, ENFORCED),
    (Mutant::WaitWithoutKappa, FOUNDER, ENFORCED),
    (Mutant::GrantWithoutQuorum, FOUNDER, ENFORCED),
    (Mutant::ReadIndexBelowOwnBlank, FOUNDER, ENFORCED),
    (Mutant::GrantWithoutQuorum, FOUNDER, RECENT),
    (Mutant::PublishedBeforeApplied, FOUNDER, RECENT),
];

type Guarantee = (&'static str, fn(&Protocol, &State) -> bool);
const ENFORCED: Guarantee = (
    "once enforced, nothing is served without the revocation",
    enforcement_holds,
);
const RECENT: Guarantee = (
    "a fresh state holds all that was committed before its t0",
    state_is_recent,
);

fn enforcement_holds(m: &Protocol, s: &State) -> bool {
    !s.enforced || !m.serves(s) || contains(s.log.revoke, s.applied)
}

fn state_is_recent(_: &Protocol, s: &State) -> bool {
    !s.outdated
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let founder = State {
            learner: false,
            raised: false,
            log: Log {
                last: 1,
                admit: 1,
                ..Log::default()
            },
            process: 0,
            applied: 0,
            previous_applied: 0,
            fresh: 0,
            leases: [None; LEASES],
            leaders: [None; TERMS],
            elected: 0,
            retired_proposed: false,
            enforced: false,
            outdated: false,
        };
        let joiner = State {
            learner: true,
            log: Log::default(),
            ..founder
        };
        let raised = State {
            raised: true,
            ..founder
        };
        let mut states = vec![founder];
        states.extend(self.size.membership.then_some(joiner));
        states.extend(self.size.settings.then_some(raised));
        states
    }

    fn actions(&self, s: &State, actions: &mut Vec<Action>) {
        use Action::*;
        if s.enforced && s.process + 1 == self.size.processes && contains(s.log.revoke, s.applied) {
            return; // the node can never lack the revocation again
        }
        actions.extend([
            Request, Apply, Restart, Admit, Revoke, Retire, Retired, Resize,
        ]);
        actions.extend([Elect { here: false }, Elect { here: true }]);
        actions.extend((0..2 << self.size.terms).map(Tick));
        for term in 0..self.size.terms {
            actions.extend([Begin(term), LeaderApply(term), Acknowledge(term)]);
            actions.extend((0..self.size.leases).map(|slot| Record(slot, term)));
        }
        for slot in 0..self.size.leases {
            actions.extend([Confirm(slot), Publish(slot)]);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        use Action::*;
        let mut s = *last;
        match action {
            Tick(fast) => self.tick(&mut s, fast)?,
            Request => self.request(&mut s)?,
            Record(slot, term) => self.record(&mut s, slot, term)?,
            Confirm(slot) => self.confirm(&mut s, slot)?,
            Publish(slot) => self.publish(&mut s, slot)?,
            Apply => self.apply(&mut s)?,
            Restart => self.restart(&mut s)?,
            Admit | Revoke | Retire | Retired | Resize => self.commit(&mut s, action)?,
            Elect { here } => self.elect(&mut s, here)?,
            Begin(term) => self.begin(&mut s, term)?,
            LeaderApply(term) => self.leader_apply(&mut s, term)?,
            Acknowledge(term) => self.acknowledge(&mut s, term)?,
        }
        self.settle(&mut s);
        (s != *last).then_some(s)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ENFORCED.0, ENFORCED.1),
            Property::always(RECENT.0, RECENT.1),
            Property::sometimes("a node serves", |m: &Self, s: &State| m.serves(s)),
            Property::sometimes("enforced by acknowledgement", |m: &Self, s: &State| {
                enforced_by(m, s, 0, Action::Acknowledge)
            }),
            Property::sometimes("enforced by expiry", |m: &Self, s: &State| {
                enforced_by_expiry(m, s, 0)
            }),
            Property::sometimes(
                "enforced by a later leader, by acknowledgement",
                |m: &Self, s: &State| enforced_by(m, s, 1, Action::Acknowledge),
            ),
            Property::sometimes(
                "enforced by a later leader, by expiry",
                |m: &Self, s: &State| enforced_by_expiry(m, s, 1),
            ),
            Property::sometimes("a later leader grants", |_, s: &State| {
                s.elected > 1 && is_reading(s, s.elected - 1)
            }),
            Property::sometimes(
                "a deposed leader requests a read index in vain",
                |_, s: &State| s.elected > 1 && is_reading(s, 0),
            ),
        ];
        if self.size.membership {
            let left = |_: &Self, s: &State| s.log.retired != 0;
            properties.push(Property::sometimes("the node has left", left));
        }
        properties
    }
}

/// Whether the leader of this term waits for a quorum to confirm a read index.
fn is_reading(s: &State, term: usize) -> bool {
    let stage = Stage::Reading { term };
    s.leases.iter().flatten().any(|p| p.stage == stage)
}

/// Whether `action` would let a leader answer `ENFORCED`, whose term is `since` or later.
fn enforced_by(m: &Protocol, s: &State, since: usize, action: fn(usize) -> Action) -> bool {
    !s.enforced
        && (since..TERMS).any(|term| {
            s.leaders[term].is_some_and(|l| l.revoke.is_some())
                && m.next_state(s, action(term))
                    .is_some_and(|next| next.enforced)
        })
}

fn enforced_by_expiry(m: &Protocol, s: &State, since: usize) -> bool {
    enforced_by(m, s, since, |term| Action::Tick(2 << term))
}

#[test]
fn after_enforced_nothing_is_served_without_the_revocation() {
    for (name, size) in SIZES {
        let started = Instant::now();
        let protocol = Protocol { size, mutant: None };
        let checker = protocol
            .checker()
            .threads(2)
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();
        let (states, steps) = (checker.unique_state_count(), checker.state_count());
        let depth = checker.max_depth();
        println!(
            "{name}: {states} states, {steps} steps, depth {depth}, {:.1?}",
            started.elapsed()
        );
        checker.assert_properties();
        assert!(checker.is_done(), "{name}: the search did not end");
    }
}

#[test]
fn omitting_any_rule_violates_a_property() {
    for (mutant, size, (promise, holds)) in MUTANTS {
        let started = Instant::now();
        let protocol = Protocol {
            size,
            mutant: Some(mutant),
        };
        let found = HasDiscoveries::AnyOf([promise].into());
        let checker = protocol
            .checker()
            .threads(2)
            .finish_when(found)
            .spawn_bfs()
            .join();
        let Some(path) = checker.discovery(promise) else {
            panic!("{mutant:?} is not caught")
        };
        let path = path.into_vec().into_iter();
        let good = path.take_while(|(s, _)| holds(checker.model(), s));
        let steps: Vec<_> = good.filter_map(|(_, action)| action).collect();
        println!(
            "{mutant:?}, {promise}: {} steps, {:.1?}: {steps:?}",
            steps.len(),
            started.elapsed()
        );
    }
}
