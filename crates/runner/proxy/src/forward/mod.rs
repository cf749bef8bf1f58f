//! Forwards one request for a connection's host to a gateway, with a token for it.

mod isolated;
mod model_call;

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chancery_client::{
    Error,
    reasons::{self, ReasonCode},
};
use chancery_connection::{
    ApiKind, Authority, HttpCall, MAX_REPLAY_BYTES, REASON_HEADER, Refusal, Replay, Route, Target,
    WEBSOCKET, mcp::Cancellation, operations::Outline,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header,
};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use tokio_util::io::InspectReader;

use crate::{
    Alert, RefusedCall, Shared, SharedTraffic, aws,
    body::{Body, Upload, full, refuse},
    catalog::Table,
    choice::{Choice, ProgramCall, ToolRequest},
    credentials::Presented,
    egress::Policy,
    gateways::{Failure, Outgoing},
    inspections::Inspections,
    model_socket::ModelSocket,
    record::{operation, record, record_stopped},
    refusals::{ClientKind, Unauthorized},
    tool_list,
};

/// How many tokens are tried for one request.
const MAX_TOKENS: usize = 3;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// If a call that needs approval gets no response for this long, assume that the gateway is holding
/// it for approval.
const HELD_AFTER: Duration = Duration::from_secs(1);
/// The refusals of a mint which show that the agent's grants have changed.
const GRANT_CHANGED: [&str; 3] = [
    reasons::NOT_GRANTED,
    reasons::TOOL_CALLS_NOT_GRANTED,
    reasons::GRANT_SET_SUSPENDED,
];
/// The headers that apply to one hop only (RFC 9110 §7.6.1). `TE` is handled apart.
const HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    header::EXPECT,
    header::HOST,
    header::PROXY_AUTHORIZATION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

/// Where a request goes.
pub(crate) struct Destination<'a> {
    pub(crate) upstream: &'a Authority,
    /// The path and query.
    pub(crate) target: &'a str,
    /// Whether the caller has already presented the run's secret. If not, the request needs a
    /// placeholder key or a delegated token.
    pub(crate) is_authenticated: bool,
}

pub(crate) async fn forward(
    shared: &Arc<Shared>,
    request: Request<Incoming>,
    to: Destination<'_>,
) -> Response<Body> {
    match &shared.policy {
        Some(policy) => Box::pin(isolated::forward(shared, policy, request, to)).await,
        None => to_gateway(shared, request, to).await,
    }
}

async fn to_gateway(
    shared: &Arc<Shared>,
    request: Request<Incoming>,
    to: Destination<'_>,
) -> Response<Body> {
    let client = ClientKind::of(request.headers());
    let method = request.method().clone();
    let is_aws =
        (shared.catalog.table().serving(to.upstream)).any(|connection| connection.is_aws());
    let aws_protocol = is_aws.then(|| aws::Protocol::of(request.headers()));
    let mut response = match Prepared::new(shared, request, &to).await {
        Ok(prepared) => prepared.send(shared, to.upstream).await,
        Err(refusal) => {
            if to.is_authenticated {
                record(&shared.catalog.table(), &method, &to, &refusal).await;
            }
            refuse_for_host(shared, to.upstream, &refusal)
        }
    };
    let table = shared.catalog.table();
    let spec = table.serving(to.upstream).next().map(|it| &it.spec);
    response = shared.refusals.deliver(response, client, spec).await;
    if let Some(protocol) = aws_protocol {
        response = protocol.translate_refusal(response).await;
    }
    *response.version_mut() = Version::default();
    response
}

/// A refusal in the error format of the host's first connection.
pub(crate) fn refuse_for_host(
    shared: &Shared,
    upstream: &Authority,
    refusal: &Refusal,
) -> Response<Body> {
    let table = shared.catalog.table();
    refuse(
        refusal,
        table
            .serving(upstream)
            .next()
            .map(|connection| &connection.spec),
    )
}

