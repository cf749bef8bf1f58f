//! Token revocation (RFC 7009), by the token's agent or by an operator.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use chancery_server_listener::caller::{reason_of, refuse};
use chancery_wire::{
    reasons::{self, ReasonCode},
    v1::{self, revocation_service_server::RevocationService},
};
use tonic::{Code, Request, Status};

use super::{OauthContext, request::OauthRequest};

const REVOKE: &str = "/chancery.v1.RevocationService/Revoke";
/// The reason codes that mean that the input cannot be a valid token: it is malformed, or its
/// signing key has expired.
const NOTHING_TO_REVOKE: [&str; 2] = [reasons::INVALID_FIELD, reasons::ISSUER_UNKNOWN];

pub(super) async fn serve(
    State(context): State<Arc<OauthContext>>,
    mut request: OauthRequest,
) -> Response {
    let outcome = revoke(context, &mut request).await;
    request.answer(outcome)
}

async fn revoke(context: Arc<OauthContext>, request: &mut OauthRequest) -> Result<(), Status> {
    let caller = request.client(REVOKE).await?;
    let token = request.form.required("token")?;
    let mut message = Request::new(v1::RevokeRequest {
        credential: Some(v1::revoke_request::Credential::Token(token_in(&token))),
        // An OAuth client has no way to learn that verifiers are still outstanding.
        meta: Some(v1::CommandMeta {
            wait: v1::Wait::Nodes.into(),
            ..v1::CommandMeta::default()
        }),
    });
    message.extensions_mut().insert(caller);
    match context.revocations.revoke(message).await {
        Ok(answer) => enforced(answer.get_ref()),
        // Revoking a token that is already invalid counts as success (RFC 7009 §2.2).
        Err(refusal) if NOTHING_TO_REVOKE.contains(&&*reason_of(&refusal)) => Ok(()),
        Err(refusal) => Err(refusal),
    }
}

/// Strips a byte order mark, quotes, `Bearer` and line endings from a token. A malformed token gets
/// a 200 response, so the sender would not notice such a mistake.
fn token_in(text: &str) -> String {
    // A JWT begins with the base64url of `{"`.
    let from_start = text.find("eyJ").and_then(|start| text.get(start..));
    (from_start.unwrap_or(text).chars())
        .filter(|letter| !letter.is_ascii_whitespace())
        .take_while(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(*letter))
        .collect()
}

/// Fails with `NOT_ENFORCED` unless all nodes enforce the revocation, because a 200 response
/// promises that (RFC 7009 §2).
fn enforced(answer: &v1::RevokeResponse) -> Result<(), Status> {
    let committed = answer.committed.as_ref();
    let enforcement = committed.and_then(|committed| committed.enforcement.as_ref());
    if enforcement.is_some_and(|enforcement| enforcement.state() == v1::EnforcementState::Enforced)
    {
        return Ok(());
    }
    Err(refuse(
        Code::Unavailable,
        ReasonCode::NOT_ENFORCED,
        "the token is revoked, but some nodes may still accept it briefly",
        "send the request again: it succeeds once no node accepts the token",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_is_not_confirmed_while_a_node_may_accept_the_token() {
        let answer = |state: v1::EnforcementState| v1::RevokeResponse {
            committed: Some(v1::Committed {
                enforcement: Some(v1::Enforcement {
                    state: state.into(),
                    ..v1::Enforcement::default()
                }),
                ..v1::Committed::default()
            }),
            ..v1::RevokeResponse::default()
        };
        assert!(enforced(&answer(v1::EnforcementState::Enforced)).is_ok());
        let early = enforced(&answer(v1::EnforcementState::Committed)).unwrap_err();
        assert_eq!(early.code(), Code::Unavailable);
    }
}
