//! Refusals in the error format of the API that was called, so that its client shows the message.

use std::time::Duration;

use bytes::Bytes;
use chancery_client::{reasons::ReasonCode, v1};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use serde_json::{Value, json};

use crate::{ApiKind, api_kind};

/// The header with the reason code of a refusal. A response from an upstream server never has it.
pub const REASON_HEADER: HeaderName = HeaderName::from_static("chancery-reason");

/// The prefix of a gateway's refusal message, whichever API's error format wraps it. It must not
/// change, because already released local proxies search error responses for it.
pub const MESSAGE_PREFIX: &str = "Chancery: ";

/// A JSON-RPC error code from the range that implementations define.
const JSON_RPC_REFUSED: i32 = -32_003;
const JSON_RPC_METHOD_NOT_FOUND: i32 = -32_601;

/// For a longer wait than this, clients are told not to retry. Anthropic's SDK would otherwise
/// sleep for any `Retry-After`, even for days.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// Why the gateway or the proxy did not forward a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The HTTP status.
    pub status: StatusCode,
    /// The reason code.
    pub reason: String,
    /// What happened, and what to do.
    pub message: String,
    /// When to try again.
    pub retry_after: Option<Duration>,
    /// The `id` of the JSON-RPC request, for an MCP server.
    pub request_id: Option<Box<Value>>,
    /// Whether an MCP client is told that the method does not exist, so that it continues without it.
    pub hides_method: bool,
}

impl Refusal {
    /// A refusal without a time to retry.
    pub fn new(status: StatusCode, reason: ReasonCode, message: impl Into<String>) -> Self {
        Self::relayed(status, reason.as_str(), message)
    }

    /// A refusal with the reason code that a node, a verifier or a gateway gave.
    pub fn relayed(status: StatusCode, reason: &str, message: impl Into<String>) -> Self {
        Self {
            status,
            reason: reason.into(),
            message: message.into(),
            retry_after: None,
            request_id: None,
            hides_method: false,
        }
    }

    /// The response, in the connection's error format if the connection is known.
    ///
    /// A JSON-RPC request that is not allowed gets status 200 with a JSON-RPC error, because MCP
    /// clients end their session at other statuses.
    #[must_use]
    pub fn response(&self, spec: Option<&v1::ConnectionSpec>) -> Response<Bytes> {
        let mut response = Response::new(Bytes::from(self.body(spec).to_string()));
        if self.request_id.is_none() || self.status != StatusCode::FORBIDDEN {
            *response.status_mut() = self.status;
        }
        let headers = response.headers_mut();
        let json = HeaderValue::from_static("application/json");
        headers.insert(header::CONTENT_TYPE, json);
        if let Ok(reason) = HeaderValue::from_str(&self.reason) {
            if spec.is_some_and(|spec| spec.error_format == "aws") {
                headers.insert("x-amzn-errortype", reason.clone());
            }
            headers.insert(REASON_HEADER, reason);
        }
        if let Some(wait) = self.retry_after {
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            headers.insert(header::RETRY_AFTER, seconds.max(1).into());
            if wait > LONG_WAIT {
                headers.insert("x-should-retry", HeaderValue::from_static("false"));
            }
        }
        response
    }

    /// An `error` event for a WebSocket of the Responses and Realtime APIs. `stream_id` may be empty.
    #[must_use]
    pub fn socket_event(&self, status: u16, kind: &str, stream_id: &str) -> String {
        let mut event =
            json!({ "type": "error", "status": status, "error": self.openai_error(kind) });
        if let Some(event) = event.as_object_mut().filter(|_| !stream_id.is_empty()) {
            event.insert("stream_id".to_owned(), stream_id.into());
        }
        event.to_string()
    }

    fn openai_error(&self, kind: &str) -> Value {
        let (code, message) = (self.reason.to_ascii_lowercase(), self.marked_message());
        json!({ "type": kind, "code": code, "message": message, "param": null })
    }

    fn marked_message(&self) -> String {
        format!("{MESSAGE_PREFIX}{}", self.message)
    }

    /// The server-sent event that ends a model's stream. Anthropic's SDKs, and OpenAI's for both of its
    /// APIs, raise it as an error.
    #[must_use]
    pub fn stream_event(&self) -> String {
        let (code, message) = (self.reason.to_ascii_lowercase(), self.marked_message());
        let kind = match self.retry_after {
            Some(_) => "invalid_request_error",
            None => "rate_limit_error",
        };
        let error = self.openai_error(kind);
        let event = json!({ "type": "error", "code": code, "message": message, "param": null, "error": error });
        format!("event: error\ndata: {event}\n\n")
    }

