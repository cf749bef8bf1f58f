//! Hands the leadership to a voter that reaches learners which this leader cannot.
//!
//! A learner gets its read leases from the leader, but has no vote. So a pool that is cut off from
//! the leader alone would stay down, and no election would end that. The successor must reach
//! strictly more members, by the same test, so two voters never hand over to each other while the
//! network stays as it is.

use std::time::Duration;

use chancery_credential::NodeNumber;
use futures::future::join_all;

use super::{Members, stepping_down::Retries};
use crate::{raft::Metrics, status::metrics_of};

const CHECK_EVERY: Duration = Duration::from_secs(2);

impl Members {
    /// Runs until dropped.
    pub(super) async fn transfer_to_better_connected(&self) {
        // Every transfer lengthens the pause, even one that succeeds, in case the network flaps.
        let (mut retries, mut had_silent_learners) = (Retries::default(), false);
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let metrics = metrics_of(&self.raft);
            let silent = self.silent_learners(&metrics);
            // The first check only starts the wait, so that a restart or an election causes nothing.
            let persists = std::mem::replace(&mut had_silent_learners, !silent.is_empty());
            if !persists || silent.is_empty() || !retries.is_due(self.clocks.boot()) {
                continue;
            }
            // The silent ones are usually dead, which a test of only those shows cheaply.
            let candidates = self.candidates(&metrics);
            let candidates = self.reaching_more(candidates, &silent).await;
            let all = Vec::from_iter(metrics.membership_config.nodes().map(|(node, _)| *node));
            let Some(next) = self.reaching_more(candidates, &all).await.pop() else {
                continue;
            };
            let _turn = self.turn.lock().await;
            if self.silent_learners(&metrics_of(&self.raft)).is_empty() {
                continue;
            }
            retries.record_failure(self.clocks.boot());
            match self.hand_over(next).await {
                Ok(()) => tracing::warn!(
                    %next,
                    "this node cannot reach some learners that another voter can, so it has \
                     transferred the leadership (check their firewalls and peer addresses)"
                ),
                Err(why) => tracing::warn!(%why, "the leadership could not be transferred"),
            }
        }
    }

    /// The learners that should serve, and are not connected. Empty unless this node leads.
    fn silent_learners(&self, metrics: &Metrics) -> Vec<u64> {
        if metrics.current_leader != Some(self.own.0) || self.is_leader_changing() {
            return Vec::new();
        }
        let learners = metrics.membership_config.membership().non_write_voter_ids();
        let mut silent =
            Vec::from_iter(learners.filter(|it| !self.is_connected(NodeNumber(*it), metrics)));
        let state = self.published.state.read();
        silent.retain(|node| state.node(NodeNumber(*node)).is_some_and(|it| it.stands()));
        silent
    }

    /// The candidates that can lead and reach more of `members` than this node, the best last.
    async fn reaching_more(&self, candidates: Vec<NodeNumber>, members: &[u64]) -> Vec<NodeNumber> {
        if candidates.is_empty() {
            return candidates;
        }
        let probes = candidates
            .iter()
            .map(|it| self.connections.probe(*it, members));
        let (own, probed) = tokio::join!(self.connections.count_reached(members), join_all(probes));
        let mut better = Vec::from_iter(probed.into_iter().zip(candidates));
        better.retain(|(probe, _)| probe.reaches_majority && probe.reached > own);
        better.sort_by_key(|(probe, _)| probe.reached);
        better.into_iter().map(|(_, node)| node).collect()
    }
}
