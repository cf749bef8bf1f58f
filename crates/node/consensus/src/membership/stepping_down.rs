//! When this node steps down as the leader: its wall clock is off, its entries are not being
//! applied, or it is shut down.
//!
//! Heartbeats and read leases are small and use separate connections. So a leader whose disk hangs,
//! or whose large packets are lost, would lead forever, while nothing could be revoked. So a leader
//! must also keep applying its entries.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;

use super::Members;
use crate::{
    raft::Metrics,
    skew::OwnClock,
    status::{lag_of, last_heard_from, metrics_of, voters_of},
};

/// How often a leader checks itself.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A leader steps down after this many consecutive checks find its clock skewed. The delay allows
/// for a quick correction.
const CLOCK_CHECKS: u32 = 4;
/// A leader counts as stalled after this many consecutive checks (4.5 s) find pending entries and
/// none applied. Syncs of 3.5 s are tolerated: if all disks are that slow, another leader would not
/// help.
const STALL_CHECKS: u32 = 18;
/// The shortest time for which a stalled leader sends no heartbeats, so that another can be
/// elected.
const SILENCE: Duration = Duration::from_secs(3);
/// If no other leader was elected while heartbeats were paused, this node keeps leading for this
/// multiple of the pause before it tries again.
const BETWEEN_SILENCES: u32 = 3;
/// How often a leader that steps down checks whether another node leads.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(50);
/// How long a node may be silent before that is logged.
const LOG_AFTER: Duration = Duration::from_secs(5);
/// How recently the leader must have heard from its successor.
const HEARD_WITHIN: Duration = Duration::from_secs(1);

/// Counts the checks in a row at which entries waited and none was applied.
#[derive(Default)]
struct StallCounter {
    /// The last entry that was applied.
    applied: u64,
    checks: u32,
}

impl StallCounter {
    fn check(&mut self, last_log: u64, applied: u64) -> u32 {
        self.checks = if applied != self.applied || last_log <= applied {
            0
        } else {
            self.checks.saturating_add(1)
        };
        self.applied = applied;
        self.checks
    }
}

