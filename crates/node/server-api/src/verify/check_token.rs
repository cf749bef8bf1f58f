//! Authentication with a check token. An agent that serves an audience mints this bearer token for
//! itself, and presents it when it asks a node to introspect its callers' tokens (RFC 7662 §2.1).

use std::pin::pin;

use chancery_credential::{CHECKS_AUDIENCE, Restrictions};
use chancery_revocation::Presented;
use chancery_server_listener::caller::{Identity, refuse};
use chancery_wire::reasons::ReasonCode;
use futures::FutureExt as _;
use http::{HeaderMap, header};
use tonic::{Code, Status};

use crate::oauth::request::OauthRequest;

/// The token in `Authorization: Bearer`.
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

impl OauthRequest {
    /// Authenticates the request by the token in its `Authorization: Bearer` header, and returns
    /// that token's agent, or `None` if there is no such header. The token must have been minted
    /// for authenticating to the token-checking endpoints. Its signature check is cached, but
    /// revocation is checked on every request.
    pub(crate) async fn checking_agent(&self) -> Result<Option<Identity>, Status> {
        let Some(token) = bearer(&self.headers) else {
            return Ok(None);
        };
        let (context, checker) = (&self.context, &self.context.checker);
        let presented = checker.signed_tokens.read(token);
        let presented = presented.map_err(|_| invalid("it is not a token of Chancery"))?;
        let claims = presented.claims();
        if !claims.aud.is_for_checks() {
            return Err(invalid("it is for another audience"));
        }
        if !claims.is_bearer()
            || !claims.act.is_empty()
            || claims.restrictions() != Restrictions::NONE
        {
            return Err(invalid("it is bound to a key, delegated or restricted"));
        }
        if matches!(presented, Presented::Unverified(..)) {
            drop(
                context
                    .scheduler
                    .take_one(&Identity::Anyone, &context.shedding)
                    .await,
            );
        }
        // Validation has to wait if this node has not learned of the token's signing key yet. If
        // the caller's address is blocked for too many rejected requests, fail instead of waiting.
        // A waiting request would use up quota that other clients at that address need.
        let mut checking = pin!(checker.authenticate(token, presented));
        let outcome = match checking.as_mut().now_or_never() {
            Some(outcome) => outcome,
            None => {
                self.caller.check_rejections_of(&self.connection)?;
                checking.await
            }
        };
        let (signed, _) = outcome?.map_err(|reason| invalid(&reason.to_string()))?;
        Ok(Some(Identity::Agent {
            id: signed.claims().sub.clone(),
            instance: None,
        }))
    }
}

fn invalid(why: &str) -> Status {
    refuse(
        Code::Unauthenticated,
        ReasonCode::INVALID_CLIENT,
        format!("the bearer token is not a valid check token: {why}"),
        format!("request a new bearer token for the audience `{CHECKS_AUDIENCE}`").as_str(),
    )
}
