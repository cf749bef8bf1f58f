//! Completes a change of voters that a previous leader left half done.
//!
//! A change of several voters takes two log entries. After the first, each decision needs a
//! majority of both the old and the new voters (joint consensus). The second leaves only the new
//! voters.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use openraft::ChangeMembers;

use super::{ChangeError, Members};
use crate::{
    raft::Metrics,
    status::{lag_of, last_heard_from, metrics_of},
};

/// How often a leader checks for a change to complete.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// How recently the leader must have heard from its successor.
const HEARD_WITHIN: Duration = Duration::from_secs(1);

impl Members {
    /// While this node leads, completes the changes that a previous leader began, until dropped.
    pub(crate) async fn complete_joint_changes(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let metrics = metrics_of(&self.raft);
            let leads = metrics.current_leader == Some(self.own.0) && metrics.replication.is_some();
            // The second step has to wait until the first is committed.
            if !leads || !is_joint(&metrics) || !self.is_decided() {
                continue;
            }
            // A change that is being made by this node completes itself.
            let Ok(_turn) = self.turn.try_lock() else {
                continue;
            };
            match self.complete_joint_change().await {
                Ok(()) => {
                    tracing::info!("completed a membership change that a previous leader started")
                }
                Err(error) => tracing::debug!(
                    %error,
                    "a membership change cannot be completed yet"
                ),
            }
        }
    }

    /// Completes a change that a previous leader began. A node that loses its vote by it stays as a
    /// learner: if the node was to be removed, that has to be requested again.
    pub(super) async fn complete_joint_change(&self) -> Result<(), ChangeError> {
        let metrics = metrics_of(&self.raft);
        if !is_joint(&metrics) {
            return Ok(());
        }
        if let Some(next) = self.must_hand_over(&metrics)? {
            self.start_transfer(next).await?;
            return Err(ChangeError::NotLeader(Some(next)));
        }
        let nothing_more = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.write(nothing_more, true).await
    }

    /// Returns the voter to transfer the leadership to if the joint change takes away this leader's
    /// vote, and `None` if the leader stays a voter.
    fn must_hand_over(&self, metrics: &Metrics) -> Result<Option<NodeNumber>, ChangeError> {
        let configs = metrics.membership_config.get_joint_config();
        let Some(remaining) = configs
            .last()
            .filter(|remaining| !remaining.contains(&self.own.0))
        else {
            return Ok(None);
        };
        let fit = |node: &NodeNumber| {
            last_heard_from(metrics, *node).is_some_and(|ago| ago <= HEARD_WITHIN)
                && lag_of(metrics, *node).is_some()
        };
        let heard = remaining.iter().copied().map(NodeNumber).filter(fit);
        let next = heard.min_by_key(|node| lag_of(metrics, *node));
        let no_successor = "none of the new set of voters answers, so no node could complete the \
                            membership change in progress: start one of those voters";
        next.map(Some)
            .ok_or_else(|| ChangeError::NotYet(no_successor.into()))
    }
}

fn is_joint(metrics: &Metrics) -> bool {
    metrics.membership_config.get_joint_config().len() > 1
}
