//! Signing keys (issuers) and key rotation, checked exhaustively: a number never names two keys;
//! the newest issuer of a node belongs to its running process; a token that verified is not refused
//! before it expires; what is revoked stays revoked.
//!
//! **What the model contains.**
//! * The replicated `apply`, which decides about every command.
//! * `OpenSigningKey` with its epoch, the number of the node's previous issuer, the peer key that
//!   signed it and the process that made it.
//! * A process that proposes, ends and is followed by another, while its proposals still arrive:
//!   late, repeatedly and in any order.
//! * A process whose state lags behind the log. It signs and proposes only while every entry that
//!   it lacks is younger than the lease duration F.
//! * The maintenance on the leader, with its monotonic clock, and a change of the leader.
//! * The revocation of an issuer, of an epoch and of the node, and the node's readmission with a
//!   new peer key.
//!
//! **What is simplified, and why no error is missed.**
//! * *One node.* Nodes share only the numbers and the epochs; each rule concerns one node's
//!   issuers.
//! * *The log is the sequence of accepted commands*: a rejected command changes nothing. Raft's
//!   safety is assumed. That a serving state is at most F old is checked by the other model.
//! * *One token is observed*, which may be any. Forged tokens are tried with every revision in
//!   every state.
//! * *A key is its position in the order of creation.* Signatures and JWKS caches are not modelled.
//! * An issuer may be retired at any moment: by a drain, by a removal or by maintenance.
//!   Maintenance does not wait when no token can exist for which it would have to wait.
//! * The clock that limits the token runs at the slowest rate, 1 a tick; the clock of maintenance
//!   runs at 1 or 2 (κ = 2).
//!
//! **Size**: [`SIZES`]; a process is at most three commands behind, and its node opens at most four
//! issuers. States are distinguished by a 64-bit hash.

mod rotation;

use rotation::{
    Action, BEHIND, Command, ISSUERS, Issuer, KEYS, Key, Mutant, PROCESSES, Proposal, Registry,
    Rotation, Size, State, Status, process,
};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::time::Instant;

const LIFECYCLE: Size = Size {
    processes: 2,
    keys: 2,
    epochs: 2,
    revocations: 1,
    clock: false,
};
const RESTARTS: Size = Size {
    processes: 3,
    keys: 1,
    ..LIFECYCLE
};
const EXPIRY: Size = Size {
    keys: 1,
    clock: true,
    ..LIFECYCLE
};
const SIZES: [(&str, Size); 3] = [
    ("lifecycle", LIFECYCLE),
    ("restarts", RESTARTS),
    ("expiry", EXPIRY),
];

const MUTANTS: [(Mutant, Size, Guarantee); 14] = [
    (Mutant::NumberReused, LIFECYCLE, UNIQUE),
    (Mutant::LateOpenAccepted, LIFECYCLE, NEWEST),
    (Mutant::PreviousForgotten, LIFECYCLE, NEWEST),
    (Mutant::RestartRecognisedByEpoch, LIFECYCLE, ENDED),
    (Mutant::OldEpochAccepted, LIFECYCLE, FINAL),
    (Mutant::ReadmittedWithSamePeerKey, LIFECYCLE, FINAL),
    (Mutant::RevokedMayRetire, LIFECYCLE, FINAL),
    (Mutant::RevokedNodeMayOpen, LIFECYCLE, FINAL),
    (Mutant::ExpiredAfterW, EXPIRY, ACCEPTED),
    (Mutant::ExpiredWithoutW, EXPIRY, ACCEPTED),
    (Mutant::ExpiredWithoutKappa, EXPIRY, ACCEPTED),
    (Mutant::NewLeaderDoesNotWait, EXPIRY, ACCEPTED),
    (Mutant::SignedBeforeApplied, EXPIRY, ACCEPTED),
    (Mutant::RetiredWithoutLimit, LIFECYCLE, ENDED),
];

