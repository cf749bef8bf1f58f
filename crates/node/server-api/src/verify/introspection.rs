//! Token introspection (RFC 7662): returns whether a token is active, and its claims.
//!
//! When the service or agent that serves a token's audience introspects the token, the node treats
//! that as one call to the service. The node records the call, throttles it, and refuses tokens
//! with restrictions that the service is not declared to check.

use std::sync::Arc;

use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_credential::{Claims, Scopes};
use chancery_enforcement::{Entry, IncomingCall, Rejected};
use chancery_machine::SystemClock;
use chancery_revocation::{Clock, Presented, Reason};
use chancery_server_listener::caller::{Identity, refuse};
use chancery_wire::reasons::{self, ReasonCode};
use http::{HeaderValue, header};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::{access::Access, checking_client::CheckingClient};
use crate::oauth::{
    OauthContext,
    form::{Form, invalid},
    narrowing::refuse_ignored,
    request::OauthRequest,
};

/// The `Accept` media type with which a client requests a signed response.
const SIGNED: &str = "application/token-introspection+jwt";
const INACTIVE: &[u8] = br#"{"active":false}"#;
/// The method name that the call log shows for a call that the node saw only as an introspection.
/// An introspection does not tell the node which method of the service was called.
const METHOD: &str = "introspect";

pub(crate) async fn serve(
    State(context): State<Arc<OauthContext>>,
    mut request: OauthRequest,
) -> Response {
    let outcome = respond(&context, &mut request).await;
    request.answer(outcome)
}

async fn respond(context: &OauthContext, request: &mut OauthRequest) -> Result<Response, Status> {
    let client = CheckingClient::of(request).await?;
    let token = request.form.required("token")?;
    let requirements = Requirements::take(&mut request.form)?;
    let said = introspect(context, &client, token.trim(), &requirements).await?;
    let said = said.unwrap_or_else(|| INACTIVE.to_vec());
    let accepts = request.headers.get_all(header::ACCEPT).iter();
    let wants_signed = { accepts }.any(|it| it.to_str().is_ok_and(|it| it.contains(SIGNED)));
    let (kind, body) = match wants_signed {
        true => (
            SIGNED,
            signed(context, &client.identity, &said)?.into_bytes(),
        ),
        false => ("application/json", said),
    };
    Ok((
        [(header::CONTENT_TYPE, HeaderValue::from_static(kind))],
        body,
    )
        .into_response())
}

/// The introspection response as a signed JWT, which the client can keep as evidence (RFC 9701).
fn signed(context: &OauthContext, client: &Identity, said: &[u8]) -> Result<String, Status> {
    let client = match client {
        Identity::Operator { name, .. } | Identity::Service { name } => name.as_str(),
        Identity::Agent { id, .. } | Identity::Person { id } => id.as_str(),
        Identity::Anyone => "",
    };
    let settings = context.replica.settings();
    let claims = json!({
        "iss": settings.map(|settings| settings.issuer_url.clone()),
        "aud": client,
        "iat": SystemClock.now().wall,
        "token_introspection": serde_json::from_slice::<Value>(said).ok(),
    });
    let claims = claims.to_string();
    let signed = (context.minter.signer).statement(|key| key.introspection(&claims));
    signed.ok_or_else(|| {
        refuse(
            Code::Unavailable,
            ReasonCode::NO_ISSUER,
            "this node has no signing key to sign the response with",
            "try another node, or send `Accept: application/json` for an unsigned response",
        )
    })
}

/// What the caller requires of the token. RFC 7662 §2.1 leaves such parameters to the server.
struct Requirements {
    scopes: Scopes,
    audiences: [Option<String>; 2],
}

impl Requirements {
    fn take(form: &mut Form) -> Result<Self, Status> {
        let scopes = form.take("scope").unwrap_or_default().parse();
        let scopes = scopes.map_err(|error| {
            let message = format!("`scope` cannot be parsed: {error}");
            invalid(message, "separate the scopes with single spaces")
        })?;
        let audiences = ["resource", "audience"].map(|name| form.take(name));
        refuse_ignored(form.names())?;
        Ok(Self { scopes, audiences })
    }