pub(crate) fn invalid_target(why: impl ToString) -> Refusal {
    Refusal::new(
        StatusCode::BAD_REQUEST,
        ReasonCode::INVALID_TARGET,
        why.to_string(),
    )
}

pub(crate) fn unknown_host(upstream: &Authority) -> Refusal {
    let message = format!("the agent has no connection for `{upstream}`");
    Refusal::new(
        StatusCode::FORBIDDEN,
        ReasonCode::HOST_NOT_IN_CONNECTION,
        message,
    )
}

fn grants_differ(old: &Table, new: &Table, upstream: &Authority) -> bool {
    let old = old.serving(upstream).flat_map(|it| &it.grants);
    let new = new.serving(upstream).flat_map(|it| &it.grants);
    old.map(|it| &it.grant).ne(new.map(|it| &it.grant))
}

/// A request without its credentials and hop-by-hop headers.
struct Prepared {
    method: Method,
    target: String,
    headers: HeaderMap,
    body: Replay,
    outline: Outline,
    presented: Presented,
    tool: Option<ToolRequest>,
    cancellation: Option<Cancellation>,
    websocket: Option<OnUpgrade>,
    traffic: SharedTraffic,
    /// Present if the program is isolated.
    policy: Option<Arc<Policy>>,
}

impl Prepared {
    async fn new(
        shared: &Shared,
        request: Request<Incoming>,
        to: &Destination<'_>,
    ) -> Result<Self, Refusal> {
        let (mut head, body) = request.into_parts();
        let mut body = Replay::new(Upload::new(body, head.version));
        let target = Target::parse(to.target).map_err(invalid_target)?;
        let table = shared.catalog.table();
        let upstreams = table.serving(to.upstream).flat_map(|it| &it.upstreams);
        let own = upstreams.filter(|(host, _)| host == to.upstream);
        let placements: Vec<_> = own
            .filter_map(|(_, placement)| placement.as_ref())
            .collect();
        let is_websocket = remove_hop_by_hop(&mut head.headers) && head.method == Method::GET;
        if table
            .serving(to.upstream)
            .any(|connection| connection.is_aws())
        {
            aws::pass_scope(&shared.secret, &mut head.headers, target)?;
        }
        if placements.is_empty()
            && (table.serving(to.upstream)).all(|it| it.kind == ApiKind::OpenAi)
        {
            shared.secret.remove_dummy_key(&mut head.headers);
        }
        let (mut presented, remaining) =
            shared.secret.take(&mut head.headers, target, &placements)?;
        if is_small_form(&head.headers)
            && let Some(form) = body.peek().await
            && let Some(form) = shared.secret.take_from_form(&form, &mut presented)
        {
            head.headers
                .insert(header::CONTENT_LENGTH, form.len().into());
            body = Replay::new(full(form.into()));
        }
        if !to.is_authenticated && presented.tag.is_none() && presented.delegated.is_none() {
            let message = "a request to a base URL needs the placeholder key that `chancery agent \
                           run` put into the program's environment";
            let status = StatusCode::FORBIDDEN;
            return Err(Refusal::new(
                status,
                ReasonCode::PROXY_SECRET_REQUIRED,
                message,
            ));
        }
        let websocket = (head.extensions.remove::<OnUpgrade>()).filter(|_| is_websocket);
        if websocket.is_some() {
            let headers = &mut head.headers;
            headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        }
        let target = Target::parse(&remaining).map_err(invalid_target)?;
        let is_mcp =
            (table.serving(to.upstream)).any(|connection| connection.has_mcp_endpoint(target));
        let mut tool = None;
        // Parse the tool even if there is only one grant: if that grant does not allow it, a
        // refresh may find a new grant that does.
        if is_mcp && head.method == Method::POST {
            let name = head.headers.get("mcp-name").and_then(|it| it.to_str().ok());
            tool = match body.peek().await {
                Some(message) => ToolRequest::parse(&message),
                None => name.map(|name| ToolRequest::Named(name.to_owned())),
            };
        }
        let session = || format!("{} {:?}", to.upstream, head.headers.get("mcp-session-id"));
        let cancellation = match &tool {
            Some(ToolRequest::Parsed(message)) => message
                .request_id()
                .map(|id| shared.cancellations.watch(session(), id)),
            Some(ToolRequest::Cancel(id)) => {
                shared.cancellations.cancel(&session(), id);
                None
            }
            _ => None,
        };
        Ok(Self {
            method: head.method,
            cancellation,
            target: remaining,
            headers: head.headers,
            body,
            outline: Outline::default(),
            presented,
            tool,
            websocket,
            traffic: shared.refusals.traffic.clone(),
            policy: shared.policy.clone(),
        })
    }