type Guarantee = (&'static str, fn(&Rotation, &State) -> bool);
const UNIQUE: Guarantee = (
    "a number never names two keys, nor a key two numbers",
    is_unique,
);
const NEWEST: Guarantee = (
    "no issuer of an ended process follows its successor's",
    is_newest,
);
const ENDED: Guarantee = (
    "once its successor has opened an issuer, an ended process signs nothing new",
    is_ended,
);
const ACCEPTED: Guarantee = (
    "a token that verified is not refused before it expires",
    is_accepted,
);
const FINAL: Guarantee = ("what is revoked stays revoked", stays_revoked);

fn is_unique(_: &Rotation, s: &State) -> bool {
    let distinct = |a: &Issuer, b: &Issuer| a.number != b.number && a.key != b.key;
    let mut each = s.registry.issuers().enumerate();
    each.all(|(n, a)| s.registry.issuers().take(n).all(|b| distinct(a, b)))
}

fn is_newest(_: &Rotation, s: &State) -> bool {
    s.registry.issuers().map(|i| process(i.key)).is_sorted()
}

fn is_ended(m: &Rotation, s: &State) -> bool {
    let (own, previous): (Vec<Key>, _) = s
        .registry
        .issuers()
        .map(|i| i.key)
        .partition(|key| process(*key) == s.process);
    let later = s.registry.revision + 1;
    own.is_empty() || previous.iter().all(|key| !m.validate(s, *key, later))
}

fn is_accepted(m: &Rotation, s: &State) -> bool {
    s.token
        .is_none_or(|t| s.revoked[t.key] || m.validate(s, t.key, t.rev))
}

fn stays_revoked(m: &Rotation, s: &State) -> bool {
    let mut keys = (0..PROCESSES * KEYS).filter(|key| s.revoked[*key]);
    keys.all(|key| (0..=s.registry.revision + 1).all(|rev| !m.validate(s, key, rev)))
}

impl Model for Rotation {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let issuers = [None; ISSUERS];
        let registry = Registry {
            revision: 0,
            epoch: 1,
            node_revoked: false,
            peer_key: 0,
            newest: 0,
            issuers,
        };
        vec![State {
            registry,
            view: registry,
            behind: [None; BEHIND],
            waits: [0; ISSUERS],
            process: 0,
            peer_key: 0,
            proposals: [None; PROCESSES * KEYS],
            token: None,
            revocations: 0,
            revoked: [false; PROCESSES * KEYS],
        }]
    }

    fn actions(&self, s: &State, actions: &mut Vec<Action>) {
        use Action::*;
        actions.extend([
            Apply,
            Propose,
            Restart,
            NewLeader,
            Tick { fast: false },
            Tick { fast: true },
        ]);
        actions.extend((0..ISSUERS).map(Sign));
        let mut commands = vec![Command::Readmit];
        commands.extend(
            s.proposals
                .iter()
                .flatten()
                .map(|p| Command::OpenSigningKey(*p)),
        );
        if s.registry.epoch < self.size.epochs {
            commands.push(Command::OpenEpoch);
        }
        for i in 0..ISSUERS {
            commands.extend([
                Command::Retire(i),
                Command::Expire(i),
                Command::RevokeSigningKey(i),
            ]);
        }
        commands.extend((1..=s.registry.epoch).map(Command::RevokeEpoch));
        commands.push(Command::RevokeNode);
        let allowed = |c: &Command| !c.revokes() || s.revocations < self.size.revocations;
        actions.extend(commands.into_iter().filter(allowed).map(Commit));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut s = *last;
        match action {
            Action::Tick { fast } => self.tick(&mut s, fast)?,
            Action::Commit(command) => self.commit(&mut s, command)?,
            Action::Apply => self.catch_up(&mut s)?,
            Action::Propose => self.propose(&mut s)?,
            Action::Sign(issuer) => self.sign(&mut s, issuer)?,
            Action::Restart => self.restart(&mut s)?,
            Action::NewLeader => self.new_leader(&mut s),
        }
        self.settle(&mut s);
        (s != *last).then_some(s)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let promises = [UNIQUE, NEWEST, ENDED, ACCEPTED, FINAL];
        let mut properties = promises
            .map(|(name, holds)| Property::always(name, holds))
            .to_vec();
        properties.extend([
            Property::sometimes(
                "an OpenIssuer arrives after the successor's",
                |_, s: &State| {
                    let late = |p: &Proposal| {
                        process(p.key) < s.process
                            && s.registry.issuers().all(|i| i.key != p.key)
                            && p.epoch == s.registry.epoch
                            && p.peer_key == s.registry.peer_key
                    };
                    let newest = s
                        .registry
                        .issuers()
                        .last()
                        .is_some_and(|i| process(i.key) == s.process);
                    newest && s.proposals.iter().flatten().any(late)
                },
            ),
            Property::sometimes("a readmitted node has opened", |_, s: &State| {
                let newest = s.registry.issuers().last();
                s.registry.peer_key > 0 && newest.is_some_and(|i| i.status == Status::Open)
            }),
            Property::sometimes("an issuer has expired", |_, s: &State| {
                s.registry.issuers().any(|i| i.status == Status::Expired)
            }),
        ]);
        if self.size.clock {
            properties.push(Property::sometimes(
                "a retired issuer's token verifies",
                |m: &Self, s: &State| {
                    let retired = |key| s.registry.issuers().any(|i| i.key == key && i.retired());
                    s.token
                        .is_some_and(|t| retired(t.key) && m.validate(s, t.key, t.rev))
                },
            ));
        }
        if self.size.keys > 1 {
            properties.push(Property::sometimes("a process rotates", |_, s: &State| {
                let own = |i: &&Issuer| process(i.key) == s.process && i.status == Status::Open;
                s.registry.issuers().filter(own).count() > 1
            }));
        }
        properties
    }
}

#[test]
fn key_numbers_are_unique_tokens_stay_valid_and_revocations_are_permanent() {
    for (name, size) in SIZES {
        let started = Instant::now();
        let rotation = Rotation { size, mutant: None };
        let checker = rotation
            .checker()
            .threads(2)
            .finish_when(HasDiscoveries::AnyFailures);
        let checker = checker.spawn_bfs().join();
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
        let rotation = Rotation {
            size,
            mutant: Some(mutant),
        };
        let found = HasDiscoveries::AnyOf([promise].into());
        let checker = rotation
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
