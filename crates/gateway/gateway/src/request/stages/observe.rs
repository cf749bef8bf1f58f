//! Classifies a permitted request for its record. Whatever cannot be found out stays unknown: only a
//! body that breaks off fails the request.

use chancery_connection::{
    ApiKind, Refusal,
    operations::{Inspection, Request},
    provider::AWS_SCOPE_HEADER,
};
use http_body::Body;

use super::{
    classify::{ResolveIds, request},
    state::State,
};
use crate::{
    body::{RequestBody, read_at_least},
    metering::{Endpoint, Estimate, LazyObject, stream_usage},
    recording::Summary,
};

/// How much of a body is read only for the record.
const MAX_BYTES: usize = 1 << 20;

pub(super) async fn complete(
    state: &mut State<'_>,
    ids: &dyn ResolveIds,
    summary: &mut Summary,
) -> Result<(), Refusal> {
    let operations = &mut summary.operations;
    let connection = state.context.connection;
    let has_resources = connection.recording.resources;
    let is_partial = has_resources && operations.iter().any(|it| !it.unknown.is_empty());
    if connection.kind == ApiKind::Mcp || !(operations.is_empty() || is_partial) {
        return Ok(());
    }
    let mut inspection = inspect(state);
    while (has_resources || inspection.operations.is_err()) && read_more(state, &inspection).await?
    {
        inspection = inspect(state);
    }
    match inspection.operations {
        Ok(found) => *operations = found,
        Err(_) if operations.is_empty() && connection.api.has_routes() => {
            summary.is_unclassified = true;
            summary.probable_operations =
                with_request(state, |request| connection.api.probable_operations(request));
        }
        Err(_) => {}
    }
    if has_resources && operations.iter().any(|it| !it.lookups.is_empty()) {
        let mut resolved = operations.clone();
        if ids.resolve(&state.route, &mut resolved).await.is_ok() {
            *operations = resolved;
        }
    }
    Ok(())
}

/// Makes a stream of completions that no budget covers report its usage. Some compatible servers
/// refuse the option, so it is added only for OpenAI and for a model that an operator has priced.
pub(super) async fn request_usage(state: &mut State<'_>) -> Result<(), Refusal> {
    let Endpoint::Countable(operation) = state.endpoint else {
        return Ok(());
    };
    let host = state.route.upstream.host();
    if state.budgets.counts_tokens() || !stream_usage::is_opt_in(operation, host) {
        return Ok(());
    }
    let is_openai = stream_usage::is_openai(host);
    let prices = state
        .context
        .connections
        .budgets
        .prices(state.route.connection);
    if !is_openai && prices.is_none() {
        return Ok(());
    }
    let limit = state.context.limits.buffered_body_bytes;
    let wanted = match &state.body {
        RequestBody::Streamed(body, _) => body
            .size_hint()
            .exact()
            .map_or(MAX_BYTES, |it| usize::try_from(it).unwrap_or(usize::MAX)),
        _ => 0,
    };
    read_within(state, wanted, limit).await?;
    if memchr::memmem::find(state.body.buffered(), b"\"stream\"").is_none() {
        return Ok(());
    }
    let (body, route) = (LazyObject::new(state.body.buffered()), &state.route);
    let (host, headers) = (route.upstream.host(), &state.head.headers);
    // No budget depends on this estimate, so a body that cannot be read is forwarded unchanged.
    let estimate = Estimate::of_request(operation, host, route.target, headers, &body).ok();
    let replacement = (estimate.as_ref())
        .filter(|it| is_openai || prices.is_some_and(|all| all.find(&it.usage.model).is_some()))
        .and_then(|_| stream_usage::request(&body).ok()?);
    drop(body);
    state.estimate = estimate.map(Box::new);
    if let Some(replacement) = replacement {
        state.ask_for_usage(replacement);
    }
    Ok(())
}

pub(super) fn inspect(state: &mut State<'_>) -> Inspection {
    let api = &state.context.connection.api;
    with_request(state, |request| api.inspect(request))
}

fn with_request<T>(state: &mut State<'_>, read: impl FnOnce(&Request<'_>) -> T) -> T {
    // The classifier needs the signing scope, which must not be sent.
    let scope = state.aws.as_ref().and_then(|it| it.scope.clone());
    state
        .head
        .headers
        .extend(scope.map(|it| (AWS_SCOPE_HEADER, it)));
    let result = read(&request(state));
    if state.aws.is_some() {
        state.head.headers.remove(AWS_SCOPE_HEADER);
    }
    result
}

/// Reads the part of the body that the classifier asks for, if that fits. Returns whether it did.
async fn read_more(state: &mut State<'_>, inspection: &Inspection) -> Result<bool, Refusal> {
    let RequestBody::Streamed(body, _) = &mut state.body else {
        return Ok(false);
    };
    let (read, length) = (body.unread().len(), body.size_hint().exact());
    let wanted = match (inspection.wanted_bytes(read), length) {
        (Some(usize::MAX), Some(length)) => usize::try_from(length).unwrap_or(usize::MAX),
        // A body of unknown length may be a stream that waits for the response.
        (Some(wanted), _) if inspection.operations.is_err() => wanted.min(MAX_BYTES),
        _ => return Ok(false),
    };
    read_within(state, wanted, MAX_BYTES).await
}

/// Reads `wanted` bytes of the body, if they are within `limit` and the agent has the memory.
async fn read_within(state: &mut State<'_>, wanted: usize, limit: usize) -> Result<bool, Refusal> {
    let RequestBody::Streamed(body, _) = &mut state.body else {
        return Ok(false);
    };
    let (read, length) = (body.unread().len(), body.size_hint().exact());
    if wanted <= read
        || wanted > limit
        || state
            .agent
            .reserve(&mut state.memory, wanted - read)
            .is_err()
    {
        return Ok(false);
    }
    // A body of known length is read to its end.
    let wanted = wanted + usize::from(length == Some(wanted as u64));
    let bytes = Box::pin(read_at_least(body, wanted, |_, _| Ok(()))).await?;
    match bytes.len() < wanted || body.is_end_stream() {
        true => state.body = RequestBody::Buffered(bytes),
        false => body.put_back(bytes),
    }
    Ok(true)
}
