//! Compares revocations that wait for every node with ones that wait for their commit only, in
//! turn.

use chancery_client::v1;
use chancery_tests::agent::mint;

use crate::{
    scene::{Fixture, Target, revoke},
    spans::Durations,
};

/// Revocation latencies when waiting only for the commit, and when waiting for enforcement.
pub struct Commits {
    pub plain: Durations,
    pub enforced: Durations,
}

impl Commits {
    /// The ratio between the medians with and without waiting for enforcement.
    pub fn ratio(&self) -> f64 {
        self.enforced.at(50).as_secs_f64() / self.plain.at(50).as_secs_f64()
    }
}

pub async fn measure(scene: &Fixture, count: usize) -> Commits {
    let operator = scene.operator();
    let client = scene.agent.at(&scene.cluster, &[0, 1, 2]);
    let (mut plain, mut enforced) = (Vec::new(), Vec::new());
    for turn in 0..2 * count {
        let target = Target::of(mint(&client).await.unwrap().token);
        let (wait, spans) = match turn % 2 {
            0 => (v1::Wait::Committed, &mut plain),
            _ => (v1::Wait::Nodes, &mut enforced),
        };
        let (tried, outcome) = revoke(&operator, &target, wait).await;
        let as_asked = match wait {
            v1::Wait::Committed => outcome.revision().is_some(),
            _ => outcome.is_enforced(),
        };
        assert!(as_asked, "{wait:?}: {outcome:?}");
        spans.push(tried.ended.since(tried.begun));
    }
    Commits {
        plain: Durations::of(plain),
        enforced: Durations::of(enforced),
    }
}
