//! Checks that nodes stop minting for a subject within a bounded time after its suspension is
//! requested, provided that a majority is healthy.

use std::collections::BTreeMap;

use chancery_credential::Subject;

use super::Oracle;
use crate::plan::Plan;

/// How long a suspension may take, milliseconds, while nodes still issue tokens for its subject and
/// a majority of voters is running and connected. A leader that makes no progress is detected after
/// 4.5 s by its clock, an election ends within 1 s, the responder retries within another second,
/// and nodes continue for F/(1−ρ).
const BOUND_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct Suspensions {
    bound_us: u64,
    /// When each suspension that is not enforced yet was first requested.
    asked: BTreeMap<Subject, u64>,
    /// Since when a majority of voters has been running and connected.
    healthy_since_us: u64,
}

impl Suspensions {
    pub(super) fn of(plan: &Plan) -> Self {
        Self {
            bound_us: BOUND_MS * plan.pace * 1_000,
            ..Self::default()
        }
    }
}

impl Oracle {
    pub fn set_healthy_since(&mut self, since_us: u64) {
        self.stops.healthy_since_us = since_us;
    }

    /// A client requests a suspension, which nobody undoes before it is enforced.
    pub fn suspension_requested(&mut self, subject: &Subject) {
        self.note(format_args!("the suspension of {subject:?} is requested"));
        self.stops.asked.insert(subject.clone(), self.true_us);
    }

    pub fn suspension_enforced(&mut self, subject: &Subject) {
        if let Some(asked_us) = self.stops.asked.remove(subject) {
            let took_us = self.true_us - asked_us;
            self.counts.stops += 1;
            self.note(format_args!(
                "the suspension is enforced after {took_us} us"
            ));
        }
    }

    /// Reports a violation if a mint for `subject` began at `began_us`, after the deadline for
    /// enforcing its requested suspension.
    pub(super) fn check_issuance(&mut self, node: u64, subject: &Subject, began_us: u64) {
        let Suspensions {
            bound_us,
            asked,
            healthy_since_us,
        } = &self.stops;
        let Some(asked_us) = asked.get(subject) else {
            return;
        };
        let since_us = *asked_us.max(healthy_since_us);
        if since_us.saturating_add(*bound_us) < began_us {
            let (late, well) = (began_us - asked_us, began_us - healthy_since_us);
            self.violated(format!(
                "node {node} mints for {subject:?} {late} us after a suspension was requested, \
                 which is not enforced although a majority was healthy for {well} us"
            ));
        }
    }
}
