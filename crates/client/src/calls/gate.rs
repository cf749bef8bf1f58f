//! Keeps a verifier's view from getting ahead of a policy that arrives on another stream.

use std::time::Duration;

use chancery_credential::{ClusterId, ConsistencyToken, Revision};
use tokio::sync::watch;

/// Tracks the applied revision of one policy, such as the throttles. The verifier applies no feed
/// message until the policy is as new as that message requires. A verifier that lacks a policy
/// change therefore goes stale instead of acknowledging it.
#[derive(Debug, Default)]
pub struct PolicyGate(watch::Sender<Progress>);

#[derive(Debug, Default)]
struct Progress {
    is_enforced: bool,
    applied: Option<ConsistencyToken>,
    required: Option<ConsistencyToken>,
}

impl Progress {
    fn has(&self, state: ConsistencyToken) -> bool {
        (self.applied).is_some_and(|applied| {
            applied.lineage == state.lineage && applied.revision >= state.revision
        })
    }

    fn is_behind(&self) -> bool {
        self.is_enforced && self.required.is_some_and(|state| !self.has(state))
    }
}

impl PolicyGate {
    /// Sets whether the verifier delays feed messages until this policy catches up. Off by default.
    pub fn set_enforced(&self, is_enforced: bool) {
        self.0
            .send_modify(|progress| progress.is_enforced = is_enforced);
    }

    /// Records the state whose policy is now in effect.
    pub fn set_applied(&self, state: Option<ConsistencyToken>) {
        self.0.send_modify(|progress| progress.applied = state);
    }

    /// Returns once the applied policy has lagged the required revision for `after`, which suggests
    /// that the policy's stream has stalled.
    pub async fn overdue(&self, after: Duration) {
        loop {
            self.until(Progress::is_behind).await;
            let caught_up = self.until(|progress| !progress.is_behind());
            if tokio::time::timeout(after, caught_up).await.is_err() {
                return;
            }
        }
    }

    /// Whether the applied policy is from a later revision than `state`.
    pub(super) fn is_past(&self, state: ConsistencyToken) -> bool {
        let progress = self.0.borrow();
        progress.has(state) && progress.applied != Some(state)
    }

    /// Waits until the applied policy has reached `revision`. Returns at once if not enforced.
    pub(crate) async fn require(&self, cluster_id: ClusterId, revision: Revision) {
        let state = ConsistencyToken {
            lineage: cluster_id,
            revision,
        };
        self.0
            .send_if_modified(|progress| progress.required.replace(state) != Some(state));
        if self.0.borrow().is_behind() {
            self.until(|progress| !progress.is_behind()).await;
        }
    }

    /// The revision of the policy in effect, or 0 if it is from another cluster.
    pub(crate) fn applied(&self, cluster_id: ClusterId) -> Revision {
        let applied = self
            .0
            .borrow()
            .applied
            .filter(|applied| applied.lineage == cluster_id);
        applied.map_or(Revision(0), |applied| applied.revision)
    }

    pub(crate) fn changes(&self) -> watch::Receiver<impl Sized + use<>> {
        self.0.subscribe()
    }

    async fn until(&self, condition: impl FnMut(&Progress) -> bool) {
        // The sender is a part of `self`, so the channel stays open.
        let _ = self.0.subscribe().wait_for(condition).await;
    }
}
