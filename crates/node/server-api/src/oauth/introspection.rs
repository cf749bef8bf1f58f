//! Token introspection (RFC 7662): returns whether a token is active, and its claims.
//!
//! When the service or agent that serves a token's audience introspects the token, the node treats
//! that as one call to the service. Depending on the service's settings, the node records the call,
//! throttles it, and refuses tokens with restrictions that the service does not check.

use std::sync::Arc;

use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_authority::IntrospectedCalls;
use chancery_credential::{Audience, Claims, Scopes};
use chancery_enforcement::Entry;
use chancery_machine::SystemClock;
use chancery_revocation::{Clock, Presented};
use chancery_server_listener::caller::{Identity, refuse};
use chancery_wire::v1::CallOutcome;
use http::{HeaderValue, header};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::{
    OauthContext,
    checking_client::{Access, CheckingClient, Enforcement},
    form::{Form, invalid},
    narrowing::refuse_ignored,
    request::OauthRequest,
};
use crate::revocation::checker::CheckOutcome;

/// The `Accept` media type with which a client requests a signed response.
const SIGNED: &str = "application/token-introspection+jwt";
const INACTIVE: &[u8] = br#"{"active":false}"#;
/// The method name that the call log shows for a call that the node saw only as an introspection.
/// An introspection does not tell the node which method of the service was called.
const METHOD: &str = "introspect";
const THROTTLED: &str = "AGENT_THROTTLED";

pub(super) async fn serve(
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
            "NO_ISSUER",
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

    /// Checks that a valid token meets these requirements. The error is the reason code for the
    /// call log.
    fn check(&self, claims: &Claims) -> Result<(), &'static str> {
        if (self.audiences.iter().flatten()).any(|it| it != claims.aud.as_str()) {
            return Err("WRONG_AUDIENCE");
        }
        if !self.scopes.is_subset_of(&claims.scope) {
            return Err("INSUFFICIENT_SCOPE");
        }
        // A JWT-SVID grants no access, and a transaction token must be redeemed with its request.
        if claims.restrictions().svid || claims.restrictions().transaction.is_some() {
            return Err("NOT_AN_ACCESS_TOKEN");
        }
        Ok(())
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
        record_foreign(context, client, "MALFORMED").await;
        return Ok(None);
    };
    // The audience may just have been assigned to the client through another node. So if the lookup
    // fails, `find` waits for this node to catch up and tries again.
    let access = context
        .replica
        .find(|| client.access(context, presented.claims()));
    let Some(access) = access.await? else {
        record_foreign(context, client, "WRONG_AUDIENCE").await;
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
    let (signed, verdict) = match checker.check_token(token, presented).await? {
        CheckOutcome::Refused(reason, _) => (checker.signed(token), Err(reason)),
        CheckOutcome::Valid(signed, _) => {
            let claims = signed.claims();
            let verdict = requirements
                .check(claims)
                .and_then(|()| enforce(context, access, claims));
            (Some(signed), verdict)
        }
    };
    let claims = signed.as_ref().map(|signed| &**signed.claims());
    let active = claims.filter(|_| verdict.is_ok());
    if let Access::Serves(enforcement) = access {
        context.calls.uses.introspected(&client.identity, active);
        record(context, enforcement.calls, &audience, claims, verdict).await;
    }
    Ok(active.and_then(|claims| active_response(token, claims)))
}

/// Applies a service's introspection settings to a valid token. Refuses the token if it has a key
/// binding or tool limits that the service does not check itself. Also applies the agent's throttle
/// if the service has opted in. The error is the reason code.
fn enforce(context: &OauthContext, access: Access, claims: &Claims) -> Result<(), &'static str> {
    let Access::Serves(Enforcement { checks, calls }) = access else {
        return Ok(());
    };
    if !checks.binding && !claims.is_bearer() {
        return Err("BINDING_NOT_CHECKED");
    }
    if !checks.tool_limits && !claims.restrictions().tool_calls.is_empty() {
        return Err("TOOL_LIMITS_NOT_CHECKED");
    }
    match calls {
        IntrospectedCalls::Throttle => context.calls.throttle(claims, 1).map_err(|_| THROTTLED),
        IntrospectedCalls::Record | IntrospectedCalls::SelfReported => Ok(()),
    }
}

/// Records a call whose token is for none of the client's audiences.
async fn record_foreign(context: &OauthContext, client: &CheckingClient, reason: &'static str) {
    if let Some((audience, calls)) = client.first_audience(context) {
        record(context, calls, &audience, None, Err(reason)).await;
    }
}

async fn record(
    context: &OauthContext,
    calls: IntrospectedCalls,
    audience: &Audience,
    token: Option<&Claims>,
    verdict: Result<(), &'static str>,
) {
    if calls == IntrospectedCalls::SelfReported {
        return;
    }
    let mut entry = Entry::at(SystemClock::wall_ms(), METHOD, "");
    if let Err(reason) = verdict {
        entry = entry.refused(reason);
        if reason == THROTTLED {
            entry.outcome = CallOutcome::Throttled;
        }
    }
    context.calls.record(audience, token, entry).await;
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