    async fn send(self, shared: &Arc<Shared>, upstream: &Authority) -> Response<Body> {
        let target = match Target::parse(&self.target) {
            Ok(target) => target,
            Err(why) => return refuse_for_host(shared, upstream, &invalid_target(why)),
        };
        let call = ProgramCall {
            http: HttpCall {
                method: (self.websocket.as_ref()).map_or(self.method.as_str(), |_| WEBSOCKET),
                upstream,
                target,
            },
            tool: self.tool.as_ref(),
            presented: &self.presented,
            inspections: &Inspections::default(),
        };
        // A client lists the tools once, so the list must reflect a grant that was just added.
        if matches!(self.tool, Some(ToolRequest::List)) {
            shared.catalog.refresh().await;
        }
        let known = shared.catalog.table();
        let mut sent = self.choose_and_send(&known, &call, false).await;
        // Only a gateway can tell that a grant misses an opaque ID, or that a repository is private.
        let reason = sent.as_ref().and_then(|it| it.headers().get(REASON_HEADER));
        let is_not_granted = reason.is_some_and(|it| it == reasons::CALL_NOT_GRANTED);
        if sent.is_none() || is_not_granted {
            shared.catalog.refresh().await;
            let table = shared.catalog.table();
            if sent.is_none()
                || grants_differ(&known, &table, upstream) && self.body.attempt().is_some()
            {
                sent = self.choose_and_send(&table, &call, true).await;
            }
        }
        let mut response = sent.unwrap_or_else(|| refuse(&unknown_host(upstream), None));
        let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if let Some(program) = self.websocket.filter(|_| is_upgraded) {
            let (gateway, refusals) = (hyper::upgrade::on(&mut response), shared.refusals.clone());
            match response.extensions_mut().remove::<ModelSocket>() {
                Some(socket) => tokio::spawn(socket.relay(shared.clone(), program, gateway)),
                None => tokio::spawn(relay(program, gateway, move |it| {
                    refusals.inspect_websocket(it)
                })),
            };
        }
        response
    }

