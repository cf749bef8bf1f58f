//! Makes this node give up the leadership when it is [unfit](super::fitness), or shuts down.
//!
//! An unfit leader hands over to another voter. A leader whose replication has stalled cannot,
//! because the successor would lack entries. It pauses its heartbeats instead, so that the others
//! hold an election.
//!
//! Heartbeats and read leases are small and use separate connections. So a leader whose disk hangs,
//! or whose large packets are lost, would otherwise lead forever, while nothing could be revoked.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_revocation::BootTime;

use super::{
    ChangeError, Members,
    fitness::{HEARD_WITHIN, Unfit},
};
use crate::{
    raft::Metrics,
    status::{lag_of, last_heard_from, metrics_of, voters_of},
};

/// How often a leader checks itself.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A leader hands over after this many consecutive checks find it unfit. The delay gives a brief
/// fault time to clear, and gives a process that was paused time to hear from its peers.
const UNFIT_CHECKS: u32 = 4;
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
/// The pause before the first retry of a failed leadership transfer. It doubles with each further
/// failure, because every attempt interrupts writes.
const FIRST_RETRY_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_RETRY_PAUSE: Duration = Duration::from_secs(300);

/// Exponential backoff for failed leadership transfers. It is kept across Raft terms, because a
/// failed transfer can end with this node's re-election.
#[derive(Default)]
pub(super) struct Retries {
    pause: Duration,
    not_before: Option<BootTime>,
}

impl Retries {
    pub(super) fn is_due(&self, now: BootTime) -> bool {
        self.not_before <= Some(now)
    }

    pub(super) fn record_failure(&mut self, now: BootTime) {
        // Reset the backoff if the previous failure was long ago, because this failure then has a
        // different cause.
        let idle = self.not_before.and_then(|at| now.since(at));
        self.pause = match idle {
            Some(idle) if idle < LONGEST_RETRY_PAUSE => (self.pause * 2).min(LONGEST_RETRY_PAUSE),
            _ => FIRST_RETRY_PAUSE,
        };
        self.not_before = Some(now.plus(self.pause));
    }
}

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
    /// Monitors this node while it leads, and steps down if it is unfit. Runs until dropped.
    pub(crate) async fn step_down_when_unfit(self: Arc<Self>) {
        // Separate loops, so that a slow transfer does not delay the detection of a stall.
        tokio::join!(
            self.pause_when_stalled(),
            self.transfer_when_unfit(),
            self.transfer_to_better_connected()
        );
    }

    async fn transfer_when_unfit(&self) {
        let (mut checks, mut retries, mut stays) = (0_u32, Retries::default(), None);
        Unfit::export(stays);
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let metrics = metrics_of(&self.raft);
            if metrics.current_leader.is_some_and(|it| it != self.own.0) {
                retries = Retries::default();
            }
            let leads = metrics.current_leader == Some(self.own.0) && !self.is_leader_changing();
            let unfit = leads.then(|| self.own_unfitness(&metrics)).flatten();
            checks = unfit.map_or(0, |_| checks.saturating_add(1));
            let mut unfit = unfit.filter(|_| checks >= UNFIT_CHECKS);
            if let Some(cause) = unfit.filter(|it| *it != Unfit::Stalled)
                && retries.is_due(self.clocks.boot())
            {
                match self.transfer_to_successor(cause, &metrics).await {
                    Ok(()) => unfit = None,
                    Err(ChangeError::Unknown(why)) => {
                        tracing::warn!(%why, "the leadership could not be transferred");
                        retries.record_failure(self.clocks.boot());
                    }
                    Err(why) if stays != unfit => {
                        tracing::error!("{}, but it stays the leader: {why}", cause.description());
                    }
                    Err(_) => {}
                }
            }
            if std::mem::replace(&mut stays, unfit) != unfit {
                Unfit::export(stays);
            }
        }
    }

    async fn transfer_to_successor(
        &self,
        cause: Unfit,
        metrics: &Metrics,
    ) -> Result<(), ChangeError> {
        let Some(next) = self.successor(metrics).await else {
            let why = "no other voter is both fit to lead and connected with a majority";
            return Err(ChangeError::Refused(why.to_owned()));
        };
        // An operator's request may have moved the leadership in the meantime, so check again under
        // the lock.
        let _turn = self.turn.lock().await;
        let metrics = metrics_of(&self.raft);
        let leads = metrics.current_leader == Some(self.own.0);
        if !leads || self.own_unfitness(&metrics) != Some(cause) {
            return Ok(());
        }
        self.hand_over(next).await?;
        tracing::warn!(%next, "{}, so it has transferred the leadership", cause.description());
        Ok(())
    }

    async fn pause_when_stalled(&self) {
        let (mut stall, mut silent_at) = (StallCounter::default(), None);
        let (mut logged_step, mut silent_nodes) = (None, BTreeSet::new());
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            self.log_clock_step(&mut logged_step);
            let metrics = metrics_of(&self.raft);
            if metrics.current_leader != Some(self.own.0) {
                (stall, silent_at) = (StallCounter::default(), None);
                self.leadership.set_stalled(false);
                silent_nodes.clear();
                continue;
            }
            self.log_silent_nodes(&metrics, &mut silent_nodes);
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
                    let Some(next) = self.candidates(&metrics).first().copied() else {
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

    #[test]
    fn the_pause_after_failed_transfers_doubles_up_to_a_limit_and_resets_after_a_quiet_time() {
        let (mut retries, mut now) = (Retries::default(), BootTime(1));
        assert!(retries.is_due(now));
        for seconds in [2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            retries.record_failure(now);
            now = now.plus(Duration::from_secs(seconds - 1));
            assert!(!retries.is_due(now));
            now = now.plus(Duration::from_secs(1));
            assert!(retries.is_due(now));
        }
        retries.record_failure(now.plus(LONGEST_RETRY_PAUSE));
        assert_eq!(retries.pause, FIRST_RETRY_PAUSE);
    }
}
