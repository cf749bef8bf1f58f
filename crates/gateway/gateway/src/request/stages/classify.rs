//! The part of stage 2 that finds an HTTP request's operations.

use chancery_connection::{
    Call, Decision, Denial, Refusal, Route, decide,
    operations::{Inspection, Operation, Request},
    provider::AWS_SCOPE_HEADER,
};
use chancery_credential::ToolCalls;
use futures::future::BoxFuture;
use http_body::Body;

use super::state::{BodyNeed, Form, State};
use crate::{
    body::RequestBody, connections::Connection, github, metering::Endpoint, providers::Caller,
    shared::Shared,
};

/// The largest body that is read only to suggest a narrower grant.
const MAX_BYTES_FOR_ADVICE: u64 = 1 << 20;

/// Resolves the opaque IDs in operations. Tests implement it without a network.
pub(super) trait ResolveIds: Sync {
    fn resolve<'a>(
        &'a self,
        route: &'a Route<'_>,
        operations: &'a mut Vec<Operation>,
    ) -> BoxFuture<'a, Result<(), Refusal>>;
}

pub(super) struct UpstreamResolver<'a> {
    pub(super) shared: &'a Shared,
    pub(super) connection: &'a Connection,
    pub(super) caller: &'a Caller<'a>,
}

impl ResolveIds for UpstreamResolver<'_> {
    fn resolve<'a>(
        &'a self,
        route: &'a Route<'_>,
        operations: &'a mut Vec<Operation>,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(github::resolve(
            self.shared,
            self.connection,
            self.caller,
            route,
            operations,
        ))
    }
}

/// For calls that have no opaque IDs. An operation with one would be refused.
pub(super) struct NoIds;

impl ResolveIds for NoIds {
    fn resolve<'a>(
        &'a self,
        _: &'a Route<'_>,
        _: &'a mut Vec<Operation>,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Inspects a request, reading only as much of its body as the rules need. Returns `None` if a path
/// rule allows the request.
pub(super) async fn inspect(
    state: &mut State<'_>,
    ids: &dyn ResolveIds,
) -> Result<Option<Inspection>, Refusal> {
    // The classifier needs the signing scope, which must not be sent.
    let scope = state.aws.as_ref().and_then(|it| it.scope.clone());
    state
        .head
        .headers
        .extend(scope.map(|it| (AWS_SCOPE_HEADER, it)));
    let is_settled = is_allowed(state, &Call::Http(state.http()))
        && state
            .context
            .connection
            .api
            .is_described_by_path(&request(state));
    let inspection = match is_settled {
        true => None,
        false => Some(classify(state, ids).await?),
    };
    if state.aws.is_some() {
        state.head.headers.remove(AWS_SCOPE_HEADER);
    }
    Ok(inspection)
}

async fn classify(state: &mut State<'_>, ids: &dyn ResolveIds) -> Result<Inspection, Refusal> {
    let connection = state.context.connection;
    let has_operation_rules = state.rules().iter().any(ToolCalls::is_operation_rule);
    let max_bytes = MAX_BYTES_FOR_ADVICE.min(state.context.limits.buffered_body_bytes as u64);
    let is_small = state
        .body
        .size_hint()
        .exact()
        .is_some_and(|it| it <= max_bytes);
    if has_operation_rules {
        // A small body is read anyway, and having it now saves a second classification.
        state.read_body(BodyNeed::Nothing).await?;
    }
    let mut inspection = loop {
        let request = request(state);
        let inspection = connection.api.inspect(&request);
        let wanted = inspection
            .wanted_bytes(request.body.len())
            .filter(|_| !request.is_complete);
        let is_worth_reading = || match decide(state.possible_rules(), &state.call(&inspection)) {
            // More of the body may show that a plain rule allows it.
            Decision::Allow(_) => {
                state.approved_rules().is_some()
                    && !is_allowed(state, &state.call(&inspection))
                    && is_small
            }
            // No argument can change this.
            Decision::Deny(Denial::Operation(_)) => is_small,
            _ => is_small || has_operation_rules,
        };
        let wanted = wanted.filter(|_| is_worth_reading());
        let need = match wanted {
            None => break inspection,
            Some(usize::MAX) if is_model_call(state, &inspection) => BodyNeed::ModelRequest,
            Some(usize::MAX) => BodyNeed::Whole("a body that rules have to check"),
            Some(bytes) => {
                state.read_ahead(bytes).await?;
                continue;
            }
        };
        state.read_body(need).await?;
    };
    if state.form == Form::Message && continues_response(state) {
        let operations = inspection.operations.iter_mut().flatten();
        for operation in operations.filter(|operation| operation.arguments.is_empty()) {
            operation.any.push("model".to_owned());
        }
    }
    // IDs are resolved even for a call that will be refused, so that the advice names the repository.
    if has_operation_rules
        && let Some(assumed) = inspection.assuming_lookups()
        && let Ok(operations) = &mut inspection.operations
        && let Err(refusal) = ids.resolve(&state.route, operations).await
    {
        let is_denied = matches!(
            decide(state.possible_rules(), &state.call(&assumed)),
            Decision::Deny(_)
        );
        return is_denied.then_some(assumed).ok_or(refusal);
    }
    Ok(inspection)
}

/// Whether a message of the Responses API is about a response whose model has been checked.
fn continues_response(state: &State<'_>) -> bool {
    let kind = request(state).field("body.type").ok().flatten();
    matches!(
        kind.unwrap_or_default().as_str(),
        Some("response.cancel" | "response.inject" | "response.steer")
    )
}

fn is_model_call(state: &State<'_>, inspection: &Inspection) -> bool {
    matches!(state.endpoint, Endpoint::Countable(_))
        || inspection
            .operations
            .iter()
            .flatten()
            .any(|it| it.why_unknown("model").is_some())
}

fn is_allowed(state: &State<'_>, call: &Call<'_>) -> bool {
    matches!(decide(state.rules(), call), Decision::Allow(_))
}

pub(super) fn request<'a>(state: &'a State<'_>) -> Request<'a> {
    let (body, is_complete) = match &state.body {
        RequestBody::Streamed(body, _) => (body.unread(), body.is_end_stream()),
        other => (other.buffered(), true),
    };
    let request = Request::new(state.http(), &state.head.headers, body, is_complete);
    match &state.body {
        RequestBody::Buffered(body) => request.with_outline(&state.outline, body),
        _ => request,
    }
}
