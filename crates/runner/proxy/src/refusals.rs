//! Gets the cause of a refusal to the user, whom many programs tell late or never.

use std::{
    mem,
    pin::Pin,
    sync::OnceLock,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use chancery_client::{
    reasons::{self, ReasonCode},
    v1,
};
use chancery_connection::{
    ApiKind, MESSAGE_PREFIX, REASON_HEADER, Refusal, account::has_account, api_kind,
    challenge::missing_scopes,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Frame;
use serde_json::Value;

use crate::{
    Alert, BoxError, SharedTraffic,
    body::{Body, full, refuse},
};

/// Used in place of a reason code when the outside API rejects a connection's key. That refusal is
/// not Chancery's, so it has no code.
const REJECTED_KEY: &str = "rejected key";

/// Marks a response in which the outside API returned status 401. It holds the connection whose key
/// was sent.
#[derive(Clone)]
pub(crate) struct Unauthorized(pub(crate) v1::ConnectionSpec);

/// A refusal that the user has to act on.
#[derive(Clone, Debug, Default)]
pub struct RefusedCall {
    /// The reason code.
    pub reason: String,
    /// The cause and the remedy. Treat it as untrusted text, because the program and the API can
    /// influence it.
    pub message: String,
    /// The connection's name, if it is known.
    pub connection: Option<String>,
    /// Set only if the call was refused because no grant allows it. Holds the name of the call's
    /// first operation or of its MCP tool, or an empty string if it has neither.
    pub operation: Option<String>,
    /// The narrowest grant that would allow the call. It is derived from the request alone.
    pub grant: Option<String>,
}

/// A callback that is called for every refusal, including repeats of the same refusal.
pub type OnRefusal = Box<dyn Fn(Alert, RefusedCall) + Send + Sync>;

/// Returns the remedy for status 401 from a connection's API, or `None` if the connection has no
/// stored key. `may_be_users` says whether `chancery run` may have taken the key from the user's
/// environment.
#[must_use]
pub fn rejected_key(spec: &v1::ConnectionSpec, may_be_users: bool) -> Option<String> {
    let has_key = spec.upstreams.iter().any(|it| it.credential.is_some());
    (has_key && spec.provider.is_none()).then_some(())?;
    let rotate = format!("chancery connection rotate {} --secret-file -", spec.name);
    let renew = match api_kind(spec) {
        ApiKind::GitHub => {
            "set a new GH_TOKEN (or run `gh auth login`, if the token came from `gh`)"
        }
        _ => "set the new key in its variable",
    };
    Some(match may_be_users {
        true => format!(
            "If `chancery run` took the key from you, {renew}, and start again on a terminal. Otherwise run: {rotate}"
        ),
        false => format!("To replace the key, run: {rotate}"),
    })
}

/// The clients that hide an ordinary refusal, or keep retrying it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientKind {
    /// Shows the body of an error only if it is plain text.
    Git,
    /// Git, while it sends a pack. It shows only what comes in its own protocol, with status 200.
    GitPush,
    /// Waits after a 429, for up to the whole `Retry-After`, and gives up after a 402.
    CodingAgent,
    /// A coding agent that also gives up at a broken stream, and so never learns of a suspension.
    GeminiCli,
    /// Slack's SDK for Node.js retries for half an hour unless an error has status 200.
    SlackForNode,
    /// Stripe's SDKs fail to parse an `error` that is not an object.
    Stripe,
    Other,
}

impl ClientKind {
    pub(crate) fn of(request: &HeaderMap) -> Self {
        let name = request
            .get(header::USER_AGENT)
            .and_then(|it| it.to_str().ok());
        let is_push = (request.get(header::CONTENT_TYPE))
            .is_some_and(|it| it == "application/x-git-receive-pack-request");
        match name.unwrap_or_default() {
            name if name.starts_with("git/") && is_push => Self::GitPush,
            name if name.starts_with("git/") => Self::Git,
            name if name.contains("@slack:web-api/") => Self::SlackForNode,
            name if name.starts_with("Stripe/") => Self::Stripe,
            name if name.starts_with("GeminiCLI") => Self::GeminiCli,
            name if ["codex", "opencode/"].iter().any(|it| name.starts_with(it)) => {
                Self::CodingAgent
            }
            _ => Self::Other,
        }
    }
}

/// A message on git's progress channel, and the report of a failed push (gitprotocol-pack(5)).
fn failed_push(message: &str) -> String {
    let packet = |data: &str| format!("{:04x}{data}", data.len() + 4);
    let progress = packet(&format!("\x02Chancery: {message:.8000}\n"));
    let report = packet(&format!(
        "\x01{}0000",
        packet("unpack refused by Chancery\n")
    ));
    format!("{progress}{report}0000")
}

/// Reports refusals to the user.
#[derive(Default)]
pub(crate) struct Refusals {
    pub(crate) on_refusal: OnceLock<OnRefusal>,
    fails_at_budget: bool,
    pub(crate) traffic: SharedTraffic,
}

impl Refusals {
    pub(crate) fn new(fails_at_budget: bool) -> Self {
        Self {
            fails_at_budget,
            ..Self::default()
        }
    }

    /// Reports a refusal that a retry would not cure, and adapts it to the client. An API's own
    /// response is returned as it is, unless it is [cut](explain_cut).
    pub(crate) async fn deliver(
        &self,
        mut response: Response<Body>,
        client: ClientKind,
        spec: Option<&v1::ConnectionSpec>,
    ) -> Response<Body> {
        let reason = response.headers().get(REASON_HEADER);
        let Some(reason) = reason.and_then(|it| it.to_str().ok()).map(str::to_owned) else {
            self.report_missing_scopes(&response, spec);
            if let Some(Unauthorized(spec)) = response.extensions().get()
                && let Some(remedy) = rejected_key(spec, self.fails_at_budget)
            {
                let name = &spec.name;
                let message = format!(
                    "the API rejected the key of the connection {name} (status 401). {remedy}"
                );
                self.report(REJECTED_KEY, &message);
            }
            return explain_cut(response, client, spec);
        };
        if !is_mcp_probe(&reason) {
            *self
                .traffic
                .lock()
                .refusals
                .entry(reason.clone())
                .or_default() += 1;
        }
        if client == ClientKind::Git {
            let text = HeaderValue::from_static("text/plain");
            response.headers_mut().insert(header::CONTENT_TYPE, text);
        }
        let is_reported = needs_user(response.status(), &reason);
        if !is_reported && client != ClientKind::Stripe {
            return response;
        }
        let (mut head, body) = response.into_parts();
        let body = body
            .collect()
            .await
            .map(|it| it.to_bytes())
            .unwrap_or_default();
        if body.is_empty() {
            head.headers.remove(header::CONTENT_LENGTH);
        }
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = match message_in(&json) {
            Some(message) => message,
            // The response to a `HEAD` request.
            None if body.is_empty() => &reason,
            // "Method not found": an MCP client continues without an optional method.
            None => return Response::from_parts(head, full(body)),
        };
        if is_reported {
            let lacks_grant = matches!(
                &*reason,
                reasons::CALL_NOT_GRANTED | reasons::TOOL_CALL_NOT_ALLOWED
            );
            let details = head.extensions.remove().filter(|_| lacks_grant);
            self.report_call(RefusedCall {
                reason: reason.clone(),
                message: message.to_owned(),
                connection: spec.map(|it| it.name.clone()),
                ..details.unwrap_or_default()
            });
        }
        let must_not_wait = matches!(client, ClientKind::CodingAgent | ClientKind::GeminiCli)
            || self.fails_at_budget && client == ClientKind::Other;
        match client {
            ClientKind::Stripe => {
                let code = reason.to_ascii_lowercase();
                let message = format!("{MESSAGE_PREFIX}{message}");
                let body = serde_json::json!({ "error": { "code": code, "message": message } });
                head.headers.remove(header::CONTENT_LENGTH);
                return Response::from_parts(head, full(body.to_string().into()));
            }
            _ if must_not_wait
                && reason == reasons::BUDGET_EXHAUSTED
                && json.get("jsonrpc").is_none() =>
            {
                // The body is rewritten too, because these clients look for a rate limit in it.
                let message =
                    format!("{message}. To raise it, run `chancery refusals` in another terminal");
                let refusal = Refusal::relayed(StatusCode::PAYMENT_REQUIRED, &reason, message);
                let mut response = refuse(&refusal, spec);
                // opencode retries five times if it finds `500` in the message, as in a limit of 5000.
                response
                    .headers_mut()
                    .insert("retry-after-ms", HeaderValue::from_static("100"));
                return response;
            }
            ClientKind::GitPush => {
                let result = HeaderValue::from_static("application/x-git-receive-pack-result");
                head.status = StatusCode::OK;
                head.headers.insert(header::CONTENT_TYPE, result);
                head.headers.remove(header::CONTENT_LENGTH);
                return Response::from_parts(head, full(failed_push(message).into()));
            }
            ClientKind::SlackForNode
                if json.get("ok").is_some() && !head.status.is_server_error() =>
            {
                head.status = StatusCode::OK;
                head.headers.remove(header::RETRY_AFTER);
            }
            _ => {}
        }
        Response::from_parts(head, full(body))
    }

    fn report_missing_scopes(&self, response: &Response<Body>, spec: Option<&v1::ConnectionSpec>) {
        if let Some((scopes, spec)) = missing_scopes(response).zip(spec)
            && has_account(spec)
        {
            let name = &spec.name;
            let message = format!(
                "the API needs a scope that the account {name} lacks. To add it, run: chancery \
                 connection login {name} --add-scope='{scopes}'"
            );
            self.report("insufficient_scope", &message);
        }
    }

    /// Reports the `error` event with which a gateway refuses a message on a WebSocket. It is
    /// recognized if it arrives alone, as it does unless another response is being streamed.
    pub(crate) fn inspect_websocket(&self, received: &[u8]) {
        // An unfragmented text frame with a 16-bit length (RFC 6455 §5.2).
        if let [0x81, 126, _, _, payload @ ..] = received
            && payload.starts_with(br#"{"error":"#)
            && let Ok(event) = serde_json::from_slice::<Value>(payload)
            && let Some(code) = event.pointer("/error/code").and_then(Value::as_str)
            && let Some(message) = message_in(&event)
        {
            self.report(&code.to_ascii_uppercase(), message);
        }
    }

    /// Counts and reports the proxy's own refusal of a message on a WebSocket.
    pub(crate) fn count_and_report(&self, refusal: &Refusal) {
        *self
            .traffic
            .lock()
            .refusals
            .entry(refusal.reason.clone())
            .or_default() += 1;
        self.report(&refusal.reason, &refusal.message);
    }

    /// Reports a refusal to the user, given its reason code and message. Use this only if the
    /// response does not go through [`Self::deliver`], which does its own reporting.
    pub(crate) fn report(&self, reason: &str, message: &str) {
        self.report_call(RefusedCall {
            reason: reason.to_owned(),
            message: message.to_owned(),
            ..RefusedCall::default()
        });
    }

    /// Reports why an isolated program cannot reach a host. Skips `HOST_BLOCKED`, which the egress
    /// policy reports itself, and `TUNNEL_FAILED`, which is a network error and not a refusal.
    pub(crate) fn report_direct(&self, refusal: &Refusal) {
        if !matches!(
            &*refusal.reason,
            reasons::HOST_BLOCKED | reasons::TUNNEL_FAILED
        ) {
            self.report(&refusal.reason, &refusal.message);
        }
    }

    fn report_call(&self, call: RefusedCall) {
        let alert = match &*call.reason {
            reasons::BUDGET_EXHAUSTED => Alert::Budget,
            reasons::CALL_NEEDS_APPROVAL => Alert::HeldCall,
            REJECTED_KEY => Alert::RejectedKey,
            _ => Alert::Call,
        };
        if let Some(report) = self.on_refusal.get() {
            report(alert, call);
        }
    }
}

/// Makes a stream to Gemini CLI end with a bare JSON error if it is cut. Google's SDK raises an
/// error for that wherever the cut falls. The CLI then retries, and shows the refusal if it gets one.
fn explain_cut(
    response: Response<Body>,
    client: ClientKind,
    spec: Option<&v1::ConnectionSpec>,
) -> Response<Body> {
    let headers = response.headers();
    let applies = client == ClientKind::GeminiCli
        && spec.is_some_and(|it| it.error_format == "gemini")
        && headers
            .get(header::CONTENT_TYPE)
            .is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"))
        && !headers.contains_key(header::CONTENT_LENGTH)
        && !headers.contains_key(header::CONTENT_ENCODING);
    if !applies {
        return response;
    }
    let refusal = Refusal::new(
        StatusCode::BAD_GATEWAY,
        ReasonCode::GATEWAY_INTERRUPTED,
        "the response was cut off",
    );
    let error = refusal.response(spec).into_body();
    response.map(|body| InBandError { body, error }.boxed_unsync())
}

/// A body that ends with `error` instead of failing.
struct InBandError {
    body: Body,
    error: Bytes,
}

impl hyper::body::Body for InBandError {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Err(_)) => {
                self.body = full(Bytes::new());
                Some(Ok(Frame::data(mem::take(&mut self.error))))
            }
            frame => frame,
        })
    }
}

