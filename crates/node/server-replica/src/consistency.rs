//! Consistent reads: a read is never older than a state that the client has already seen, and is
//! served only under a read lease.

use std::{cell::RefCell, time::Duration};

use chancery_authority::State;
use chancery_credential::{ConsistencyToken, Revision};
use chancery_machine::SystemClock;
use chancery_revocation::{Clock, Current, Stale};
use chancery_server_listener::caller::refuse;
use chancery_wire::reasons::ReasonCode;
use tonic::{Code, Status};

use crate::{Replica, parse};

/// How long a call waits for a read lease.
const LEASE_WAIT: Duration = Duration::from_millis(1500);

thread_local! {
    /// The consistency token that this thread last encoded. Most responses repeat it.
    static LAST_TOKEN: RefCell<Option<(ConsistencyToken, String)>> = const { RefCell::new(None) };
}

impl Replica {
    /// The consistency token of `revision` under the current cluster ID.
    pub fn token_for(&self, revision: Revision) -> String {
        let token = ConsistencyToken {
            lineage: self.consensus.view().cluster_id(),
            revision,
        };
        LAST_TOKEN.with_borrow_mut(|last| {
            last.take_if(|(last, _)| *last != token);
            let (_, text) = last.get_or_insert_with(|| (token, token.to_string()));
            text.clone()
        })
    }

    /// Waits until this node's state includes the state that `min_revision` names, for at most one
    /// read lease that began after the call arrived: a revision that is unknown even then was never
    /// committed, or not in this cluster.
    pub async fn wait_for_min_revision(&self, min_revision: &str) -> Result<(), Status> {
        self.wait_for_token("min_revision", min_revision).await
    }

    /// Whether this node's state already includes the one that `min_revision` names. Once true, it
    /// stays true: states only advance.
    pub fn has_applied(&self, min_revision: &str) -> bool {
        let view = self.consensus.view();
        let is_applied = |state: ConsistencyToken| {
            state.lineage == view.cluster_id() && state.revision <= view.revision()
        };
        min_revision.is_empty() || min_revision.parse().is_ok_and(is_applied)
    }

    /// Like [`Self::wait_for_min_revision`], but errors name the request field `name`.
    pub async fn wait_for_token(&self, name: &str, min_revision: &str) -> Result<(), Status> {
        if min_revision.is_empty() {
            return Ok(());
        }
        let token: ConsistencyToken = parse::field(name, min_revision)?;
        if token.lineage != self.consensus.view().cluster_id() {
            return Err(refuse(
                Code::FailedPrecondition,
                ReasonCode::OTHER_LINEAGE,
                format!(
                    "`{name}` has a different cluster ID: the cluster was restored, or \
                     the consistency token is from another cluster"
                ),
                format!(
                    "discard the data that you cached under the other cluster ID, and send the \
                     request without `{name}`"
                ),
            ));
        }
        self.wait_for_revision(name, token.revision).await
    }

    /// Waits until this node has applied `revision`, which came from the field `name` and belongs
    /// to the current cluster ID.
    pub(crate) async fn wait_for_revision(
        &self,
        name: &str,
        revision: Revision,
    ) -> Result<(), Status> {
        self.catch_up_to(revision).await?;
        if revision <= self.consensus.view().revision() {
            return Ok(());
        }
        Err(refuse(
            Code::FailedPrecondition,
            ReasonCode::REVISION_UNKNOWN,
            format!("`{name}` names a revision that this cluster never committed"),
            "use a consistency token that this cluster returned",
        ))
    }

    /// Waits until this node's state includes `revision`, or until a read lease that began after
    /// this call shows that the state is complete. It waits for the next lease that the node
    /// obtains anyway, so callers cost the leader nothing, however many they are.
    pub async fn catch_up_to(&self, revision: Revision) -> Result<(), Status> {
        if revision <= self.consensus.view().revision() {
            return Ok(());
        }
        // Boxed, because few calls wait and the timers would otherwise enlarge every call's future.
        Box::pin(async {
            tokio::select! {
                true = self.consensus.wait_revision(revision, LEASE_WAIT) => Ok(()),
                proved = self.next_read_lease() => proved,
                else => Err(stale()),
            }
        })
        .await
    }

    /// Waits for the node's next read lease that begins after this call.
    pub async fn next_read_lease(&self) -> Result<(), Status> {
        let proof = self.consensus.next_read_lease(LEASE_WAIT);
        proof.await.map_err(|_| stale())
    }

    /// Requests a read lease now, and waits for it.
    pub async fn prove(&self) -> Result<(), Status> {
        self.consensus
            .renew_lease_now(LEASE_WAIT)
            .await
            .map_err(|_| stale())
    }

    /// Reads the node's state, and returns how current it is. The clock is read last, so the age is
    /// never understated.
    pub fn read<T>(&self, read: impl FnOnce() -> T) -> Result<(T, Current), Status> {
        let view = self.consensus.view();
        view.answer(&SystemClock, |_| Ok::<_, Stale>(read()))
            .map_err(|_| stale())
    }

    /// Reads the replicated state, which can be ahead of the revision that readers see, and waits
    /// until they see it. Returns a revision that covers all that was read. No entry is applied
    /// while `read` runs.
    pub async fn read_state<T>(
        &self,
        read: impl FnOnce(&State) -> T,
    ) -> Result<(T, Revision), Status> {
        let consensus = &self.consensus;
        let read = || consensus.read_state(|state| (read(state), state.revision()));
        let ((found, revision), current) = self.read(read)?;
        self.catch_up_to(revision).await?;
        Ok((found, revision.max(current.revision)))
    }

    /// Like [`Self::read_state`], but first waits until this node has applied the revision in the
    /// consistency token `min_revision`.
    pub async fn read_after<T>(
        &self,
        min_revision: &str,
        read: impl FnOnce(&State) -> T,
    ) -> Result<(T, Revision), Status> {
        self.wait_for_min_revision(min_revision).await?;
        self.read_state(read).await
    }

    /// Runs `find`. If it returns `None`, waits for the next read lease and runs it again, so that
    /// "not found" never comes from stale state.
    ///
    /// # Errors
    /// `STALE` without such a lease: another node may have the answer.
    pub async fn find<T>(&self, find: impl Fn() -> Option<T>) -> Result<Option<T>, Status> {
        if let Some(found) = find() {
            return Ok(Some(found));
        }
        self.next_read_lease().await?;
        Ok(find())
    }

    /// Like [`Self::find`], but reads the replicated state with [`Self::read_state`] and also
    /// returns its revision.
    pub async fn find_in_state<T>(
        &self,
        find: impl Fn(&State) -> Option<T>,
    ) -> Result<(Option<T>, Revision), Status> {
        let found = self.read_state(&find).await?;
        if found.0.is_some() {
            return Ok(found);
        }
        self.next_read_lease().await?;
        self.read_state(&find).await
    }

    /// How old this node's state can be at most, in milliseconds; `None` before the first lease of
    /// this process.
    pub fn age_ms(&self) -> Option<u64> {
        let proved = self.consensus.view().freshness()?;
        let age = SystemClock.now().boot.since(proved.as_of)?;
        u64::try_from(age.as_millis()).ok()
    }
}

/// The refusal of a node that cannot prove that its state is recent.
pub fn stale() -> Status {
    refuse(
        Code::Unavailable,
        ReasonCode::STALE,
        "this node has no read lease, so its state may be out of date",
        "try another node; this node serves requests again once it can reach the leader",
    )
}
