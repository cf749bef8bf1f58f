//! Checks later what nodes have reported about the enforcement of a change.

use std::time::Duration;

use chancery_consensus::{Enforcement, EnforcementState, Wait};
use chancery_credential::Revision;

use super::{LATE_US, Oracle};
use crate::world::OBSERVE_US;

impl Oracle {
    /// Records a node's report on a change's enforcement, and checks any deadline that it
    /// announces.
    pub fn enforcement_reported(
        &mut self,
        node: u64,
        (revision, wait): (Revision, Wait),
        enforcement: &Enforcement,
        asked_us: u64,
    ) {
        let Enforcement {
            state,
            waited_out,
            waiting_for,
            ..
        } = enforcement;
        self.note(format_args!(
            "node {node} calls {revision} {state:?} {waited_out:?} {waiting_for:?} {}",
            enforcement.verifiers
        ));
        if *state == EnforcementState::Enforced {
            self.counts.enforced += 1;
            let at_us = self.true_us;
            self.enforced.entry(revision.0).or_insert(at_us);
        }
        if enforcement.reaches(Wait::Verifiers) {
            self.counts.enforced_in_verifiers += 1;
            let at_us = self.true_us;
            self.enforced_in_verifiers
                .entry(revision.0)
                .or_insert(at_us);
        }
        let is_committed = *state == EnforcementState::Committed;
        if let Some(at_most) = enforcement.at_most.filter(|_| is_committed) {
            self.check_promise((revision, false), at_most, asked_us);
        }
        let waits = wait == Wait::Verifiers && !enforcement.reaches(wait);
        if let Some(at_most) = enforcement.verifiers_at_most.filter(|_| waits) {
            self.check_promise((revision, true), at_most, asked_us);
        }
    }

    /// Checks that a leader waits for nodes at most W, for verifiers at most V·κ, and never longer
    /// than it said. A request that is sent after the announced time must find the change enforced,
    /// unless there is another leader by then.
    fn check_promise(
        &mut self,
        (revision, in_verifiers): (Revision, bool),
        at_most: Duration,
        asked_us: u64,
    ) {
        let at_most_us = at_most.as_micros() as u64;
        let bound_us = if in_verifiers {
            self.bounds.waits_for_verifiers
        } else {
            self.bounds.waits
        };
        if at_most_us > bound_us {
            self.violated(format!(
                "a leader says that it waits {at_most_us} us more for a change"
            ));
        }
        // An earlier leader may have given this answer, and does not know what the new leader waits
        // for.
        if asked_us <= self.previous_led_us + OBSERVE_US {
            return;
        }
        let present = self.leaders.last_key_value();
        let present = present.map(|(term, node)| (*term, *node));
        let by_us = self.true_us + at_most_us * 10 / 9 + LATE_US;
        match self.promises.get(&(revision.0, in_verifiers)) {
            Some((leader, by_us)) if *leader == present => {
                if asked_us > *by_us {
                    let late = asked_us - by_us;
                    self.violated(format!(
                        "{revision} is not enforced {late} us after the announced time (in \
                         verifiers: {in_verifiers})"
                    ));
                }
            }
            _ => {
                self.promises
                    .insert((revision.0, in_verifiers), (present, by_us));
            }
        }
    }
}
