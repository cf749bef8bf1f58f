//! Lets any node report the enforcement state of a change: the leader reads its ledger, and the
//! other nodes ask the leader.

use std::{sync::Arc, time::Duration};

use chancery_credential::{NodeNumber, Revision};
use chancery_wire::peer as pb;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::{Enforcement, EnforcementState, Enforcer, Wait};
use crate::{
    peers::{
        book::PeerBook,
        dialer::{Dialer, Lane},
    },
    status::leader_of,
};

/// The pause between attempts: about the time in which an election makes progress.
const PAUSE: Duration = Duration::from_millis(25);
/// How long before the caller's time is over the leader answers, so that the answer arrives in
/// time.
const ANSWER_MARGIN: Duration = Duration::from_millis(50);

pub(crate) struct EnforcementClient {
    pub(crate) own: NodeNumber,
    pub(crate) enforcement: Arc<Enforcer>,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
}

impl EnforcementClient {
    /// Waits until the revision is enforced as far as `wait` says, or until `within` has passed,
    /// even if the leader changes meanwhile. Returns how far the enforcement is known to have
    /// come. A leader that is lost or does not respond counts as no answer.
    pub(crate) async fn enforcement(
        &self,
        revision: Revision,
        wait: Wait,
        within: Duration,
    ) -> Enforcement {
        let clocks = &self.enforcement.clocks;
        let began = clocks.boot();
        let left = || within.saturating_sub(clocks.boot().since(began).unwrap_or_default());
        let mut last = None;
        loop {
            let answer = match leader_of(&self.enforcement.raft) {
                Some(leader) if leader == self.own => {
                    self.enforcement.wait(revision, wait, left()).await
                }
                Some(leader) => self.ask_leader(leader, revision, wait, left()).await,
                None => None,
            };
            match answer {
                Some(answer) if answer.reaches(wait) => return answer,
                // Keep the most advanced answer: enforcement never regresses, but a new leader may
                // not know how far it had got.
                Some(answer) => last = Some(answer.max_progress(last)),
                None => {}
            }
            if left().is_zero() {
                return last.unwrap_or_else(|| self.own_answer(revision));
            }
            tokio::time::sleep(PAUSE.min(left())).await;
        }
    }

    /// The fallback when no leader answers: committed if this node applied `revision`, else
    /// unknown.
    fn own_answer(&self, revision: Revision) -> Enforcement {
        Enforcement::only(if self.enforcement.published.revision() >= revision {
            EnforcementState::Committed
        } else {
            EnforcementState::Unknown
        })
    }

    async fn ask_leader(
        &self,
        leader: NodeNumber,
        revision: Revision,
        wait: Wait,
        within: Duration,
    ) -> Option<Enforcement> {
        let record = self.book.record_of(leader)?;
        let mut client = self
            .dialer
            .client(leader, &record, Lane::Enforcer)
            .inspect_err(|error| tracing::debug!(%leader, %error, "no connection to the leader"))
            .ok()?;
        let waits_ms = u64::try_from(within.saturating_sub(ANSWER_MARGIN).as_millis());
        let request = pb::AwaitEnforcedRequest {
            from: self.own.0,
            revision: revision.0,
            wait: wait.wire().into(),
            within_ms: waits_ms.unwrap_or(u64::MAX),
        };
        let asking =
            tokio::time::timeout(within.max(ANSWER_MARGIN), client.await_enforced(request));
        tokio::select! {
            answer = asking => {
                let response = answer.ok()?.ok()?.into_inner();
                response.enforcement.map(Enforcement::read)
            }
            // The old leader may be suspended or cut off: the next one answers sooner.
            () = self.until_another_leads(leader) => None,
        }
    }

    async fn until_another_leads(&self, leader: NodeNumber) {
        let mut metrics = self.enforcement.raft.server_metrics();
        while (metrics.borrow_watched().current_leader).is_none_or(|leads| leads == leader.0) {
            if metrics.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