/// Whether somebody has to act before the call can succeed.
fn needs_user(status: StatusCode, reason: &str) -> bool {
    match reason {
        reasons::BUDGET_EXHAUSTED
        | reasons::ADDRESS_NOT_ALLOWED
        | reasons::PROVIDER_REFUSED
        | reasons::SECRET_UNAVAILABLE => true,
        _ if is_mcp_probe(reason) => false,
        _ => !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS,
    }
}

/// MCP clients probe for OAuth metadata and event streams, and replace lost sessions.
fn is_mcp_probe(reason: &str) -> bool {
    matches!(
        reason,
        reasons::NOT_MCP_PATH | reasons::METHOD_NOT_ALLOWED | reasons::UNKNOWN_MCP_SESSION
    )
}

/// A refusal's message, wherever the API's error format has it.
fn message_in(json: &Value) -> Option<&str> {
    match json {
        Value::String(text) => text.strip_prefix(MESSAGE_PREFIX),
        Value::Array(items) => items.iter().find_map(message_in),
        Value::Object(fields) => fields.values().find_map(message_in),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::mpsc::{Receiver, channel},
        time::Duration,
    };

    use super::*;

    fn reporter() -> (Refusals, Receiver<String>) {
        let ((sender, notes), refusals) = (channel(), Refusals::default());
        let report = move |_, call: RefusedCall| sender.send(call.message).unwrap();
        let _ = refusals.on_refusal.set(Box::new(report));
        (refusals, notes)
    }

    #[tokio::test]
    async fn only_clients_that_would_hang_get_another_status() {
        let slack = "@slack:bolt/4.0 @slack:web-api/8.8.0 node/24.0.0";
        for (client, format, status, reason, expected, is_reported) in [
            (
                "codex_exec/0.177.3",
                "openai",
                429,
                "BUDGET_EXHAUSTED",
                402,
                true,
            ),
            (
                "opencode/1.19.5",
                "anthropic",
                429,
                "BUDGET_EXHAUSTED",
                402,
                true,
            ),
            (
                "opencode/1.19.5",
                "openai",
                429,
                "BUDGET_RESERVED",
                429,
                false,
            ),
            (
                "OpenAI/Python 3.76.1",
                "openai",
                429,
                "BUDGET_EXHAUSTED",
                429,
                true,
            ),
            (slack, "slack", 403, "CALL_NOT_GRANTED", 200, true),
            (slack, "slack", 429, "BUDGET_EXHAUSTED", 200, true),
            (slack, "slack", 503, "GATEWAY_FULL", 503, false),
            (slack, "slack", 503, "SECRET_UNAVAILABLE", 503, true),
            ("curl/8", "openai", 502, "ADDRESS_NOT_ALLOWED", 502, true),
            (slack, "", 403, "CALL_NOT_GRANTED", 403, true),
            ("curl/8", "slack", 403, "CALL_NOT_GRANTED", 403, true),
        ] {
            let spec = v1::ConnectionSpec {
                error_format: format.to_owned(),
                ..v1::ConnectionSpec::default()
            };
            let refusal = Refusal {
                retry_after: Some(Duration::from_secs(60)),
                ..Refusal::relayed(StatusCode::from_u16(status).unwrap(), reason, "why")
            };
            let request =
                HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static(client))]);
            let (refusals, notes) = reporter();
            let response = refuse(&refusal, Some(&spec));
            let response = refusals
                .deliver(response, ClientKind::of(&request), Some(&spec))
                .await;
            assert_eq!(response.status().as_u16(), expected, "{client} {reason}");
            assert_eq!(response.headers()[REASON_HEADER], reason);
            assert_eq!(
                response.headers().contains_key(header::RETRY_AFTER),
                status == expected
            );
            assert_eq!(
                notes.try_recv().ok().as_deref(),
                is_reported.then_some("why")
            );
        }
    }

    #[tokio::test]
    async fn only_gemini_cli_gets_a_cut_stream_as_an_error_in_the_body() {
        let spec = v1::ConnectionSpec {
            error_format: "gemini".to_owned(),
            ..v1::ConnectionSpec::default()
        };
        for (client, content_type, is_in_band) in [
            (ClientKind::GeminiCli, "text/event-stream", true),
            (ClientKind::GeminiCli, "application/json", false),
            (ClientKind::Other, "text/event-stream", false),
        ] {
            let frames = [
                Ok(Frame::data(Bytes::from("data: {}\n\n"))),
                Err(BoxError::from("cut")),
            ];
            let body = http_body_util::StreamBody::new(futures::stream::iter(frames));
            let response = Response::builder()
                .header(header::CONTENT_TYPE, content_type)
                .body(body.boxed_unsync());
            let (refusals, _notes) = reporter();
            let response = refusals
                .deliver(response.unwrap(), client, Some(&spec))
                .await;
            let received = response.into_body().collect().await.ok();
            let has_error =
                received.map(|it| it.to_bytes().starts_with(b"data: {}\n\n{\"error\":"));
            assert_eq!(
                has_error,
                is_in_band.then_some(true),
                "{client:?} {content_type}"
            );
        }
    }
}
