//! Measures revocations under faults.

use std::{fmt, time::Duration};

use chancery_client::v1;
use chancery_tests::history::Moment;
use fastrand::Rng;
use rustix::process::Signal;

use crate::{
    scene::{Fixture, NODES, revoke},
    spans::Durations,
};

/// The fault during a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Healthy,
    LeaderKilled,
    NodeCutOff,
    NodePaused,
}

pub const KINDS: [Kind; 4] = [
    Kind::Healthy,
    Kind::LeaderKilled,
    Kind::NodeCutOff,
    Kind::NodePaused,
];

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::LeaderKilled => "leader killed",
            Self::NodeCutOff => "node cut off",
            Self::NodePaused => "node paused",
        })
    }
}

/// How long a node is paused. The worst case is a pause shorter than its read lease, after which it
/// still accepts tokens.
const PAUSE: Duration = Duration::from_millis(1_000);
/// The longest delay between sending a revocation and killing the leader. It must be short, or the
/// cluster would enforce the revocation before the leader dies.
pub const KILL_WITHIN_MS: u64 = 2;
/// How long to watch for further acceptances after the response.
const WATCH_AFTER: Duration = Duration::from_millis(300);

/// The measurements of all revocations under one fault.
#[derive(Default)]
pub struct Measurements {
    /// From the sending of each revocation to the beginning of the last acceptance at any node.
    pub last_acceptance: Durations,
    /// From sending each revocation to the start of the last acceptance in any verifier.
    pub in_verifiers: Durations,
    /// The time from sending each revocation to its response.
    pub answer: Durations,
    /// The number of revocations that were reported as enforced.
    pub enforced: usize,
    /// The number of tokens that a node accepted after their revocation was reported as enforced.
    pub after_enforced: usize,
}

pub async fn run(scene: &mut Fixture, kind: Kind, count: usize) -> Measurements {
    let (mut last, mut in_verifiers, mut answers) = (Vec::new(), Vec::new(), Vec::new());
    let mut measured = Measurements::default();
    let mut rng = Rng::with_seed(kind as u64);
    for _ in 0..count {
        let one = measure_one(scene, kind, &mut rng).await;
        last.push(one.last.since(one.sent));
        in_verifiers.push(one.last_in_verifiers.since(one.sent));
        answers.push(one.answered.since(one.sent));
        if one.enforced {
            measured.enforced += 1;
            measured.after_enforced += usize::from(one.last > one.answered);
        }
    }
    measured.last_acceptance = Durations::of(last);
    measured.in_verifiers = Durations::of(in_verifiers);
    measured.answer = Durations::of(answers);
    measured
}

struct Measurement {
    sent: Moment,
    answered: Moment,
    last: Moment,
    last_in_verifiers: Moment,
    enforced: bool,
}

async fn measure_one(scene: &mut Fixture, kind: Kind, rng: &mut Rng) -> Measurement {
    let target = scene.aim().await;
    let all: Vec<usize> = (0..NODES).collect();
    let leader = scene.cluster.leader(&all).await;
    let other = (leader + 1 + rng.usize(..NODES - 1)) % NODES;
    let operator = scene.operator();
    match kind {
        Kind::Healthy | Kind::LeaderKilled => {}
        Kind::NodeCutOff => cut_off(scene, other),
        Kind::NodePaused => scene.cluster.nodes[other].signal(Signal::STOP),
    }
    let revoking = async {
        let (tried, outcome) = revoke(&operator, &target, v1::Wait::Nodes).await;
        (tried.begun, tried.ended, outcome)
    };
    let nodes = &mut scene.cluster.nodes;
    let inflicting = async {
        match kind {
            Kind::Healthy | Kind::NodeCutOff => {}
            Kind::LeaderKilled => {
                tokio::time::sleep(Duration::from_millis(rng.u64(..=KILL_WITHIN_MS))).await;
                nodes[leader].kill();
            }
            Kind::NodePaused => {
                tokio::time::sleep(PAUSE).await;
                nodes[other].signal(Signal::CONT);
            }
        }
    };
    let ((sent, answered, outcome), ()) = tokio::join!(revoking, inflicting);
    tokio::time::sleep(WATCH_AFTER).await;
    let (last, last_in_verifiers) = scene.last_acceptances(&target);
    scene.forget();
    scene.cluster.network().heal();
    if kind == Kind::LeaderKilled {
        scene.cluster.spawn(leader);
    }
    if kind != Kind::Healthy {
        for position in all {
            scene.cluster.serving(position).await;
        }
    }
    Measurement {
        sent,
        answered,
        last,
        last_in_verifiers,
        enforced: outcome.is_enforced(),
    }
}

fn cut_off(scene: &Fixture, position: usize) {
    let number = |position: usize| u8::try_from(position + 1).unwrap();
    for other in (0..NODES).filter(|other| *other != position) {
        let network = scene.cluster.network();
        network.cut(number(other), number(position));
        network.cut(number(position), number(other));
    }
}
