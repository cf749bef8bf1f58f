//! Random sequences of events among a leader and its nodes.

use proptest::prelude::*;

use super::{G, V, VERIFIER_EXPIRY, W, at, begin, given, node, process, report};
use crate::enforcement::{leases::GRAINS, ledger::*};

/// An event among a leader and three nodes.
#[derive(Clone, Debug)]
enum Event {
    /// A node requests a lease, which the leader records and answers. The answer arrives `late_ms`
    /// later, or is lost with the process.
    Asks {
        node: u64,
        late_ms: u64,
        /// The lease duration F: for how long the node serves after its request.
        f_ms: u64,
    },
    Restarts(u64),
    /// The node answers a verifier, which gets no other answer afterwards.
    Answers(u64),
    /// The node answers a gateway, which gets no other answer afterwards.
    AnswersGateway(u64),
    /// The node applies everything that is committed.
    Applies(u64),
    Reports {
        node: u64,
        late: bool,
    },
    GivesBack(u64),
    /// A delayed copy of the report in which this node released its leases reaches the leader.
    EndComesLate(u64),
    Commits,
    /// A new term begins. If `elsewhere`, another node leads it and this ledger gets no updates.
    AnotherTerm {
        elsewhere: bool,
    },
    Passes(u64),
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        5 => (1..=3_u64, 0..900_u64, prop_oneof![Just(1_000_u64), Just(2_000)])
            .prop_map(|(node, late_ms, f_ms)| Event::Asks { node, late_ms, f_ms }),
        1 => (1..=3_u64).prop_map(Event::Restarts),
        5 => (1..=3_u64).prop_map(Event::Answers),
        4 => (1..=3_u64).prop_map(Event::AnswersGateway),
        3 => (1..=3_u64).prop_map(Event::Applies),
        3 => (1..=3_u64, any::<bool>()).prop_map(|(node, late)| Event::Reports { node, late }),
        1 => (1..=3_u64).prop_map(Event::GivesBack),
        1 => (1..=3_u64).prop_map(Event::EndComesLate),
        2 => Just(Event::Commits),
        2 => any::<bool>().prop_map(|elsewhere| Event::AnotherTerm { elsewhere }),
        5 => (1..900_u64).prop_map(Event::Passes),
    ]
}

/// A running process as it really is, not as the leader knows it. All clocks run equally fast here:
/// the simulation varies their rates, which the lease expiry W allows for.
#[derive(Clone)]
struct RunningProcess {
    start: u64,
    applied: u64,
    /// When the process started.
    since: u64,
    /// Leases in flight.
    coming: Vec<InFlightLease>,
    /// When the process requested its current lease, and when that lease expires.
    asked: u64,
    serves_until: u64,
    /// For each answer given to a verifier: the revision in it, and the time in milliseconds until
    /// which the verifier relies on it.
    verifiers: Vec<(u64, u64)>,
    /// For each answer given to a gateway: the revision in it, and the time in milliseconds until
    /// which the gateway relies on it.
    gateways: Vec<(u64, u64)>,
    ended: bool,
    /// A report that the network delays.
    delayed: Option<Report>,
    /// The report that a process of this node sent when it ended, and the term of the leader that
    /// it was for.
    delayed_end: Option<(u64, Report)>,
}

/// A lease that a process has requested.
#[derive(Clone, Copy)]
struct InFlightLease {
    asked: u64,
    comes: u64,
    until: u64,
    read_index: u64,
}

impl RunningProcess {
    fn started(start: u64, since: u64) -> Self {
        Self {
            start,
            applied: 0,
            since,
            coming: Vec::new(),
            asked: 0,
            serves_until: 0,
            verifiers: Vec::new(),
            gateways: Vec::new(),
            ended: false,
            delayed: None,
            delayed_end: None,
        }
    }