    /// Chooses a grant from `table`, and sends the request. Unless the table `is_fresh`, returns
    /// `None` for a failure that refreshing it might avoid.
    async fn choose_and_send(
        &self,
        table: &Table,
        call: &ProgramCall<'_>,
        is_fresh: bool,
    ) -> Option<Response<Body>> {
        let inspections = match self.presented.delegated {
            Some(_) => Inspections::default(),
            None => {
                Inspections::of(
                    table,
                    call.http,
                    &self.headers,
                    &self.body,
                    &self.outline,
                    now(),
                )
                .await
            }
        };
        let call = &ProgramCall {
            inspections: &inspections,
            ..*call
        };
        let Some(mut choice) = call.choose(table, now()) else {
            let upstream = call.http.upstream;
            let mut refusal = unknown_host(upstream);
            if let Some(delegated) = &self.presented.delegated {
                let name = &delegated.connection;
                refusal.message = format!(
                    "the token is for the connection `{name}`, which this agent cannot use for \
                     `{upstream}`"
                );
            }
            let spec = table
                .serving(upstream)
                .next()
                .map(|connection| &connection.spec);
            return is_fresh.then(|| refuse(&refusal, spec));
        };
        if !choice.is_allowed
            && choice.connection.api.is_s3_copy(&self.headers)
            && let Some([first, second]) = call.pair(choice.connection, now())
        {
            (choice.grant, choice.further, choice.is_allowed) = (Some(first), vec![second], true);
        }
        // A newer grant, or routes that are not fetched yet, may allow the call without approval.
        let needs_approval = choice.grant.is_some_and(|it| it.needs_approval());
        if (!choice.is_allowed || needs_approval) && !is_fresh {
            return None;
        }
        let examined = match self.examine(table, call, &mut choice, is_fresh).await? {
            Ok(examined) => examined,
            Err(refusal) => return Some(refuse(&refusal, Some(&choice.connection.spec))),
        };
        let with_details = |mut response: Response<Body>| {
            if !choice.is_allowed {
                response.extensions_mut().insert(RefusedCall {
                    operation: Some(
                        operation(&self.headers, call, choice.connection).unwrap_or_default(),
                    ),
                    grant: call
                        .missing_grant(choice.connection)
                        .filter(|_| !table.has_person()),
                    ..RefusedCall::default()
                });
            }
            response
        };
        let refusal = match self.send_with_choice(table, call, &choice).await {
            Ok(mut response) => {
                if response.status() == StatusCode::UNAUTHORIZED {
                    let spec = choice.connection.spec.clone();
                    response.extensions_mut().insert(Unauthorized(spec));
                }
                return Some(with_details(examined.apply(response)));
            }
            Err(refusal) => refusal,
        };
        let is_outdated = refusal.reason == reasons::GATEWAY_UNREACHABLE
            || GRANT_CHANGED.contains(&&*refusal.reason);
        let refusal = match choice.is_allowed || refusal.status == StatusCode::FORBIDDEN {
            true => refusal,
            false => call.not_granted(table, choice.connection),
        };
        (is_fresh || !is_outdated)
            .then(|| with_details(refuse(&refusal, Some(&choice.connection.spec))))
    }

    /// Sends the request with the chosen grant, or with each that may allow its opaque IDs.
    async fn send_with_choice(
        &self,
        table: &Table,
        call: &ProgramCall<'_>,
        choice: &Choice<'_>,
    ) -> Result<Response<Body>, Refusal> {
        let connection = choice.connection;
        let has_later_arguments = call
            .inspections
            .at(connection)
            .is_some_and(|it| it.operations.iter().flatten().any(|it| !it.any.is_empty()));
        if self.websocket.is_some()
            && has_later_arguments
            && !call.alternatives(choice, now()).is_empty()
        {
            // At this status, Codex falls back to HTTP.
            let message =
                "a WebSocket can use only one grant: use HTTP, or name all models in one grant";
            return Err(Refusal::new(
                StatusCode::UPGRADE_REQUIRED,
                ReasonCode::UPGRADE_NOT_ALLOWED,
                message,
            ));
        }
        let mut response = self.send_with_grant(table, call, choice).await?;
        if call.inspections.has_lookups {
            for other in call.alternatives(choice, now()) {
                let is_refused = response
                    .headers()
                    .get(REASON_HEADER)
                    .is_some_and(|it| it == reasons::CALL_NOT_GRANTED);
                if is_refused && self.body.attempt().is_some() {
                    response = self.send_with_grant(table, call, &other).await?;
                }
            }
        }
        // A resumed stream may repeat the answer to `tools/list`.
        let may_list_tools = matches!(self.tool, Some(ToolRequest::List))
            || self.headers.contains_key("last-event-id");
        if may_list_tools && connection.has_mcp_endpoint(call.http.target) {
            response = tool_list::filter(response, call.visible_tools(connection, now()));
        }
        Ok(response)
    }

