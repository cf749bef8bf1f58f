//! The additional request stages for a call that needs a person's approval, because only a rule
//! with `approval=required` allows it.
//!
//! ```text
//! Permitted ─► wait for an answer ─► Reserved ─► Credentialed ─► claim ─► Sent ─► report
//! ```
//!
//! Claiming an approval uses it up. That step comes just before sending, so that a call that is
//! refused for lack of budget keeps its approval.

use std::{sync::Arc, time::Duration};

use chancery_client::v1::{self, HeldCallState};
use chancery_connection::{
    ApiKind, Refusal,
    operations::{Effect, Operation, Outline},
};
use http::{HeaderValue, Response, Uri, header};
use http_body_util::{BodyExt, Either, Full, Limited};
use tokio::time::{Instant, timeout};

use super::{
    classify::{ResolveIds, UpstreamResolver, request},
    observe,
    permitted::Permitted,
    sent::Sent,
    state::{BodyNeed, State},
};
use crate::{
    body::RequestBody,
    github::pull,
    held_calls::{self, Claim, Content, Description, Dispatched, shown},
    recording::Summary,
    refusals::{self, CANCELLED, NOT_APPROVABLE, NOT_READY, UNREACHABLE},
    request::record::Record,
    response::ResponseBody,
    shared::Shared,
};

/// How often one call asks the cluster. It asks again if its request has gone or its effect has changed.
const MAX_ROUNDS: usize = 4;

/// How long the gateway waits for the cluster to store an API's refusal, before it passes the
/// refusal on to the agent.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the call once it is approved, and records the status of the API's response in the cluster.
pub(super) async fn forward(
    mut permitted: Permitted<'_>,
    shared: &Arc<Shared>,
    via: &UpstreamResolver<'_>,
    record: &mut Record<'_>,
    uri: &Uri,
) -> Result<Response<ResponseBody>, Refusal> {
    let limit = permitted.state().context.limits.buffered_body_bytes;
    let (sent, claim) = send(permitted, via, record).await?;
    // Discard the second value, a WebSocket upgrade. It is never needed here, because a request to
    // open a WebSocket cannot be approved.
    let (response, _) = sent.respond(shared, via.caller, record, uri)?;
    let (Some(claim), status) = (claim, response.status()) else {
        return Ok(response);
    };
    if !status.is_client_error() {
        claim.report(status);
        return Ok(response);
    }
    // Read the whole 4xx response, because only a complete response proves that the API refused the
    // call. Then record the refusal in the cluster before the agent sees it. The agent may retry at
    // once, and the call can be approved again only if that record exists.
    let (head, body) = response.into_parts();
    let body = Limited::new(body, limit).collect().await.map_err(|_| {
        UNREACHABLE.because(format!(
            "the API answered the approved call with {status}, but its response was incomplete or \
             too long: check the call's result before you ask again"
        ))
    })?;
    if let Some(reporting) = claim.report(status) {
        // The report goes on in its own task.
        let _ = timeout(REPORT_TIMEOUT, reporting).await;
    }
    Ok(Response::from_parts(
        head,
        Either::Left(Full::new(body.to_bytes())),
    ))
}

/// Waits for approval, marks the approval as used, and sends the call. If the future is dropped
/// before the approval, nothing is sent.
async fn send<'a>(
    mut permitted: Permitted<'a>,
    via: &UpstreamResolver<'_>,
    record: &mut Record<'_>,
) -> Result<(Sent<'a>, Option<Claim>), Refusal> {
    let (shared, caller) = (via.shared, via.caller);
    let cancellation = permitted.state().cancellation.take();
    // The buffer limits do not count the outline, so it is not kept during the wait.
    permitted.state().outline = Outline::default();
    let (dispatched, mut claim) = (Dispatched::default(), None);
    let interruption = async {
        let cancelled = async {
            match &cancellation {
                Some(cancellation) => cancellation.cancelled().await,
                None => std::future::pending().await,
            }
        };
        let refusal = tokio::select! {
            () = cancelled => CANCELLED.because("the client cancelled the call, so it was not sent"),
            ended = shared.verifier.ended(caller.token) => refusals::ended(&ended),
            () = shared.draining.cancelled() => NOT_READY.because("the gateway is shutting down, and has not sent the call: send it again"),
        };
        match dispatched.is_set() {
            true => std::future::pending().await,
            false => refusal,
        }
    };
    let sending = async {
        let once = await_approval(permitted.state(), via, &mut record.summary, &dispatched).await?;
        permitted.state().needs_approval = false;
        permitted.state().approved = Some((dispatched.clone(), once.is_some()));
        let reserved = permitted.reserve(&record.summary).await?;
        let credentialed = reserved.attach_credential(caller).await?;
        if let Some(number) = once {
            claim = Some(
                shared
                    .held_calls
                    .claim(number, &dispatched, &shared.tasks)
                    .await?,
            );
        }
        credentialed.send(shared, caller, record).await
    };
    let sent = tokio::select! {
        biased;
        refusal = interruption => Err(refusal),
        sent = sending => sent,
    };
    if let Some(claim) = claim.take_if(|_| sent.is_err()) {
        claim.release().await;
    }
    Ok((sent?, claim))
}

