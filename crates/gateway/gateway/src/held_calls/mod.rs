//! Asks the cluster whether a person has approved a call, and waits for the answer.
//!
//! ```text
//! Hold ── pending ──► wait, with one Poll for all calls ── approved once ──► Claim ──► send
//! ```

mod claim;
mod description;
mod headers;
mod preview;
mod twins;

use std::{collections::BTreeMap, time::Duration};

use chancery_client::{
    Client, Error, reasons,
    v1::{self, HeldCallState},
};
use chancery_connection::Refusal;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{Instant, sleep, timeout_at},
};

use self::twins::Twins;
pub(crate) use self::{
    claim::{Claim, Dispatched},
    description::{Content, Description, shown},
};
use crate::refusals::{
    ALREADY_SENT, APPROVAL_UNAVAILABLE, APPROVAL_VOIDED, DECLINED, HELD_CALLS_FULL, NEEDS_APPROVAL,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The most requests that calls wait for, which is a node's limit for one poll. Further calls are
/// refused at once, with their request's number.
const MAX_AWAITED: usize = 512;
/// The most retries that wait for one request.
const MAX_WAITERS: usize = 4;
/// Keeps agents from using up the gateway's quota of calls to a node.
const MAX_CONCURRENT_HOLDS: usize = 16;

pub(crate) struct HeldCalls {
    client: Client,
    holds: Semaphore,
    awaited: Mutex<BTreeMap<u64, Awaited>>,
    added: Notify,
    pub(crate) twins: Twins,
}

/// A pending request that calls wait for.
struct Awaited {
    /// A consistency token at which the request exists.
    held_at: String,
    latest: watch::Sender<v1::HeldCall>,
}

impl HeldCalls {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            holds: Semaphore::new(MAX_CONCURRENT_HOLDS),
            awaited: Mutex::default(),
            added: Notify::new(),
            twins: Twins::default(),
        }
    }

    /// Finds or makes the call's request.
    pub(crate) async fn hold(
        &self,
        request: &v1::HoldCallRequest,
    ) -> Result<(v1::HeldCall, String), Refusal> {
        let _turn = self.holds.acquire().await;
        let response = self.client.send(request.clone()).await;
        let response = response.map_err(not_held)?;
        Ok((
            response.call.unwrap_or_default(),
            response.consistency_token,
        ))
    }

    /// Returns a pending request once its state has changed, or else at the deadline.
    pub(crate) async fn wait(
        &self,
        (call, held_at): (v1::HeldCall, String),
        deadline: Instant,
    ) -> v1::HeldCall {
        let is_pending = |it: &v1::HeldCall| it.state() == HeldCallState::Pending;
        let may_wait = is_pending(&call) && Instant::now() < deadline;
        let Some(mut latest) = may_wait.then(|| self.subscribe(&call, held_at)).flatten() else {
            return call;
        };
        match timeout_at(deadline, latest.wait_for(|it| !is_pending(it))).await {
            Ok(Ok(answered)) => answered.clone(),
            _ => call,
        }
    }

    fn subscribe(
        &self,
        call: &v1::HeldCall,
        held_at: String,
    ) -> Option<watch::Receiver<v1::HeldCall>> {
        let mut all = self.awaited.lock();
        all.retain(|_, it| !it.latest.is_closed());
        if all.len() >= MAX_AWAITED && !all.contains_key(&call.number) {
            return None;
        }
        let awaited = all.entry(call.number).or_insert_with(|| Awaited {
            held_at,
            latest: watch::Sender::new(call.clone()),
        });
        self.added.notify_one();
        (awaited.latest.receiver_count() < MAX_WAITERS).then(|| awaited.latest.subscribe())
    }

    /// Polls the state of every awaited request. It never returns, and is idle while no call waits.
    pub(crate) async fn poll(&self) {
        loop {
            let Some(request) = self.next_poll() else {
                self.added.notified().await;
                continue;
            };
            match self.client.send(request).await {
                Ok(response) => {
                    let mut all = self.awaited.lock();
                    let changed = response
                        .calls
                        .into_iter()
                        .filter(|it| it.state() != HeldCallState::Pending);
                    for call in changed {
                        if let Some(awaited) = all.remove(&call.number) {
                            awaited.latest.send_replace(call);
                        }
                    }
                }
                Err(error) => tracing::warn!(%error, "cannot read the answers to held calls"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn next_poll(&self) -> Option<v1::PollHeldCallsRequest> {
        let mut all = self.awaited.lock();
        all.retain(|_, it| !it.latest.is_closed());
        // A number is a revision, so every other request exists at the token of the highest one.
        let min_revision = all.last_key_value()?.1.held_at.clone();
        Some(v1::PollHeldCallsRequest {
            numbers: all.keys().copied().collect(),
            min_revision,
        })
    }
}

/// The refusal of a call whose request is in a state that does not let it through.
pub(crate) fn refusal(call: &v1::HeldCall) -> Refusal {
    let (number, approver) = (call.number, call.answered_by.replace(char::is_control, "?"));
    match call.state() {
        HeldCallState::Pending => NEEDS_APPROVAL.because(format!(
            "this call needs approval, and was not sent. It is request {number}. Ask a person to run \
             `chancery held show {number}` and approve it, and then send the same call again from \
             this run. The request ends when the run does{}",
            differences(call).unwrap_or_default()
        )),
        HeldCallState::Declined => DECLINED.because(match call.reason.replace(char::is_control, " ").trim() {
            "" => format!("{approver} declined this call (request {number}), so do not repeat it"),
            reason => format!("{approver} declined this call (request {number}), so do not repeat it. The reason: {reason}"),
        }),
        HeldCallState::Claimed if call.api_status.is_some() => ALREADY_SENT.because(format!(
            "request {number} was approved once, and an earlier attempt has used that approval. The API \
             answered it with status {}: check its result before you ask again",
            call.api_status()
        )),
        HeldCallState::Claimed => ALREADY_SENT.because(format!(
            "request {number} was approved once, and an earlier attempt has used that approval. That \
             attempt may have been executed: check its result before you ask again"
        )),
        HeldCallState::Superseded => APPROVAL_VOIDED.because(format!(
            "this call was not sent, because a newer call with another effect has superseded request {number}"
        )),
        _ => APPROVAL_VOIDED.because(
            "this call was not sent, because its request for approval has expired or was withdrawn: \
             send it again to ask again",
        ),
    }
}

/// If the call differs from an earlier held call only in some headers, returns text for the
/// refusal's message that names them.
fn differences(call: &v1::HeldCall) -> Option<String> {
    let earlier = (call.earlier.as_ref()).filter(|it| !it.differing_headers.is_empty())?;
    Some(format!(
        ". It differs from request {} only in these headers: {}. Repeat their values, or ask an \
         operator to list them as `varying-headers` in the connection's route file",
        earlier.number,
        earlier.differing_headers.join(", ")
    ))
}

fn not_held(error: Error) -> Refusal {
    let refusal = match &error {
        Error::Refused(refusal) => Some(refusal),
        Error::Unavailable { refusal, .. } => refusal.as_deref(),
        _ => None,
    };
    match refusal {
        Some(it) if it.reason == reasons::HELD_CALLS_FULL => HELD_CALLS_FULL.because(format!(
            "this call needs approval, and was not sent: {}. Ask a person to answer the calls in \
             `chancery held` first. A request that a newer commit has superseded counts for ten minutes",
            it.message
        )),
        _ => unavailable(&error),
    }
}

fn unavailable(error: &Error) -> Refusal {
    APPROVAL_UNAVAILABLE.because(format!(
        "this call needs approval, and was not sent, because the cluster could not be asked: {error}"
    ))
}