    /// Sends the request, and sends it again with a new token if the gateway asks for one.
    async fn send_with_grant(
        &self,
        table: &Table,
        call: &ProgramCall<'_>,
        choice: &Choice<'_>,
    ) -> Result<Response<Body>, Refusal> {
        if let Some(delegated) = &self.presented.delegated {
            return self
                .send_with_token(table, call, choice, &delegated.token, &[])
                .await;
        }
        let Some(grant) = choice.grant else {
            return Err(call.not_granted(table, choice.connection));
        };
        let mut token = match grant.tokens.token().await.map_err(mint_refusal) {
            Ok(token) => token,
            Err(refusal) => {
                if refusal.status == StatusCode::FORBIDDEN
                    && !GRANT_CHANGED.contains(&&*refusal.reason)
                {
                    Box::pin(record_stopped(
                        table,
                        &self.method,
                        &self.headers,
                        call,
                        choice.connection,
                        grant,
                        &refusal,
                    ))
                    .await;
                }
                return Err(refusal);
            }
        };
        let mut tokens = 1;
        loop {
            grant.last_token.lock().replace_range(.., &token.token);
            let mut further = Vec::new();
            for grant in &choice.further {
                further.push(grant.tokens.token().await.map_err(mint_refusal)?);
            }
            let further_tokens = Vec::from_iter(further.iter().map(|it| it.token.as_str()));
            let mut response = self
                .send_with_token(table, call, choice, &token.token, &further_tokens)
                .await?;
            let is_refusal = response.headers().contains_key(REASON_HEADER);
            if !is_refusal || response.status() != StatusCode::UNAUTHORIZED {
                return Ok(response);
            }
            grant.tokens.refused(&token);
            for (grant, token) in choice.further.iter().zip(further) {
                grant.tokens.refused(&token);
            }
            // Mint even if the request will not be retried: the result distinguishes a suspension
            // from an expired token.
            token = grant.tokens.token().await.map_err(mint_refusal)?;
            if tokens == MAX_TOKENS || self.body.attempt().is_none() {
                // At 401, git would ask for a password and SDKs would report a wrong key.
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                let headers = response.headers_mut();
                headers.remove(header::WWW_AUTHENTICATE);
                headers.insert(header::RETRY_AFTER, RETRY_AFTER.as_secs().into());
                return Ok(response);
            }
            tokens += 1;
        }
    }

    async fn send_with_token(
        &self,
        table: &Table,
        call: &ProgramCall<'_>,
        choice: &Choice<'_>,
        token: &str,
        further_tokens: &[&str],
    ) -> Result<Response<Body>, Refusal> {
        let route = Route {
            connection: &choice.connection.spec.name,
            upstream: call.http.upstream.clone(),
            target: call.http.target,
        };
        let outgoing = Outgoing {
            method: &self.method,
            upstream: call.http.upstream,
            route: route.to_string().try_into().map_err(invalid_target)?,
            headers: &self.headers,
            token,
            further_tokens,
            body: &self.body,
            is_upgrade: self.websocket.is_some(),
        };
        self.traffic.lock().sent += 1;
        let sending = async {
            let mut sending = pin!(table.gateways.send(&outgoing));
            if call.may_be_held(choice) {
                if let Ok(sent) = tokio::time::timeout(HELD_AFTER, &mut sending).await {
                    return sent;
                }
                self.traffic.lock().alerts.insert(Alert::HeldCall);
            }
            sending.await
        };
        let sent = match self
            .cancellation
            .as_ref()
            .filter(|_| call.may_be_held(choice))
        {
            None => sending.await,
            Some(cancellation) => tokio::select! {
                biased;
                () = cancellation.cancelled() => Ok(refuse(&call.cancelled(), Some(&choice.connection.spec))),
                sent = sending => sent,
            },
        };
        self.traffic.lock().finish(&sent);
        sent.map_err(|failure| match failure {
            Failure::NotSent(why) => unavailable(
                ReasonCode::GATEWAY_UNREACHABLE,
                format!(
                    "no gateway took the request, so it was not sent ({why}). Try again, or ask an \
                     operator to check `chancery gateway list`"
                ),
            ),
            Failure::Interrupted(why) => Refusal::new(
                StatusCode::BAD_GATEWAY,
                ReasonCode::GATEWAY_INTERRUPTED,
                format!("the gateway did not answer ({why}). The request may have been executed"),
            ),
        })
    }
}

