//! `/verify`: verifies the token of a service's caller.

use std::time::Duration;

use axum::{
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use chancery_client::{
    Accepted, Expectations, IncomingCall, Presented, Reason, RecordCall, Refusal, Rejected,
    Verifier, reasons,
};
use http::{HeaderMap, HeaderValue, StatusCode, header::WWW_AUTHENTICATE};

use super::{
    answer::{Problem, json},
    body,
    claims::ClaimsBody,
    follow,
    question::{VerifyParameters, unprocessable},
};
use crate::identities::Identities;

const JSON: &str = "application/json";
/// The retry delay that is suggested to a service.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) async fn verify(State(identities): State<Identities>, request: Request) -> Response {
    let answer = async {
        let has_query = request.uri().query().is_some_and(|it| !it.is_empty());
        let record = record_of(request.headers());
        let body = body::read(request, JSON).await?;
        if has_query {
            return Err(unprocessable(
                "/verify does not accept query parameters: send every requirement in the body",
            ));
        }
        let question = VerifyParameters::parse(&body)?;
        let verifier = verifier(&identities).await?;
        let accepted = validate(
            verifier,
            question.token(),
            &question.expected,
            &question.presented(),
            &question.call(record?),
        )
        .await?;
        let claims = ClaimsBody::of(&accepted);
        Ok::<_, Problem>(if question.follows() {
            follow::answer(&claims, verifier.clone(), accepted.clone())
        } else {
            json(StatusCode::OK, &claims)
        })
    };
    answer.await.unwrap_or_else(IntoResponse::into_response)
}

/// Reads `Chancery-Report`. It is a header because earlier releases refuse unknown JSON members.
fn record_of(headers: &HeaderMap) -> Result<RecordCall, Problem> {
    match headers.get("chancery-report").map(HeaderValue::as_bytes) {
        None => Ok(RecordCall::Now),
        Some(b"deferred") => Ok(RecordCall::IfRefused),
        Some(b"none") => Ok(RecordCall::Recheck),
        Some(_) => Err(unprocessable(
            "`Chancery-Report` must be `deferred` or `none`",
        )),
    }
}

/// Returns the verifier. At startup it waits up to a second for the verifier to reach a node.
pub(super) async fn verifier(identities: &Identities) -> Result<&Verifier, Problem> {
    let checking = &identities.verifier;
    checking.started(RETRY_AFTER).await;
    checking.get().ok_or_else(|| {
        if let Some(problem) = checking.refusal().as_ref().and_then(over_quota) {
            return problem;
        }
        if checking.is_awaited() {
            let description = "the workload agent is still waiting for the cluster to say which identity its \
                 profile belongs to: try again";
            return Problem::unavailable(RETRY_AFTER, description);
        }
        Problem::new(
            StatusCode::NOT_IMPLEMENTED,
            "server_error",
            "the workload agent cannot verify tokens without a service identity: also pass a \
             service's profile when you start the workload agent",
        )
    })
}

/// The verifier, if it has reached a node since the start.
pub(super) async fn ready_verifier(identities: &Identities) -> Result<&Verifier, Problem> {
    let verifier = verifier(identities).await?;
    let why = "the workload agent has not reached a node yet: try again";
    (verifier.ready(Duration::ZERO).await).map_err(|_| {
        let quota = verifier.refusal().as_ref().and_then(over_quota);
        quota.unwrap_or_else(|| Problem::unavailable(RETRY_AFTER, why))
    })?;
    Ok(verifier)
}

/// The error for a node's refusal of the service itself, if a quota is the cause.
fn over_quota(refusal: &Refusal) -> Option<Problem> {
    let reason = refusal.reason.as_str();
    [reasons::TOO_MANY_CONNECTIONS, reasons::TOO_MANY_IN_FLIGHT].contains(&reason).then(|| {
        let why = format!(
            "this service cannot verify tokens, because it has used up its quota at the cluster \
             ({reason}): its operator should run `chancery doctor`"
        );
        Problem::unavailable(RETRY_AFTER, why)
    })
}

/// Validates a request's token. On failure, returns the response that the service should send to
/// its caller.
pub(super) async fn validate(
    verifier: &Verifier,
    token: Option<&str>,
    expected: &Expectations,
    presented: &Presented<'_>,
    call: &IncomingCall<'_>,
) -> Result<Accepted, Problem> {
    if !token.is_some_and(is_token) && call.record != RecordCall::Recheck {
        verifier.record_unreadable(&expected.audience, call.method, token.is_none());
    }
    let Some(token) = token else {
        let description = "the request has no token: send one as `Authorization: Bearer TOKEN`";
        let problem = Problem::new(StatusCode::UNAUTHORIZED, "invalid_token", description);
        // The challenge for a request without a token has no error code (RFC 6750 §3.1).
        return Err(problem.about_token(Some(HeaderValue::from_static("Bearer"))));
    };
    if !is_token(token) {
        return Err(unreadable());
    }
    let judged = verifier.admit(token, expected, presented, call).await;
    judged.map_err(|rejected| {
        tracing::debug!(resource = %expected.audience, why = %rejected, "a token was not accepted");
        let refusal = verifier.refusal().filter(|_| rejected == Rejected::Stale);
        match refusal.as_ref().and_then(over_quota) {
            Some(problem) => problem.about_token(None),
            None => problem(&rejected),
        }
    })
}

/// The error for a malformed token.
fn unreadable() -> Problem {
    let description = "the token cannot be read: send one as `Authorization: Bearer TOKEN`";
    let challenge = HeaderValue::from_static("Bearer error=\"invalid_request\"");
    Problem::bad_request("invalid_request", description).about_token(Some(challenge))
}

/// Whether `text` is non-empty and has only `b64token` characters (RFC 6750 §2.1).
fn is_token(text: &str) -> bool {
    let is_one = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte);
    !text.is_empty() && text.bytes().all(is_one)
}

/// Converts a rejection to an error that is safe to show the caller, with the same status and
/// challenge as the SDK uses.
pub(super) fn problem(rejected: &Rejected) -> Problem {
    let answer: Response = rejected.to_http();
    let challenge = answer.headers().get(WWW_AUTHENTICATE).cloned();
    let problem = match rejected {
        Rejected::InsufficientScope(scope) => Problem::new(
            answer.status(),
            "insufficient_scope",
            format!("the token does not have the scope `{scope}`: get a token with that scope"),
        ),
        Rejected::InvalidProof(_) => Problem::new(
            answer.status(),
            "invalid_dpop_proof",
            "the proof in the DPoP header is not accepted: create a new proof for each request",
        ),
        Rejected::Throttled { retry_after } => Problem::throttled(
            *retry_after,
            "the agent is throttled: try again after the seconds in `Retry-After`",
        ),
        Rejected::ToolCall(why) => {
            Problem::new(answer.status(), "tool_call_not_allowed", why.to_string())
        }
        Rejected::Refused(Reason::NotForOneRequest) => Problem::new(
            answer.status(),
            "invalid_token",
            "this service needs a token that is bound to the request: get one for each request",
        ),
        Rejected::NotSingleUse => {
            Problem::new(answer.status(), "invalid_token", rejected.to_string())
        }
        Rejected::Stale | Rejected::Unsure => Problem::unavailable(
            std::time::Duration::from_secs(1),
            "the token cannot be verified at the moment: try again",
        ),
        _ => Problem::new(answer.status(), "invalid_token", rejected.text_for_caller()),
    };
    problem.about_token(challenge)
}
