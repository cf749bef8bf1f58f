//! Token introspection (RFC 7662): returns whether a token is active, and its claims.

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use chancery_authority::Principal;
use chancery_credential::{Claims, Scopes, UnverifiedToken};
use chancery_machine::SystemClock;
use chancery_revocation::Clock;
use chancery_server_listener::caller::{Caller, Identity, refuse};
use http::header;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::{
    OauthContext,
    assertion::part_of,
    form::{Form, invalid},
    narrowing::refuse_ignored,
    request::OauthRequest,
};
use crate::revocation::checker::CheckOutcome;

const VERIFY: &str = "/chancery.v1.TokenService/Verify";
/// The method whose permission an agent needs for introspection. An agent can introspect only its
/// own tokens.
const WHO_AM_I: &str = "/chancery.v1.PrincipalService/WhoAmI";
/// The `Accept` media type with which a client requests a signed response.
const SIGNED: &str = "application/token-introspection+jwt";

pub(super) async fn serve(
    State(context): State<Arc<OauthContext>>,
    mut request: OauthRequest,
) -> Response {
    let caller = match client(&mut request).await {
        Ok(caller) => caller,
        Err(refusal) => return request.answer(Err::<Response, _>(refusal)),
    };
    let mut outcome = introspect(&context, &mut request, &caller).await;
    let accepts = request.headers.get_all(header::ACCEPT).iter();
    let wants_signed = { accepts }.any(|it| it.to_str().is_ok_and(|it| it.contains(SIGNED)));
    if let (Ok(said), true) = (&outcome, wants_signed) {
        match signed(&context, &caller.identity, said) {
            Ok(jwt) => {
                let answer = ([(header::CONTENT_TYPE, SIGNED)], jwt).into_response();
                return request.answer(Ok(answer));
            }
            Err(refusal) => outcome = Err(refusal),
        }
    }
    request.answer(outcome.map(Json))
}

async fn client(request: &mut OauthRequest) -> Result<Caller, Status> {
    let id = request.authenticate().await?;
    request.caller.check_rejections_of(&request.connection)?;
    let (replica, key) = (&request.context.replica, request.connection.account());
    let principal = replica.find(|| replica.consensus.directory().principal(key.as_ref()?));
    let method = match principal.await? {
        Some(Principal::Agent(_)) => WHO_AM_I,
        _ => VERIFY,
    };
    request.authorize(method, id).await
}

/// The introspection response as a signed JWT, which the client can keep as evidence (RFC 9701).
fn signed(context: &OauthContext, client: &Identity, said: &Value) -> Result<String, Status> {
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
        "token_introspection": said,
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

    fn are_met_by(&self, claims: &Claims) -> bool {
        let mut audiences = self.audiences.iter().flatten();
        self.scopes.is_subset_of(&claims.scope) && audiences.all(|it| it == claims.aud.as_str())
    }
}

async fn introspect(
    context: &OauthContext,
    request: &mut OauthRequest,
    caller: &Caller,
) -> Result<Value, Status> {
    let token = request.form.required("token")?;
    let requirements = Requirements::take(&mut request.form)?;
    let inactive = || json!({ "active": false });
    let Ok(unverified) = UnverifiedToken::parse(token.trim()) else {
        return Ok(inactive());
    };
    if let Identity::Agent { id, .. } = &caller.identity
        && id != unverified.claims().acting_agent()
    {
        return Ok(inactive());
    }
    // Introspecting tokens for other audiences would reveal to a service whom an agent calls.
    let audience = &unverified.claims().aud;
    match context.checker.may_check(caller, audience).await {
        Err(refusal) if refusal.code() == Code::PermissionDenied => return Ok(inactive()),
        outcome => outcome?,
    }
    drop(
        context
            .scheduler
            .take_one(&caller.identity, &context.shedding)
            .await,
    );
    match context
        .checker
        .validate_token(token.trim(), None, None)
        .await?
    {
        CheckOutcome::Refused(..) => Ok(inactive()),
        CheckOutcome::Valid(signed, _) if !requirements.are_met_by(signed.claims()) => {
            Ok(inactive())
        }
        // A JWT-SVID grants no access, and a transaction token must be redeemed with its request.
        CheckOutcome::Valid(signed, _)
            if signed.claims().restrictions().svid
                || signed.claims().restrictions().transaction.is_some() =>
        {
            Ok(inactive())
        }
        CheckOutcome::Valid(signed, _) => {
            let Some(Value::Object(mut said)) = part_of(token.trim(), 1) else {
                return Ok(inactive());
            };
            let is_bound = signed.claims().restrictions().key.is_some();
            let kind = if is_bound { "DPoP" } else { "Bearer" };
            said.insert("active".to_owned(), Value::Bool(true));
            said.insert("token_type".to_owned(), kind.into());
            Ok(Value::Object(said))
        }
    }
}
