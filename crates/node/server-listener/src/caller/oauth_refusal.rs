//! Refusals as OAuth error responses (RFC 6749 §5.2).

use axum::{Json, response::IntoResponse};
use chancery_wire::reasons;
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;
use tonic::{Code, Status, body::Body};
use tonic_types::StatusExt;

use crate::caller::{cause_of, http_status, reason_of};

/// The default `Retry-After` of a temporary OAuth error, in seconds.
const PAUSE_S: u64 = 1;

#[derive(Serialize)]
struct ErrorBody<'a> {
    error: &'a str,
    error_description: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
    /// Whether the cause is a suspension, a removal or a revocation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stopped: bool,
}

/// Converts a gRPC error status into an OAuth error response.
pub fn refusal(status: &Status) -> Response<Body> {
    let details = status.get_error_details();
    let reason = reason_of(status);
    let (code, error) = error_of(status.code(), &reason);
    let remedy = details
        .localized_message()
        .map_or("", |text| text.message.as_str());
    let body = ErrorBody {
        error,
        error_description: description(status.message(), remedy),
        reason: &reason,
        stopped: reasons::means_stop(&reason, &cause_of(status)),
    };
    let mut response = (code, Json(body)).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if error == "temporarily_unavailable" {
        let pause = details.retry_info().and_then(|info| info.retry_delay);
        let seconds = pause.map_or(PAUSE_S, |pause| {
            pause.as_secs() + u64::from(pause.subsec_nanos() > 0)
        });
        headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response.map(Body::new)
}

/// The HTTP status and OAuth error code. Both matter: some clients discard their credentials on
/// `invalid_client`, and none retries the other 400 errors.
fn error_of(code: Code, reason: &str) -> (StatusCode, &'static str) {
    let named = match reason {
        reasons::USE_DPOP_NONCE => Some("use_dpop_nonce"),
        reasons::INVALID_DPOP_PROOF => Some("invalid_dpop_proof"),
        // A concurrent change caused this, so a retry can succeed.
        reasons::AUTHORISED_AHEAD | reasons::PLATFORM_CHANGED => {
            return (StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable");
        }
        // The client may get a token, but only one that is bound to a key.
        reasons::BEARER_NOT_GRANTED => Some("invalid_request"),
        reasons::INVALID_TARGET
        | reasons::AUDIENCE_NOT_DELEGATED
        | reasons::ONWARD_NOT_DELEGATED => Some("invalid_target"),
        reasons::INVALID_SCOPE
        | reasons::NOT_GRANTED
        | reasons::PERSON_NOT_GRANTED
        | reasons::SCOPE_NOT_DELEGATED
        | reasons::TOOL_CALLS_NOT_GRANTED
        | reasons::TOOL_CALLS_NOT_DELEGATED => Some("invalid_scope"),
        reasons::INVALID_AUTHORIZATION_DETAILS => Some("invalid_authorization_details"),
        reasons::UNSUPPORTED_GRANT_TYPE => Some("unsupported_grant_type"),
        reasons::SUBJECT_TOKEN_NOT_IN_FORCE
        | reasons::SUBJECT_TOKEN_FOR_ONE_REQUEST
        | reasons::AGENT_IN_CHAIN
        | reasons::AGENT_UNKNOWN
        | reasons::CHAIN_TOO_LONG
        | reasons::DELEGATION_TOO_DEEP
        | reasons::MAY_NOT_ACT
        | reasons::PERSON_SUSPENDED
        | reasons::TENANT_NOT_DELEGATED
        | reasons::PLATFORM_UNKNOWN
        | reasons::PLATFORM_NO_RULE
        | reasons::PLATFORM_TOKEN_INVALID
        | reasons::PLATFORM_TOKEN_GONE
        | reasons::PLATFORM_TOKEN_BARRED => Some("invalid_grant"),
        _ => None,
    };
    if let Some(error) = named {
        return (StatusCode::BAD_REQUEST, error);
    }
    match code {
        Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "invalid_client"),
        Code::PermissionDenied => (StatusCode::BAD_REQUEST, "unauthorized_client"),
        Code::ResourceExhausted | Code::Unavailable | Code::DeadlineExceeded => {
            (http_status(code), "temporarily_unavailable")
        }
        Code::Unknown | Code::Internal | Code::DataLoss => (http_status(code), "server_error"),
        _ => (StatusCode::BAD_REQUEST, "invalid_request"),
    }
}

/// What happened and what to do, in the characters that an error description may have.
fn description(message: &str, remedy: &str) -> String {
    let text = match remedy {
        "" => message.to_owned(),
        remedy => format!("{message}; {remedy}"),
    };
    let allowed = |character| match character {
        '"' => '\'',
        '\\' => '/',
        ' '..='~' => character,
        _ => '?',
    };
    text.chars().map(allowed).collect()
}

#[cfg(test)]
mod tests {
    use chancery_wire::reasons::ReasonCode;

    use super::*;
    use crate::caller::refuse;

    #[tokio::test]
    async fn an_error_description_has_the_remedy_and_only_allowed_characters() {
        let status = refuse(
            Code::PermissionDenied,
            ReasonCode::AGENT_SUSPENDED,
            "`Jürgen\\\"s` is\nsuspended",
            "ask a responder",
        );
        let response = refusal(&status);
        assert_eq!(response.status(), StatusCode::BAD_REQUEST);
        let body = axum::body::to_bytes(axum::body::Body::new(response.into_body()), 4096);
        let json: serde_json::Value = serde_json::from_slice(&body.await.unwrap()).unwrap();
        assert_eq!(
            json,
            serde_json::json!({
                "error": "unauthorized_client",
                "error_description": "`J?rgen/'s` is?suspended; ask a responder",
                "reason": "AGENT_SUSPENDED",
                "stopped": true,
            })
        );
    }

    #[test]
    fn only_temporary_oauth_errors_have_a_retry_after_header() {
        let retried = refusal(&refuse(Code::Unavailable, ReasonCode::STALE, "too old", ""));
        assert_eq!(retried.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(retried.headers()[header::RETRY_AFTER], "1");
        let changed = refuse(
            Code::FailedPrecondition,
            ReasonCode::PLATFORM_CHANGED,
            "changed",
            "",
        );
        assert_eq!(refusal(&changed).headers()[header::RETRY_AFTER], "1");
        let final_one = refusal(&refuse(
            Code::PermissionDenied,
            ReasonCode::NOT_GRANTED,
            "no",
            "",
        ));
        assert_eq!(final_one.headers().get(header::RETRY_AFTER), None);
    }
}