/// Returns the number of the request that must be claimed, or `None` if the call may be sent without that.
async fn await_approval(
    state: &mut State<'_>,
    via: &UpstreamResolver<'_>,
    summary: &mut Summary,
    dispatched: &Dispatched,
) -> Result<Option<u64>, Refusal> {
    let (operations, effect) = examine(state, via).await?;
    if effect == Some(Effect::PushHandshake) {
        return Ok(None);
    }
    // With part of the body unread, the gateway would not notice that the client has given up.
    let can_wait = matches!(state.body, RequestBody::Buffered(_));
    let deadline = Instant::now() + state.context.limits.approval_wait * u32::from(can_wait);
    let held_calls = &via.shared.held_calls;
    let mut bound = bind(state, via, summary, &operations, effect.as_ref()).await?;
    let (digest, claims) = (&bound.request.digest, via.caller.token.claims());
    let slot = held_calls.twins.enter(digest, &state.head.headers, claims);
    let in_slot = |bound: &mut Bound| slot.iter().for_each(|it| it.apply(&mut bound.request));
    in_slot(&mut bound);
    for _ in 0..MAX_ROUNDS {
        let held = held_calls.hold(&bound.request).await?;
        if let Some(slot) = &slot
            && let Some(sent) = slot.sent_on().filter(|it| *it != held.0.number)
        {
            held_calls.check_repeatable(sent).await?;
        }
        let was_pending = held.0.state() == HeldCallState::Pending;
        summary.approval = recorded(&held.0);
        let call = held_calls.wait(held, deadline).await;
        summary.approval = recorded(&call);
        let once = match call.state() {
            HeldCallState::Approved => Some(call.number),
            HeldCallState::ApprovedForATime => None,
            HeldCallState::Unspecified => continue,
            _ => return Err(held_calls::refusal(&call)),
        };
        if was_pending && bound.pinned_body.is_some() {
            // The pull request may have changed while the call waited.
            let approved = std::mem::take(&mut bound.request.digest);
            bound = bind(state, via, summary, &operations, effect.as_ref()).await?;
            in_slot(&mut bound);
            if bound.request.digest != approved {
                continue;
            }
        }
        if let Some(body) = bound.pinned_body {
            let json = HeaderValue::from_static("application/json");
            state.head.headers.insert(header::CONTENT_TYPE, json);
            state.body = RequestBody::Buffered(body.into());
        }
        if let Some((slot, number)) = slot.zip(once) {
            slot.remember(number, dispatched);
        }
        return Ok(once);
    }
    Err(held_calls::refusal(&v1::HeldCall::default()))
}

fn recorded(call: &v1::HeldCall) -> Option<v1::CallApproval> {
    (call.number != 0).then(|| v1::CallApproval {
        number: call.number,
        answered_by: call.answered_by.clone(),
    })
}

/// Reads the whole body, except for the rest of a large push, and finds out what the request does.
async fn examine(
    state: &mut State<'_>,
    ids: &dyn ResolveIds,
) -> Result<(Vec<Operation>, Option<Effect>), Refusal> {
    let connection = state.context.connection;
    let classify = |state: &mut State<'_>| {
        // An unclassified request is held by its URL, and `effect` refuses a disguised merge.
        let operations = observe::inspect(state).operations.unwrap_or_default();
        let effect = connection.api.effect(&request(state), &operations);
        (operations, effect)
    };
    if connection.kind == ApiKind::GitHub {
        state
            .read_ahead(state.context.limits.buffered_body_bytes)
            .await?;
        if let (operations, Ok(push @ Some(Effect::Push(_)))) = classify(state) {
            return Ok((operations, push));
        }
    }
    state.read_body(BodyNeed::Approval).await?;
    let (mut operations, effect) = classify(state);
    if operations.iter().any(|it| !it.lookups.is_empty()) {
        ids.resolve(&state.route, &mut operations).await?;
    }
    Ok((operations, effect.map_err(not_approvable)?))
}