    fn body(&self, spec: Option<&v1::ConnectionSpec>) -> Value {
        let message = self.marked_message();
        let (reason, code) = (&self.reason, self.reason.to_ascii_lowercase());
        let kind = match self.status.as_u16() {
            401 => "authentication_error",
            403 => "permission_error",
            404 => "not_found_error",
            413 => "request_too_large",
            429 => "rate_limit_error",
            500.. => "api_error",
            _ => "invalid_request_error",
        };
        if spec.map(api_kind) == Some(ApiKind::Mcp) {
            let data = json!({ "reason": reason });
            let (code, message) = match self.hides_method {
                true => (
                    JSON_RPC_METHOD_NOT_FOUND,
                    format!("Method not found. {message}"),
                ),
                false => (JSON_RPC_REFUSED, message),
            };
            let error = json!({ "code": code, "message": message, "data": data });
            return json!({ "jsonrpc": "2.0", "id": self.request_id, "error": error });
        }
        match spec.map_or("", |spec| &spec.error_format) {
            "openai" => json!({ "error": self.openai_error(kind) }),
            "anthropic" => {
                json!({ "type": "error", "error": { "type": kind, "message": message } })
            }
            "gemini" => {
                let (code, status) = (self.status.as_u16(), google_status(self.status));
                json!({ "error": { "code": code, "message": message, "status": status } })
            }
            // The proxy translates this for the AWS services that do not speak JSON.
            "aws" => json!({ "__type": reason, "message": message }),
            "github" => json!({ "message": message, "status": self.status.as_str() }),
            "slack" => {
                let metadata = json!({ "messages": [message] });
                json!({ "ok": false, "error": code, "response_metadata": metadata })
            }
            // Microsoft Graph's clients discard the message unless `error` is an object, as it is
            // in Graph's own errors.
            _ if spec.is_some_and(is_microsoft_graph) => {
                json!({ "error": { "code": code, "message": message }, "message": message })
            }
            _ => json!({ "error": code, "message": message }),
        }
    }
}

fn is_microsoft_graph(spec: &v1::ConnectionSpec) -> bool {
    (spec.upstreams.iter()).any(|it| it.host.starts_with("graph.microsoft."))
}

/// The name of the `google.rpc.Code` for an HTTP status.
const fn google_status(status: StatusCode) -> &'static str {
    match status.as_u16() {
        401 => "UNAUTHENTICATED",
        403 => "PERMISSION_DENIED",
        404 => "NOT_FOUND",
        402 | 429 => "RESOURCE_EXHAUSTED",
        500.. => "UNAVAILABLE",
        _ => "INVALID_ARGUMENT",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_has_the_message_where_its_clients_read_it() {
        let refusal = Refusal::new(
            StatusCode::FORBIDDEN,
            ReasonCode::NOT_GRANTED,
            "no \"grant\"",
        );
        for (format, mcp_path, pointer) in [
            ("openai", "", "/error/message"),
            ("anthropic", "", "/error/message"),
            ("gemini", "", "/error/message"),
            ("aws", "", "/message"),
            ("github", "", "/message"),
            ("slack", "", "/response_metadata/messages/0"),
            ("", "/mcp", "/error/message"),
            ("unknown", "", "/message"),
        ] {
            let response = refusal.response(Some(&v1::ConnectionSpec {
                error_format: format.to_owned(),
                mcp_path: mcp_path.to_owned(),
                ..v1::ConnectionSpec::default()
            }));
            let body: Value = serde_json::from_slice(response.body()).unwrap();
            assert_eq!(body.pointer(pointer).unwrap(), "Chancery: no \"grant\"");
            assert_eq!(response.status(), 403);
            assert_eq!(response.headers()[REASON_HEADER], "NOT_GRANTED");
        }
    }

    #[test]
    fn retry_after_is_rounded_up() {
        let refusal = Refusal {
            retry_after: Some(Duration::from_millis(1_001)),
            ..Refusal::new(
                StatusCode::TOO_MANY_REQUESTS,
                ReasonCode::AGENT_THROTTLED,
                "",
            )
        };
        assert_eq!(refusal.response(None).headers()["retry-after"], "2");
    }

    #[test]
    fn sdks_are_told_not_to_retry_if_retry_after_is_long() {
        for (seconds, is_told) in [(60, false), (3_600, true)] {
            let refusal = Refusal {
                retry_after: Some(Duration::from_secs(seconds)),
                ..Refusal::new(
                    StatusCode::TOO_MANY_REQUESTS,
                    ReasonCode::BUDGET_EXHAUSTED,
                    "",
                )
            };
            assert_eq!(
                refusal
                    .response(None)
                    .headers()
                    .contains_key("x-should-retry"),
                is_told
            );
        }
    }
}