/// Whether the body is a URL-encoded form that can be read before it is sent.
fn is_small_form(headers: &HeaderMap) -> bool {
    let text = |name: HeaderName| {
        headers
            .get(name)
            .and_then(|it| it.to_str().ok())
            .unwrap_or_default()
    };
    text(header::CONTENT_TYPE).starts_with("application/x-www-form-urlencoded")
        && text(header::CONTENT_LENGTH)
            .parse()
            .is_ok_and(|it: usize| it <= MAX_REPLAY_BYTES)
}

/// Seconds since the Unix epoch.
pub(crate) fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

fn unavailable(reason: ReasonCode, message: String) -> Refusal {
    Refusal {
        retry_after: Some(RETRY_AFTER),
        ..Refusal::new(StatusCode::SERVICE_UNAVAILABLE, reason, message)
    }
}

/// Converts a failed mint to a refusal: 429 or 503 if it is temporary, because SDKs retry those,
/// and otherwise 403.
fn mint_refusal(error: Error) -> Refusal {
    let refusal = match &error {
        Error::Refused(refusal) => Some(refusal),
        Error::Unavailable { refusal, .. } => {
            (refusal.as_deref()).filter(|it| it.reason == reasons::RATE_LIMITED)
        }
        _ => None,
    };
    let Some(refusal) = refusal else {
        let message = format!("cannot get a token for this call: {error}");
        return unavailable(ReasonCode::CLUSTER_UNREACHABLE, message);
    };
    let status = match (&*refusal.reason, refusal.retry_after) {
        (reasons::RATE_LIMITED, _) | (_, Some(_)) => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::FORBIDDEN,
    };
    // For a suspended agent, omit the cluster's advice to ask a responder, because it is often the
    // user who suspended the agent.
    let message = match &*refusal.reason {
        reason @ reasons::AGENT_SUSPENDED => format!("{} [{reason}]", refusal.message),
        _ => refusal.to_string(),
    };
    Refusal {
        retry_after: refusal.retry_after,
        ..Refusal::relayed(status, &refusal.reason, message)
    }
}

/// Removes hop-by-hop headers, and returns whether the request asked for a WebSocket. Other
/// upgrades are ignored.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let is = |name, value: &str| {
        (headers.get(name)).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
    };
    let (is_websocket, has_trailers) =
        (is(header::UPGRADE, "websocket"), is(header::TE, "trailers"));
    let listed = headers.get_all(header::CONNECTION).iter();
    let listed = listed.flat_map(|it| it.to_str().unwrap_or_default().split(','));
    let listed: Vec<HeaderName> = listed.filter_map(|it| it.trim().parse().ok()).collect();
    for name in listed.into_iter().chain(HOP_BY_HOP) {
        headers.remove(name);
    }
    if !has_trailers {
        headers.remove(header::TE);
    }
    is_websocket
}

/// Copies a WebSocket's bytes. If one side fails, the other is dropped without a closing handshake.
/// `inspect` sees what the program receives.
pub(crate) async fn relay(program: OnUpgrade, gateway: OnUpgrade, inspect: impl FnMut(&[u8])) {
    if let Ok((program, gateway)) = tokio::try_join!(program, gateway) {
        let (mut program, mut gateway) = (
            TokioIo::new(program),
            InspectReader::new(TokioIo::new(gateway), inspect),
        );
        let _ = tokio::io::copy_bidirectional(&mut program, &mut gateway).await;
    }
}

#[cfg(test)]
mod tests;