fn not_approvable(why: impl std::fmt::Display) -> Refusal {
    NOT_APPROVABLE.because(format!(
        "the merge needs approval, which is bound to one commit: {why}"
    ))
}

/// A call as it is put to an approver.
struct Bound {
    request: v1::HoldCallRequest,
    /// For a merge: the body that makes the server check the head commit.
    pinned_body: Option<String>,
}

async fn bind(
    state: &State<'_>,
    via: &UpstreamResolver<'_>,
    summary: &Summary,
    operations: &[Operation],
    effect: Option<&Effect>,
) -> Result<Bound, Refusal> {
    let (headers, body, api) = (
        &state.head.headers,
        state.body.buffered(),
        &via.connection.api,
    );
    let is_mcp = via.connection.kind == ApiKind::Mcp;
    let mut description = Description {
        http: state.http(),
        content: match is_mcp {
            true => Content::Mcp(headers, body),
            false => Content::Http(headers, body),
        },
        summary: match operations {
            _ if is_mcp && summary.tool.is_empty() => summary.method.clone(),
            _ if is_mcp => summary.tool.clone(),
            [] => unclassified(state),
            _ => Description::of_operations(api, operations, None),
        },
        varying_headers: api.varying_headers(),
        has_unknown_resource: Description::has_unknown_resource(api, operations),
        is_unclassified: operations.is_empty() && !is_mcp,
        effect: String::new(),
        note: String::new(),
    };
    let mut pinned_body = None;
    match effect {
        Some(Effect::Push(updates)) => {
            description.content = Content::Push;
            description.effect = format!("moves {}", updates.join(", "));
            description.note = updates.join("\n");
        }
        Some(Effect::Merge(merge)) => {
            let pull = pull::look_up(
                via.shared,
                &state.stream.secret,
                via.caller,
                &state.route,
                &merge.pull,
            )
            .await?;
            pinned_body = Some(merge.pinned(&pull.head).map_err(not_approvable)?);
            // Add the pull request's number, base branch and auto-merge flag to the call's summary.
            // A time-limited approval covers every call with the same summary, whatever its commit.
            // Without these details, approving one merge would also approve merges of other pull
            // requests.
            let later = if merge.is_deferred {
                ", auto-merge=true"
            } else {
                ""
            };
            let resources = format!(
                "number={}, base={}{later}",
                pull.number,
                shown(&pull.base.as_str().into())
            );
            description.summary = Description::of_operations(api, operations, Some(resources));
            description.effect = format!("merges commit {} into {}", pull.head, pull.base);
            if merge.is_deferred {
                description
                    .effect
                    .push_str(" later, with any commits that are pushed until then");
            }
            description.note = format!("The pull request's title: {:?}", pull.title);
        }
        // This call updates a pull request's branch by merging into it, but the summary does not
        // name that branch. Mark the resource as unknown, so that a time-limited approval covers
        // only this call.
        None if operations.iter().any(|it| it.name == "pulls.merge") => {
            description.has_unknown_resource = true;
        }
        Some(Effect::PushHandshake) | None => {}
    }
    Ok(Bound {
        request: description.message(via.caller.bearer, state.stream.scrubber()),
        pinned_body,
    })
}

/// The method and URL of a request that has no operation. Most AWS services have one URL for all actions.
fn unclassified(state: &State<'_>) -> String {
    let (http, headers) = (state.http(), &state.head.headers);
    let mut text = format!("{} {}{}", http.method, http.upstream, http.target.path());
    if state.aws.is_some() {
        let targets = headers
            .get_all("x-amz-target")
            .into_iter()
            .map(|it| String::from_utf8_lossy(it.as_bytes()));
        let forms = [
            http.target.query().unwrap_or_default().as_bytes(),
            state.body.buffered(),
        ];
        let actions = forms
            .into_iter()
            .flat_map(form_urlencoded::parse)
            .filter(|it| it.0 == "Action");
        text.extend(
            targets
                .chain(actions.map(|it| it.1))
                .map(|it| format!(" {it}")),
        );
    }
    text
}
