//! Property tests: no sequence of messages or network faults makes a view claim more freshness than
//! its pongs prove.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

/// What a faulty node may do.
#[derive(Clone, Debug)]
enum Action {
    Begin,
    Terms(u64, u64),
    Part(u64),
    Whole(u64),
    Delta(u64, u64),
    /// Sends a pong with arbitrary content, for the outstanding ping or another one.
    Pong {
        owed: bool,
        sent: u64,
        revision: u64,
        age_us: u64,
    },
    /// The verifier sends a ping, if one is due.
    Ping,
    Pass(u64),
}

fn action() -> impl Strategy<Value = Action> {
    let revision = 1_u64..12;
    prop_oneof![
        2 => Just(Action::Begin),
        4 => (2_u64..4, 1_u64..6_000).prop_map(|(generation, v)| Action::Terms(generation, v)),
        2 => revision.clone().prop_map(Action::Part),
        4 => revision.clone().prop_map(Action::Whole),
        6 => (revision.clone(), 0_u64..3).prop_map(|(at, more)| Action::Delta(at, at + more)),
        8 => (any::<bool>(), 0_u64..20_000, revision, 0_u64..3_000_000).prop_map(
            |(owed, sent, revision, age_us)| Action::Pong { owed, sent, revision, age_us }
        ),
        6 => Just(Action::Ping),
        4 => (1_u64..2_000).prop_map(Action::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// For any message sequence, the view's freshness time is at most the latest `sent - κ·age`
    /// among pings that were answered on their own stream, at a revision that the view has reached.
    /// κ bounds the clock drift.
    #[test]
    fn a_faulty_node_cannot_make_a_view_fresher_than_its_pongs_prove(
        actions in proptest::collection::vec(action(), 1..120)
    ) {
        let mut follower = Follower::new(0);
        let mut now = 5_000_u64;
        let mut owed: Option<BootTime> = None;
        // The most recently followed cluster ID, and the latest freshness time that its view may
        // claim.
        let mut latest: Option<(ClusterId, BootTime)> = None;
        for action in actions {
            let event = match action {
                Action::Begin => {
                    follower.begin();
                    owed = None;
                    continue;
                }
                Action::Ping => {
                    if let Some(ping) = follower.ping(at(now), None) {
                        prop_assert!(owed.is_none(), "two at a time");
                        prop_assert_eq!(ping.sent, at(now).0);
                        owed = Some(at(now));
                    }
                    continue;
                }
                Action::Pass(milliseconds) => {
                    now += milliseconds;
                    continue;
                }
                Action::Terms(generation, v) => {
                    terms_of(ClusterId { generation, random: 7 }, v)
                }
                Action::Part(number) => part([number]),
                Action::Whole(revision) => whole(revision),
                Action::Delta(previous, revision) => delta(previous, revision),
                Action::Pong { owed: true, revision, age_us, .. } => {
                    pong(owed.unwrap_or(at(now)), revision, age_us)
                }
                Action::Pong { sent, revision, age_us, .. } => pong(at(sent), revision, age_us),
            };
            let sent = event.clone();
            let answered = follower.receive(event);
            if answered.is_err() {
                owed = None;
            }
            let cluster_id = follower.view_and_terms().map(|(view, _)| view.cluster_id());
            if let (Ok(Some(_)), Event::Pong(pong)) = (&answered, &sent) {
                prop_assert_eq!(owed.take().map(|sent| sent.0), Some(pong.sent));
                prop_assert!(revision(&follower) >= pong.revision);
                let age = (u128::from(pong.age_us) * 1_000 * 110).div_ceil(90);
                let as_of = BootTime(pong.sent.saturating_sub(u64::try_from(age).unwrap()));
                let known = latest.filter(|(of, _)| Some(*of) == cluster_id);
                let before = known.map_or(BootTime(0), |(_, before)| before);
                latest = Some((cluster_id.unwrap(), before.max(as_of)));
            } else {
                prop_assert!(!matches!(answered, Ok(Some(_))), "a proof without an answer");
            }
            if let Some(as_of) = as_of(&follower) {
                let (of, latest) = latest.expect("nothing was answered at all");
                prop_assert_eq!(Some(of), cluster_id);
                prop_assert!(as_of <= latest, "{as_of:?} is later than {latest:?}");
            }
        }
    }
}

/// A cluster, a correct node that may lag, a stream that may be slow or cut, and clocks that are up
/// to a tenth off. Times are real ones, in µs.
struct World {
    now: u64,
    verifier_rate: u64,
    node_rate: u64,
    /// When each revision from 1 on was committed.
    commits: Vec<u64>,
    in_transit: VecDeque<Event>,
    /// The highest revision that the simulated node has sent on the current stream.
    sent_up_to: u64,
    owed: Option<v1::Ping>,
    follower: Follower,
}

#[derive(Clone, Debug)]
enum Step {
    Commit,
    Pass(u64),
    Ping,
    /// The node answers the pending ping, if any, from a state this many microseconds old.
    Answer(u64),
    Push,
    Deliver,
    Cut,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Commit),
        3 => (1_u64..900_000).prop_map(Step::Pass),
        5 => Just(Step::Ping),
        5 => (0_u64..2_000_000).prop_map(Step::Answer),
        2 => Just(Step::Push),
        9 => Just(Step::Deliver),
        1 => Just(Step::Cut),
    ]
}

