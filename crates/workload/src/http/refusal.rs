//! Converts the cluster's refusal of a mint or an exchange into the error that a program gets.

use std::time::Duration;

use chancery_check_api::Problem;
use chancery_client::{Error, reasons};
use tonic::Code;

/// The `Retry-After` delay that a program gets if the cluster suggests none.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(2);

pub(super) fn problem(error: &Error) -> Problem {
    let refusal = match error {
        Error::Refused(refusal) => refusal,
        Error::Unavailable {
            refusal: Some(refusal),
            ..
        } => &**refusal,
        _ => return Problem::unavailable(RETRY_AFTER, error.to_string()),
    };
    let (text, after) = (
        error.to_string(),
        refusal.retry_after.unwrap_or(RETRY_AFTER),
    );
    let problem = match &*refusal.reason {
        reasons::RATE_LIMITED => Problem::throttled(after, text),
        _ if is_temporary(error) => Problem::unavailable(after, text),
        reasons::GRANT_SET_SUSPENDED => Problem::bad_request("invalid_target", text),
        // The cluster's remedy is a bound token, which a program cannot get here.
        reasons::BEARER_NOT_DELEGATED => Problem::denied(
            "the subject token is bound to a key, but the workload agent serves bearer tokens; \
             have the delegating agent send a bearer token",
        ),
        _ if refusal.code == Code::InvalidArgument => Problem::bad_request("invalid_request", text),
        _ => Problem::denied(text),
    };
    problem.with_reason(&refusal.reason, refusal.is_stop())
}

/// Whether the cluster is unreachable or busy, and so has not decided on the request.
pub(super) fn is_temporary(error: &Error) -> bool {
    match error {
        Error::Refused(refusal) => {
            matches!(refusal.code, Code::ResourceExhausted | Code::Unavailable)
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;
    use chancery_client::Refusal;
    use http_body_util::BodyExt as _;
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn only_suspensions_and_revocations_set_stopped_and_every_refusal_has_a_reason() {
        let (denied, exhausted) = (Code::PermissionDenied, Code::ResourceExhausted);
        let subject = "SUBJECT_TOKEN_NOT_IN_FORCE";
        let person = "PERSON_NOT_GRANTED";
        for (code, reason, cause, status, stopped) in [
            (denied, "OWNER_SUSPENDED", "", 403, true),
            (denied, "GRANT_SET_SUSPENDED", "", 400, true),
            (Code::Unauthenticated, "UNKNOWN_KEY", "", 403, true),
            (denied, subject, "AGENT_REVOKED", 403, true),
            (denied, subject, "EXPIRED", 403, false),
            (denied, subject, "", 403, false),
            (denied, person, "GRANT_SET_SUSPENDED", 403, true),
            (denied, person, "SCOPE_NOT_GRANTED", 403, false),
            (denied, "MAY_NOT_ACT", "", 403, false),
            (exhausted, "RATE_LIMITED", "", 429, false),
            (exhausted, "TOO_MANY_REJECTIONS", "", 503, false),
        ] {
            let mut refusal = Refusal::new(code, reason, "no (AGENT_REVOKED): it was revoked");
            cause.clone_into(&mut refusal.cause);
            let error = Error::Refused(refusal);
            let (head, body) = problem(&error).into_response().into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let body: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(head.status, status, "{body}");
            assert_eq!(head.headers.contains_key("retry-after"), status >= 429);
            assert_eq!(body["reason"], reason);
            assert_eq!(body["stopped"].as_bool(), stopped.then_some(true), "{body}");
        }
    }
}