    /// Activates the leases that have arrived by `now` and whose read index is applied.
    fn take_leases(&mut self, now: u64) {
        let (applied, ended) = (self.applied, self.ended);
        let is_there = |coming: &mut InFlightLease| {
            coming.comes <= now && coming.read_index <= applied && !ended
        };
        for came in self.coming.extract_if(.., is_there) {
            if came.asked >= self.asked {
                (self.asked, self.serves_until) = (came.asked, came.until);
            }
        }
    }

    fn serves(&self, now: u64) -> bool {
        !self.ended && self.serves_until > now
    }

    /// The process's own report. It names no revision for verifiers until the answers of the
    /// process before it have expired.
    fn own_report(&self, now: u64) -> Report {
        let known = |answers: &[(u64, u64)], outlive_ms| {
            let live = answers.iter().filter(|(_, until)| *until > now);
            let known = live.map(|(knows, _)| *knows).fold(self.applied, u64::min);
            (now >= self.since + outlive_ms).then_some(Revision(known))
        };
        Report {
            verifiers: known(&self.verifiers, V_MS),
            gateways: known(&self.gateways, G_MS),
            ..report(self.start, self.applied)
        }
    }
}

const V_MS: u64 = 6_112;
const G_MS: u64 = 3_000;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// Once a change is called enforced, no running process may serve without it, then or later.
    /// Once it is called enforced in verifiers or at gateways, none of those may rely on an answer
    /// without it either.
    #[test]
    fn enforcement_is_never_reported_early(scenario in prop::collection::vec(any_event(), 1..80)) {
        let (mut now, mut committed, mut term) = (100_000_u64, 0_u64, 1);
        let mut elsewhere = false;
        let mut ledger = LeaseLedger::default();
        begin(&mut ledger, term, at(now));
        let mut nodes = vec![RunningProcess::started(1, now); 3];
        let (mut verifiers, mut gateways) = (Vec::new(), Vec::new());
        // Each change, with the term in which its rows were copied.
        let mut changes: Vec<(u64, Outstanding)> = Vec::new();
        for event in scenario {
            match event {
                Event::Asks { node: number, late_ms, f_ms } => {
                    let running = &mut nodes[number as usize - 1];
                    let asks = process(running.start);
                    // Scale the lease expiry W to this lease's duration.
                    let until = at(now).plus(W * u32::try_from(f_ms).unwrap() / 2_000);
                    let lease = given(Revision(committed), at(now), until);
                    let is_given = elsewhere || ledger.record(node(number), asks, &lease).is_ok();
                    if is_given && !running.ended {
                        running.coming.push(InFlightLease {
                            asked: now,
                            comes: now + late_ms,
                            until: now + f_ms,
                            read_index: committed,
                        });
                    }
                }
                Event::Restarts(number) => {
                    let running = &mut nodes[number as usize - 1];
                    let previous = running.clone();
                    *running = RunningProcess {
                        delayed: previous.delayed,
                        delayed_end: previous.delayed_end,
                        ..RunningProcess::started(previous.start + 1, now)
                    };
                }
                Event::Answers(number) => {
                    let running = &mut nodes[number as usize - 1];
                    if running.serves(now) {
                        let answer = (running.applied, running.asked + V_MS);
                        running.verifiers.push(answer);
                        verifiers.push(answer);
                    }
                }
                Event::AnswersGateway(number) => {
                    let running = &mut nodes[number as usize - 1];
                    if running.serves(now) {
                        let answer = (running.applied, running.asked + G_MS);
                        running.verifiers.push(answer);
                        running.gateways.push(answer);
                        verifiers.push(answer);
                        gateways.push(answer);
                    }
                }
                Event::Applies(number) => nodes[number as usize - 1].applied = committed,
                Event::Reports { node: number, late } => {
                    let running = &mut nodes[number as usize - 1];
                    let sent = running.own_report(now);
                    let arrived = if elsewhere {
                        None
                    } else if late { running.delayed.replace(sent) } else { Some(sent) };
                    if let Some(arrived) = arrived {
                        ledger.record_report(node(number), arrived);
                    }
                }
                Event::GivesBack(number) => {
                    let running = &mut nodes[number as usize - 1];
                    (running.ended, running.serves_until) = (true, 0);
                    let sent = (term, running.own_report(now));
                    running.delayed_end = Some(sent);
                    if !elsewhere {
                        ledger.end(node(number), sent.1, term, at(now));
                    }
                }
                Event::EndComesLate(number) => {
                    let delayed = nodes[number as usize - 1].delayed_end;
                    if let (false, Some((sent_in, sent))) = (elsewhere, delayed) {
                        ledger.end(node(number), sent, sent_in, at(now));
                    }
                }
                Event::Commits => {
                    committed += 1;
                    if elsewhere {
                        continue;
                    }
                    let applied = Revision(committed);
                    changes.push((term, ledger.outstanding(applied, applied, at(now), VERIFIER_EXPIRY)));
                }
                Event::AnotherTerm { elsewhere: goes_elsewhere } => {
                    // All requests to the previous leader came before this.
                    term += 1;
                    elsewhere = goes_elsewhere;
                    if !elsewhere {
                        begin(&mut ledger, term, at(now));
                    }
                }
                Event::Passes(ms) => now += ms,
            }
            for running in &mut nodes {
                running.take_leases(now);
            }
            for (copied_in, change) in &changes {
                let mut progress = ledger.progress(change, at(now));
                if !elsewhere {
                    // Querying the same change again in the same term must not extend the wait.
                    let applied = Revision(committed);
                    let again = ledger.outstanding(change.revision, applied, at(now), VERIFIER_EXPIRY);
                    let repeated = ledger.progress(&again, at(now));
                    if *copied_in == term {
                        let last = |rows: &[(NodeNumber, BootTime)]| {
                            rows.iter().map(|(_, until)| *until).max().unwrap_or(at(0))
                        };
                        let first = change.holders.iter().map(|(_, _, until)| *until).max();
                        // Grouping a lease with an earlier one may extend the wait by one grouping
                        // interval.
                        let first = first.unwrap_or(at(0)).plus(W / GRAINS);
                        prop_assert!(last(&repeated.waiting_for) <= first);
                        let first = last(&change.verifiers).plus(W / GRAINS + V / GRAINS);
                        prop_assert!(last(&repeated.verifiers) <= first);
                        prop_assert!(last(&repeated.gateways) <= at(now).plus(G));
                    }
                    if repeated.waiting_for.is_empty() {
                        progress.waiting_for.clear();
                    }
                    if repeated.verifiers.is_empty() {
                        progress.verifiers.clear();
                    }
                    if repeated.gateways.is_empty() {
                        progress.gateways.clear();
                    }
                }
                if !progress.waiting_for.is_empty() {
                    continue;
                }
                for (knows, until) in verifiers.iter().filter(|_| progress.verifiers.is_empty()) {
                    let covered = Revision(*knows) >= change.revision;
                    prop_assert!(covered || *until <= now, "a verifier at {now}: {change:?}");
                }
                for (knows, until) in gateways.iter().filter(|_| progress.gateways.is_empty()) {
                    let covered = Revision(*knows) >= change.revision;
                    prop_assert!(covered || *until <= now, "a gateway at {now}: {change:?}");
                }
                for (index, running) in nodes.iter_mut().enumerate() {
                    let covered = Revision(running.applied) >= change.revision;
                    let serves = running.serves(now);
                    prop_assert!(covered || !serves, "node {} at {now}: {change:?}", index + 1);
                    // A lease that is still in flight must not let the process serve without the
                    // change either.
                    let late = running.coming.iter().any(|coming| {
                        let is_earlier = Revision(coming.read_index) < change.revision;
                        !running.ended && coming.until > now && is_earlier
                    });
                    prop_assert!(covered || !late, "node {} later: {change:?}", index + 1);
                }
            }
        }
    }
}
