//! `/verify`: verifies the token of a service's caller.

use std::time::Duration;

use axum::{
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use chancery_check_api::{
    ClaimsBody, Problem, Stated, VerifyParameters, json, problem_for, readable, unprocessable,
};
use chancery_client::{
    Accepted, Expectations, IncomingCall, Presented, RecordCall, Refusal, Rejected, Verifier,
    reasons,
};
use http::StatusCode;

use super::{body, follow};
use crate::identities::Identities;

const JSON: &str = "application/json";
/// The retry delay that is suggested to a service.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) async fn verify(State(identities): State<Identities>, request: Request) -> Response {
    let answer = async {
        let has_query = request.uri().query().is_some_and(|it| !it.is_empty());
        let stated = Stated::read(request.headers()).map_err(unprocessable);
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
            &question.call(stated?),
        )
        .await?;
        let claims = ClaimsBody::of(accepted.claims());
        Ok::<_, Problem>(if question.follows() {
            follow::answer(&claims, verifier.clone(), accepted.clone())
        } else {
            json(StatusCode::OK, &claims)
        })
    };
    answer.await.unwrap_or_else(IntoResponse::into_response)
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

/// Returns an "unavailable" error if a node refused this service because it exceeded its quota of
/// connections or requests in flight. Returns `None` for any other refusal.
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
    let token = readable(token).inspect_err(|_| {
        if call.record != RecordCall::Recheck {
            verifier.record_unreadable(&expected.audience, call.method, token.is_none());
        }
    })?;
    let validated = verifier.admit(token, expected, presented, call).await;
    validated.map_err(|rejected| {
        tracing::debug!(resource = %expected.audience, why = %rejected, "a token was not accepted");
        let refusal = verifier.refusal().filter(|_| rejected == Rejected::Stale);
        match refusal.as_ref().and_then(over_quota) {
            Some(problem) => problem.about_token(None),
            None => problem_for(&rejected, presented.key_proof.is_some()),
        }
    })
}