impl Members {
    /// Monitors this node while it leads, and steps down if its wall clock is skewed or it stops
    /// applying entries. Runs until dropped.
    pub(crate) async fn step_down_when_unfit(self: Arc<Self>) {
        let (mut clock_checks, mut stall, mut silent_at) = (0, StallCounter::default(), None);
        let (mut logged_step, mut silent_nodes) = (None, BTreeSet::new());
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            self.log_clock_step(&mut logged_step);
            let metrics = metrics_of(&self.raft);
            if metrics.current_leader != Some(self.own.0) {
                (clock_checks, stall, silent_at) = (0, StallCounter::default(), None);
                self.leadership.set_stalled(false);
                silent_nodes.clear();
                continue;
            }
            self.log_silent_nodes(&metrics, &mut silent_nodes);
            clock_checks = if self.is_off(self.own) {
                clock_checks + 1
            } else {
                0
            };
            if clock_checks >= CLOCK_CHECKS {
                clock_checks = 0;
                self.step_down_on_clock_skew(&metrics).await;
            }
            let now = self.clocks.boot();
            let last_log = metrics.last_log_index.unwrap_or(0);
            let checks = stall.check(last_log, self.published.revision().0);
            let is_stalled = checks >= STALL_CHECKS;
            self.leadership.set_stalled(is_stalled);
            let was_silent = silent_at.and_then(|at| now.since(at));
            let has_others = voters_of(&self.raft).any(|voter| voter != self.own);
            let pause = self.silence() * BETWEEN_SILENCES;
            if is_stalled && has_others && was_silent.is_none_or(|ago| ago >= pause) {
                silent_at = Some(now);
                self.pause_heartbeats(&metrics).await;
            }
        }
    }

    /// Sends no heartbeats for a while, so that the other voters elect a leader. The leadership
    /// is not transferred: after a transfer that fails, a leader accepts no writes.
    async fn pause_heartbeats(&self, metrics: &Metrics) {
        let why = self.why_stalled(metrics);
        tracing::error!(
            "this node is the leader, but has applied no Raft log entry for several seconds: \
             {why}; it is stepping down, and no node issues credentials until there is a new \
             leader"
        );
        self.heartbeats.pause(true);
        let _ = tokio::time::timeout(self.silence(), self.until_entries_are_applied()).await;
        self.heartbeats.pause(false);
    }

    /// How long to pause heartbeats: long enough for another voter to be elected: each waits for
    /// the leader's lease, which lasts the longest election timeout, and then for an election
    /// timeout of its own. openraft adds two more once a voter has seen a longer log than its own.
    fn silence(&self) -> Duration {
        let settings = self.published.directory.settings();
        let election_ms = settings.map_or(0, |settings| settings.election_max_ms);
        SILENCE.max(Duration::from_millis(election_ms) * 4 + Duration::from_secs(1))
    }

    /// Waits until another node leads, or this one applies entries again.
    async fn until_entries_are_applied(&self) {
        let applied = self.published.revision();
        loop {
            let leader = metrics_of(&self.raft).current_leader;
            if leader.is_some_and(|leader| leader != self.own.0)
                || self.published.revision() != applied
            {
                return;
            }
            tokio::time::sleep(HAND_OVER_PAUSE).await;
        }
    }

    fn why_stalled(&self, metrics: &Metrics) -> String {
        let last_log = metrics.last_log_index.unwrap_or(0);
        if self.flushed.get().unwrap_or(0) < last_log {
            return "a write to the leader's disk is not completing".to_owned();
        }
        let not_accepting = |node: &NodeNumber| {
            *node != self.own
                && last_heard_from(metrics, *node).is_some_and(|ago| ago <= HEARD_WITHIN)
                && lag_of(metrics, *node).is_some_and(|lag| lag > 0)
        };
        let not_accepting: Vec<_> = voters_of(&self.raft)
            .filter(not_accepting)
            .map(|node| {
                let record = self.book.record_of(node);
                let address =
                    record.map_or_else(String::new, |it| format!(" ({})", it.peer_address));
                format!("node {node}{address}")
            })
            .collect();
        if not_accepting.is_empty() {
            return "too few voters accept the leader's Raft log entries".to_owned();
        }
        format!(
            "{} answers heartbeats but accepts no entries: its disk may be hanging, or the network \
             may be dropping large packets (check the link's MTU)",
            not_accepting.join(" and ")
        )
    }

    /// Logs once for each node that it does not answer, and once that it does again.
    fn log_silent_nodes(&self, metrics: &Metrics, silent_nodes: &mut BTreeSet<u64>) {
        for (number, record) in metrics.membership_config.nodes() {
            let node = NodeNumber(*number);
            let Some(ago) = last_heard_from(metrics, node).filter(|_| node != self.own) else {
                continue;
            };
            let (name, address) = (&record.name, &record.peer_address);
            if ago >= LOG_AFTER && silent_nodes.insert(*number) {
                tracing::warn!(%node, %name, %address, "a node is not responding to the leader");
            } else if ago <= HEARD_WITHIN && silent_nodes.remove(number) {
                tracing::info!(%node, %name, "the node is responding again");
            }
        }
    }

    /// Exports the size of a wall clock jump as a metric, and warns once about the jump. Jumps that
    /// correct the clock are ignored.
    fn log_clock_step(&self, logged: &mut Option<i64>) {
        if self.clocks.step_ms().is_some() {
            let calendar_ms = self.published.state.read().calendar_ms();
            self.clocks.compare(calendar_ms);
        }
        let step_s = self.clocks.step_ms().map(|step_ms| step_ms / 1_000);
        #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
        metrics::gauge!("chancery_clock_step_seconds").set(step_s.unwrap_or(0) as f64);
        if let Some(step_s) = step_s.filter(|_| logged.is_none()) {
            tracing::warn!(
                "the wall clock of this machine jumped by {step_s} s; this node ignores the jump \
                 until the clock has been stable for a minute"
            );
        }
        *logged = step_s;
    }

    /// Hands the leadership to another voter before this node stops, if this node leads and one
    /// can take it. Waits until that one leads.
    pub(crate) async fn hand_over_before_stopping(&self, within: Duration) {
        let handing_over = async {
            loop {
                let metrics = metrics_of(&self.raft);
                if metrics
                    .current_leader
                    .is_some_and(|leader| leader != self.own.0)
                {
                    return;
                }
                if metrics.current_leader.is_some() {
                    let Some(next) = self.successor(&metrics) else {
                        return;
                    };
                    if let Err(error) = self.start_transfer(next).await {
                        tracing::warn!(%error, "the leadership could not be transferred");
                        return;
                    }
                }
                tokio::time::sleep(HAND_OVER_PAUSE).await;
            }
        };
        // If this takes too long, the others have to elect a leader.
        let _ = tokio::time::timeout(within, handing_over).await;
    }

    async fn step_down_on_clock_skew(&self, metrics: &Metrics) {
        let Some(next) = self.successor(metrics) else {
            tracing::error!(
                "this node's clock differs from the clocks of most voters, and none of those \
                 voters can take over as leader: correct this node's clock"
            );
            return;
        };
        tracing::error!(
            %next,
            "this node's clock differs from the clocks of most voters, so it is transferring the \
             leadership: correct this node's clock"
        );
        if let Err(error) = self.start_transfer(next).await {
            tracing::warn!(%error, "the leadership could not be transferred");
        }
    }

    /// Picks the next leader: the other voter with the least lag that responds and has a correct
    /// clock.
    fn successor(&self, metrics: &Metrics) -> Option<NodeNumber> {
        let fit = |node: &NodeNumber| {
            *node != self.own
                && last_heard_from(metrics, *node).is_some_and(|ago| ago <= HEARD_WITHIN)
                && lag_of(metrics, *node).is_some()
                && !self.is_off(*node)
        };
        let voters = metrics.membership_config.voter_ids().map(NodeNumber);
        voters.filter(fit).min_by_key(|node| lag_of(metrics, *node))
    }

    /// Whether the clock of `node` differs from those of most voters.
    pub(super) fn is_off(&self, node: NodeNumber) -> bool {
        let own = OwnClock {
            node: self.own,
            wall_ms: self.clocks.wall_ms(),
            boot: self.clocks.boot(),
        };
        self.skew.is_off(node, own, voters_of(&self.raft))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stall_count_resets_when_an_entry_is_applied() {
        let mut waiting = StallCounter::default();
        let mut check = |last_log, applied| waiting.check(last_log, applied);
        assert_eq!(check(10, 10), 0);
        assert_eq!(check(10, 10), 0, "nothing waits");
        assert_eq!(check(11, 10), 1);
        assert_eq!(check(90, 10), 2);
        assert_eq!(check(90, 11), 0, "slowly, but it goes on");
        assert_eq!(check(90, 90), 0);
    }
}
