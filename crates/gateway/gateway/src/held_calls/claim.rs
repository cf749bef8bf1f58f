//! The right to send a call that was approved once. Raft gives it to one attempt.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use chancery_client::{Client, Error, reasons, v1};
use chancery_connection::Refusal;
use http::StatusCode;
use tokio::{runtime::Handle, task::JoinHandle};
use tokio_util::task::TaskTracker;

use super::{HeldCalls, refusal, unavailable};
use crate::refusals::APPROVAL_UNAVAILABLE;

/// Set just before the first byte of a request is written.
#[derive(Clone, Default)]
pub(crate) struct Dispatched(Arc<AtomicBool>);

impl Dispatched {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

/// A claim, which is returned when it is dropped unless the request was dispatched. So it must outlive
/// the future that sends the request.
pub(crate) struct Claim {
    client: Client,
    tasks: TaskTracker,
    /// `None` if there is nothing to return.
    request: Option<v1::ClaimHeldCallRequest>,
    dispatched: Dispatched,
}

impl HeldCalls {
    /// Claims an approved call for one attempt.
    pub(crate) async fn claim(
        &self,
        number: u64,
        dispatched: &Dispatched,
        tasks: &TaskTracker,
    ) -> Result<Claim, Refusal> {
        let holder =
            getrandom::u64().map_err(|why| APPROVAL_UNAVAILABLE.because(why.to_string()))?;
        let request = v1::ClaimHeldCallRequest {
            number,
            holder: holder.max(1),
            release: false,
            api_status: None,
        };
        let mut claim = Claim {
            client: self.client.clone(),
            tasks: tasks.clone(),
            request: Some(request),
            dispatched: dispatched.clone(),
        };
        // In a task, so that a client that hangs up cannot make the release overtake the claim.
        let claiming = tasks.spawn(async move { (claim.client.send(request).await, claim) });
        let outcome;
        (outcome, claim) = claiming
            .await
            .map_err(|why| APPROVAL_UNAVAILABLE.because(why.to_string()))?;
        match outcome {
            Ok(_) => Ok(claim),
            Err(Error::Refused(why))
                if why.reason == reasons::HELD_CALL_CHANGED
                    || why.code == tonic::Code::NotFound =>
            {
                claim.request = None;
                Err(self.lost(number).await)
            }
            Err(error) => {
                claim.release().await;
                Err(unavailable(&error))
            }
        }
    }

    async fn find(&self, number: u64) -> Result<Option<v1::HeldCall>, Error> {
        let poll = v1::PollHeldCallsRequest {
            numbers: vec![number],
            min_revision: String::new(),
        };
        Ok(self.client.send(poll).await?.calls.pop())
    }

    /// Checks whether a call that was already sent, with the approval of held call `number`, may be
    /// sent again. Fails if the first attempt may have taken effect, so that the call does not run
    /// twice.
    ///
    /// Succeeds if the API definitely refused the first attempt, or if the cluster has no record of
    /// the held call any more.
    pub(crate) async fn check_repeatable(&self, number: u64) -> Result<(), Refusal> {
        let found = self.find(number).await.map_err(|it| unavailable(&it))?;
        let may_have_run = |it: &v1::HeldCall| {
            it.state() == v1::HeldCallState::Claimed
                && !matches!(it.api_status, Some(400..=407 | 409..=499))
        };
        (found.filter(may_have_run)).map_or(Ok(()), |it| Err(refusal(&it)))
    }

    /// Why a claim was refused.
    async fn lost(&self, number: u64) -> Refusal {
        let found = self.find(number).await.ok().flatten();
        // If the node is behind, assume that the call was sent.
        let is_final = |it: &v1::HeldCall| {
            !matches!(
                it.state(),
                v1::HeldCallState::Pending | v1::HeldCallState::Approved
            )
        };
        refusal(&found.filter(is_final).unwrap_or_else(|| v1::HeldCall {
            number,
            state: v1::HeldCallState::Claimed.into(),
            ..v1::HeldCall::default()
        }))
    }
}

impl Claim {
    /// Starts a background task that stores the API's response status with the held call in the
    /// cluster, and returns the task's handle. If the status shows that the API refused the call,
    /// the call can be approved again.
    pub(crate) fn report(&self, status: StatusCode) -> Option<JoinHandle<()>> {
        let request = v1::ClaimHeldCallRequest {
            api_status: Some(status.as_u16().into()),
            ..self.request?
        };
        let call = self.client.send(request);
        Some(self.tasks.spawn(async move {
            if let Err(error) = call.await {
                tracing::warn!(%error, number = request.number, "cannot store the answer to an approved call");
            }
        }))
    }

    /// Like dropping it, but waits, so that an immediate retry finds the approval unused.
    pub(crate) async fn release(mut self) {
        if let Some(releasing) = self.start_release() {
            // The task logs its own failure.
            let _ = releasing.await;
        }
    }

    fn start_release(&mut self) -> Option<JoinHandle<()>> {
        let request = self.request.take().filter(|_| !self.dispatched.is_set())?;
        let call = self.client.send(v1::ClaimHeldCallRequest {
            release: true,
            ..request
        });
        let release = async move {
            if let Err(error) = call.await {
                tracing::warn!(%error, number = request.number, "cannot return an unused approval");
            }
        };
        Some(self.tasks.spawn_on(release, &Handle::try_current().ok()?))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.start_release();
    }
}
