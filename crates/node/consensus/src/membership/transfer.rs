//! Transfers the Raft leadership to another voter. Once started, a transfer cannot be cancelled,
//! and the leader serves nothing until the next election. So the successor is checked first, and
//! the leader resigns if the transfer does not finish in time.

use std::time::Duration;

use chancery_credential::NodeNumber;
use openraft::{async_runtime::watch::WatchReceiver as _, metrics::WaitError, raft::VoteRequest};

use super::{ChangeError, Members};
use crate::{
    raft::{Metrics, Raft, Vote},
    status::metrics_of,
};

/// How long the successor may take to store the committed entries: longer than a slow sync, and
/// shorter than a client waits for one attempt.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(1_500);
/// How long it may take until this node has voted in the successor's election.
const VOTE_LIMIT: Duration = Duration::from_secs(5);
/// How long it may take until this node knows the next leader.
const ELECTION_LIMIT: Duration = Duration::from_secs(7);

impl Members {
    /// Transfers the leadership to `node`, and waits until that node, or another, leads.
    pub(super) async fn hand_over(&self, node: NodeNumber) -> Result<(), ChangeError> {
        let committed = metrics_of(&self.raft).local_committed;
        let has_caught_up = |metrics: &Metrics| {
            metrics
                .replication
                .as_ref()
                .is_none_or(|matched| matched.get(&node.0).copied().flatten() >= committed)
        };
        let wait = self.raft.wait(Some(CATCH_UP_LIMIT));
        if wait
            .metrics(has_caught_up, "the successor's log")
            .await
            .is_err()
        {
            return Err(ChangeError::Refused(format!(
                "node {node} stores Raft log entries too slowly, so node {} remains the leader: \
                 check the disk and the network of node {node}, or choose another voter",
                self.own
            )));
        }
        tracing::info!(to = %node, "transferring the leadership");
        let vote = metrics_of(&self.raft).vote;
        self.start_transfer(node).await?;
        // Wait until a leader has been elected. That may be this node again, if the successor is
        // too slow. In that case the leader is the same, but the Raft vote has changed.
        let is_elected = |metrics: &Metrics| {
            (metrics.current_leader).is_some_and(|it| it != self.own.0 || metrics.vote != vote)
        };
        let wait = self.raft.wait(Some(ELECTION_LIMIT));
        match wait.metrics(is_elected, "the next leader").await {
            Ok(metrics) if metrics.current_leader != Some(self.own.0) => Ok(()),
            _ => Err(ChangeError::Unknown(format!(
                "node {node} did not become the leader in time"
            ))),
        }
    }

    /// Whether this leader is handing over, or has not yet applied an entry of its own term. Voters
    /// may then be silent only because they are syncing their votes.
    pub(super) fn is_leader_changing(&self) -> bool {
        let Metrics {
            vote, last_applied, ..
        } = metrics_of(&self.raft);
        *self.transferred.lock() == Some(vote)
            || last_applied.is_none_or(|id| id.leader_id != vote.leader_id)
    }

    /// Tells `node` to start an election, if this node is the leader.
    pub(crate) async fn start_transfer(&self, node: NodeNumber) -> Result<(), ChangeError> {
        let vote = metrics_of(&self.raft).vote;
        if vote.committed && vote.leader_id.node_id == self.own.0 {
            if self.transferred.lock().replace(vote) != Some(vote) {
                tokio::spawn(resign_if_stuck(self.raft.clone(), vote, node));
            }
            let sent = self.raft.trigger().transfer_leader(node.0).await;
            sent.map_err(|error| ChangeError::Unknown(error.to_string()))?;
        }
        Ok(())
    }
}

/// Makes this node a follower if its leadership transfer has not started an election in time. It
/// can then be re-elected, which matters if no other voter can win. openraft's own fallback
/// election may never start, because voters with slow disks withhold the pre-votes that it needs.
///
/// To resign, the node sends itself a vote request for the next term in the successor's name. This
/// cannot give the successor an undeserved vote: the response is discarded, and the successor's
/// real request is checked as usual.
async fn resign_if_stuck(raft: Raft, vote: Vote, successor: NodeNumber) {
    let wait = raft.wait(Some(VOTE_LIMIT));
    let ended = wait.metrics(|metrics| metrics.vote != vote, "the end of the term");
    if !matches!(ended.await, Err(WaitError::Timeout(..))) {
        return;
    }
    tracing::warn!(to = %successor, "the leadership transfer timed out; starting an election");
    let last_log_id = raft.data_metrics().borrow_watched().last_log;
    let next = Vote::new(vote.leader_id.term.saturating_add(1), successor.0);
    // This fails only if Raft has stopped.
    let _ = raft.vote(VoteRequest::new(next, last_log_id)).await;
}