    /// Checks that a token is for the audiences that the caller named.
    fn check_audience(&self, claims: &Claims) -> Result<(), Rejected> {
        let mut named = self.audiences.iter().flatten();
        match named.find(|it| *it != claims.aud.as_str()) {
            None => Ok(()),
            Some(other) => Err(other.parse().map_or(Rejected::OtherAudience, |expected| {
                let aud = claims.aud.clone();
                Rejected::Refused(Reason::WrongAudience { aud, expected })
            })),
        }
    }
}

/// The response for an active token, or else `None`.
async fn introspect(
    context: &OauthContext,
    client: &CheckingClient,
    token: &str,
    requirements: &Requirements,
) -> Result<Option<Vec<u8>>, Status> {
    let checker = &context.checker;
    let Ok(presented) = checker.signed_tokens.read(token) else {
        record_foreign(context, client, reasons::MALFORMED).await;
        return Ok(None);
    };
    // The audience may just have been assigned to the client through another node. So if the lookup
    // fails, `find` waits for this node to catch up and tries again.
    let access = context
        .replica
        .find(|| client.access(context, presented.claims()));
    let Some(access) = access.await? else {
        record_foreign(context, client, reasons::WRONG_AUDIENCE).await;
        return Ok(None);
    };
    let audience = presented.claims().aud.clone();
    // Wait for a scheduler permit only if the signature must be verified. A cached token was
    // already verified.
    if matches!(presented, Presented::Unverified(..)) {
        drop(
            context
                .scheduler
                .take_one(&client.identity, &context.shedding)
                .await,
        );
    }
    let (calls, identity) = (&context.calls, &client.identity);
    let call = IncomingCall {
        method: METHOD,
        ..IncomingCall::default()
    };
    let (signed, refusal) = match checker.check_token(token, presented).await? {
        Err(reason) => (checker.signed(token), Some(Rejected::Refused(reason))),
        Ok((signed, _)) => {
            let (claims, binding) = (signed.claims(), access.binding_without_proof());
            let decision = requirements.check_audience(claims).and_then(|()| {
                access.decide(
                    calls,
                    identity,
                    claims,
                    &requirements.scopes,
                    &call,
                    binding,
                )
            });
            (Some(signed), decision.err())
        }
    };
    let claims = signed.as_ref().map(|signed| &**signed.claims());
    if let Access::Serves(_) = access {
        calls.uses.introspected(identity);
    }
    (access.record(calls, &audience, claims, &call, refusal.as_ref())).await;
    let active = claims.filter(|_| refusal.is_none());
    Ok(active.and_then(|claims| active_response(token, claims)))
}

/// Records a call whose token is for none of the client's audiences.
async fn record_foreign(context: &OauthContext, client: &CheckingClient, reason: &'static str) {
    if let Some(audience) = client.first_audience(context)
        && (client.access_to(context, &audience)).is_some_and(Access::is_recorded)
    {
        let entry = Entry::at(SystemClock::wall_ms(), METHOD, "").refused(reason);
        context.calls.record(&audience, None, entry).await;
    }
}

/// Builds the response by appending `active` and `token_type` to the token's JSON payload. It edits
/// the bytes directly, because parsing the JSON would cost more than the whole check.
fn active_response(token: &str, claims: &Claims) -> Option<Vec<u8>> {
    let members: &[u8] = match claims.restrictions().key {
        Some(_) => br#","active":true,"token_type":"DPoP"}"#,
        None => br#","active":true,"token_type":"Bearer"}"#,
    };
    let payload = token.split('.').nth(1)?;
    let mut json = Vec::with_capacity(payload.len() + members.len());
    BASE64_URL_SAFE_NO_PAD.decode_vec(payload, &mut json).ok()?;
    json.truncate(json.iter().rposition(|byte| *byte == b'}')?);
    json.extend_from_slice(members);
    Some(json)
}
