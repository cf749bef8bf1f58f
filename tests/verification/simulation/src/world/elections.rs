//! Checks that a healthy majority elects a leader, also on slow disks.

use std::collections::BTreeMap;

use chancery_consensus::Status;
use chancery_credential::{NodeNumber, Revision};

use super::World;

/// The longest that a healthy majority may lack a working leader before the run fails, in
/// microseconds. It allows time for dead connections to time out before an election.
const LIMIT_US: u64 = 20_000_000;
/// The additional time on slow disks, in syncs. An uncontested election takes five.
const LIMIT_SYNCS: u64 = 20;

#[derive(Default)]
pub(super) struct Elections {
    /// The end of each leader's log when it was first seen to lead in a term.
    first_entries: BTreeMap<(u64, NodeNumber), Revision>,
    /// When a working leader was last seen.
    led_us: u64,
    /// When the last fault ended, once all are healed.
    pub(super) healed_us: Option<u64>,
}

impl World {
    /// Records the current time if this leader works: a quorum responds to it, and it has applied
    /// an entry of its own term.
    pub(super) fn observe_leader(&mut self, status: &Status) {
        let first = self
            .elections
            .first_entries
            .entry((status.term, status.node));
        let first = *first.or_insert(status.last_log);
        let is_alone = status.members.iter().filter(|it| it.voter).count() == 1;
        let is_answered =
            (status.quorum_confirmed).is_some_and(|ago| ago.as_secs() < self.plan.pace);
        if status.applied >= first && (is_alone || is_answered) {
            self.elections.led_us = self.now_us;
        }
    }

    /// Reports a violation if there has been no working leader for too long, although a majority
    /// has been running and connected since `healthy_us`.
    pub(super) fn check_leader_elected(&self, healthy_us: u64) {
        let healthy_us = healthy_us.min(self.elections.healed_us.unwrap_or(u64::MAX));
        let waited_us = self
            .now_us
            .saturating_sub(healthy_us.max(self.elections.led_us));
        {
            let counts = &mut self.oracle.lock().counts;
            counts.leaderless_ms = counts.leaderless_ms.max(waited_us / 1_000);
        }
        if waited_us > LIMIT_US * self.plan.pace + LIMIT_SYNCS * self.plan.slow_sync_us.unwrap_or(0)
        {
            self.violated(&format!(
                "a healthy majority has elected no leader for {waited_us} us"
            ));
        }
    }
}
