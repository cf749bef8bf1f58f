//! Reads the calls that gateways hold for approval.

use chancery_client::{Client, Error, v1};
use serde::Serialize;

use crate::time::Moment;

/// What an approver is told about a pending call without a preview.
pub const NO_PREVIEW: &str = "There is no preview of the request. Only those who may answer the call \
    get one, and a node keeps it only in memory. It returns when the agent retries.";

const CUT: &str = "the preview leaves out the end of the request";

/// A pending call's request, as its approver reads it.
#[derive(Debug, Default)]
pub struct Preview {
    /// The request as text. `None` if no node has it, or if the caller may not approve or decline
    /// the call.
    pub text: Option<String>,
    state: Option<v1::PreviewState>,
}

impl Preview {
    /// Returns why the preview does not show the whole request, or `None` if it is complete.
    #[must_use]
    pub fn gap(&self) -> Option<&'static str> {
        match (&self.text, self.state) {
            (None, _) => Some("there is no preview of the request until the agent retries"),
            (_, Some(v1::PreviewState::Cut)) => Some(CUT),
            (_, Some(v1::PreviewState::Unreadable)) => {
                Some("the request's body cannot be shown as text")
            }
            _ => None,
        }
    }
}

/// Describes an earlier attempt at the same call, and its outcome, for the approver. `None` if
/// there was no earlier attempt.
#[must_use]
pub fn earlier_attempt(call: &v1::HeldCall) -> Option<String> {
    let earlier = call.earlier.as_ref()?;
    let headers = Some(earlier.differing_headers.join(", ")).filter(|it| !it.is_empty());
    let headers = headers.map(|it| format!(
        " except for these headers: {it}. If they change at every attempt, list them as `varying-headers` \
         in the connection's route file"
    ));
    let number = earlier.number;
    let outcome = match (earlier.api_status, earlier.state()) {
        (Some(status), _) => format!(". The API answered call {number} with status {status}"),
        (_, v1::HeldCallState::Claimed) => format!(". Call {number} may have been executed"),
        (_, v1::HeldCallState::Declined) => format!(". Call {number} was declined"),
        _ => String::new(),
    };
    Some(format!(
        "the same as call {number}{}{outcome}",
        headers.unwrap_or_default()
    ))
}

/// A held call, as the command line and webhooks show it.
#[derive(Debug, Serialize)]
pub struct HeldCallView {
    /// The number by which it is answered.
    pub number: u64,
    /// When it was first held.
    pub held: String,
    /// Its state, such as `pending`.
    pub state: &'static str,
    agent: String,
    person: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    delegators: Vec<String>,
    instance: Option<u64>,
    started_by: Option<String>,
    connection: String,
    operation: String,
    effect: Option<String>,
    answered_by: Option<String>,
    reason: Option<String>,
    api_status: Option<u32>,
}

impl HeldCallView {
    /// Converts the API's message.
    #[must_use]
    pub fn of(call: &v1::HeldCall) -> Self {
        let some = |text: &String| (!text.is_empty()).then(|| text.clone());
        Self {
            number: call.number,
            held: Moment::format(call.asked_ms),
            state: match call.state() {
                v1::HeldCallState::Pending => "pending",
                v1::HeldCallState::Approved => "approved",
                v1::HeldCallState::Claimed => "claimed",
                v1::HeldCallState::ApprovedForATime => "approved-for-a-time",
                v1::HeldCallState::Declined => "declined",
                v1::HeldCallState::Superseded => "superseded",
                v1::HeldCallState::Unspecified => "closed",
            },
            agent: call.agent.clone(),
            person: some(&call.person),
            tenant: call.tenant.clone(),
            delegators: call.delegators.clone(),
            instance: (call.instance != 0).then_some(call.instance),
            started_by: some(&call.started_by),
            connection: call.connection.clone(),
            operation: call.summary.clone(),
            effect: some(&call.effect),
            answered_by: some(&call.answered_by),
            reason: some(&call.reason),
            api_status: call.api_status,
        }
    }
}

/// The time until the call's state expires, in seconds.
#[must_use]
pub fn seconds_left(call: &v1::HeldCall) -> u64 {
    let seconds = call.ends_in.map_or(0, |it| it.seconds);
    seconds.try_into().unwrap_or(0)
}

/// The held calls that the caller may see, oldest first.
///
/// # Errors
/// The API call failed.
pub async fn list(client: &Client, with_answered: bool) -> Result<Vec<v1::HeldCall>, Error> {
    list_since(client, with_answered, &mut String::new()).await
}

/// Like [`list`], from a state that is no older than `revision`, which it then advances.
///
/// # Errors
/// The API call failed.
pub async fn list_since(
    client: &Client,
    with_answered: bool,
    revision: &mut String,
) -> Result<Vec<v1::HeldCall>, Error> {
    let mut request = v1::ListHeldCallsRequest {
        with_answered,
        page_size: 1_000,
        ..Default::default()
    };
    let mut calls = Vec::new();
    loop {
        request.min_revision.clone_from(revision);
        let page = client.send(request.clone()).await?;
        calls.extend(page.calls);
        *revision = page.consistency_token;
        if page.next_page_token.is_empty() {
            return Ok(calls);
        }
        request.page_token = page.next_page_token;
    }
}

/// One held call, and the preview of its request.
///
/// # Errors
/// The API call failed, or there is no such call.
pub async fn get(client: &Client, number: u64) -> Result<(v1::HeldCall, Preview), Error> {
    let request = v1::ListHeldCallsRequest {
        number,
        ..Default::default()
    };
    let found = client.send(request).await?;
    let state = found.preview_state.map(|_| found.preview_state());
    let call = found.calls.into_iter().next().unwrap_or_default();
    Ok((
        call,
        Preview {
            text: found.preview,
            state,
        },
    ))
}