impl World {
    fn boot(&self, real: u64) -> BootTime {
        BootTime(real * 10 * self.verifier_rate)
    }

    /// The last revision committed by the true time `real`, in microseconds.
    fn committed(&self, real: u64) -> u64 {
        self.commits.partition_point(|time| *time <= real) as u64
    }

    fn send_up_to(&mut self, revision: u64) {
        for next in self.sent_up_to + 1..=revision {
            self.in_transit.push_back(delta(next - 1, next));
        }
        self.sent_up_to = self.sent_up_to.max(revision);
    }

    fn begin(&mut self) {
        self.in_transit.clear();
        self.owed = None;
        let begin = self.follower.begin();
        self.in_transit.push_back(terms());
        match begin.since.parse::<ConsistencyToken>() {
            Ok(since) => self.sent_up_to = since.revision.0,
            Err(_) => {
                self.sent_up_to = self.committed(self.now).max(1);
                let all = part(1..=self.sent_up_to);
                self.in_transit.extend([all, whole(self.sent_up_to)]);
            }
        }
        if self.sent_up_to > 1 {
            let at = self.sent_up_to;
            self.in_transit.push_back(Event::Delta(v1::ViewDelta {
                previous: at,
                revision: at,
                changes: Vec::new(),
                consistency_token: state(CLUSTER_ID, at),
            }));
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Commit => {
                // Advance time, so that a commit never has the same timestamp as an earlier pong.
                self.now += 1;
                self.commits.push(self.now);
            }
            Step::Pass(micros) => self.now += micros,
            Step::Ping => {
                let now = self.boot(self.now);
                if let Some(ping) = self.follower.ping(now, Some(now)) {
                    self.owed = Some(ping);
                }
            }
            Step::Answer(lag) => {
                let as_of = self.now.saturating_sub(lag);
                // A node does not answer from an older state than it has sent already.
                let has = self.committed(as_of);
                if has >= self.sent_up_to
                    && let Some(ping) = self.owed.take()
                {
                    self.send_up_to(has);
                    let age_us = ((self.now - as_of) * self.node_rate).div_ceil(100);
                    self.in_transit
                        .push_back(pong(BootTime(ping.sent), has, age_us));
                }
            }
            Step::Push => self.send_up_to(self.committed(self.now)),
            Step::Deliver => {
                if let Some(event) = self.in_transit.pop_front() {
                    self.follower.receive(event).expect("the node is correct");
                }
            }
            Step::Cut => self.begin(),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// This must hold under any clock drift within the bound, and any network delay.
    #[test]
    fn a_view_has_every_change_committed_before_its_freshness_time(
        verifier_rate in 90_u64..=110,
        node_rate in 90_u64..=110,
        steps in proptest::collection::vec(step(), 1..200),
    ) {
        let mut world = World {
            now: 10_000_000,
            verifier_rate,
            node_rate,
            commits: vec![1, 2, 3],
            in_transit: VecDeque::new(),
            sent_up_to: 0,
            owed: None,
            follower: Follower::new(0),
        };
        world.begin();
        for step in steps {
            world.take(step);
            let Some(as_of) = as_of(&world.follower) else {
                continue;
            };
            let real = as_of.0 / (10 * verifier_rate);
            let (view, _) = world.follower.view_and_terms().unwrap();
            for number in 1..=world.committed(real) {
                prop_assert_eq!(view.watermark(&subject(number)), Revision(number));
            }
        }
    }
}
