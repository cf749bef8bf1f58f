//! The token endpoint.

use std::sync::Arc;

use axum::{Json, extract::State, response::Response};
use chancery_server_listener::caller::{Caller, reason_of, refuse};
use chancery_server_minting::tokens::TokenRequest;
use chancery_wire::{
    reasons::{self, ReasonCode},
    v1,
};
use http::HeaderValue;
use serde::Serialize;
use serde_json::Value;
use tonic::{Code, Status};

use super::{
    OauthContext,
    assertion::part_of,
    authorization_details::{self, invalid_details},
    defaults::scopes_for,
    request::OauthRequest,
    token_parameters::{ACCESS_TOKEN, TokenParameters, invalid_target},
};
use crate::tokens::{dpop, exchange::SubjectDefaults};

const CLIENT_CREDENTIALS: &str = "client_credentials";
const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
const JWT_BEARER: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";
/// What `grant_type` can be.
pub(super) const GRANT_TYPES: [&str; 3] = [CLIENT_CREDENTIALS, TOKEN_EXCHANGE, JWT_BEARER];

const MINT: &str = "/chancery.v1.TokenService/Mint";

/// The token endpoint's success response (RFC 6749 §5.1, RFC 8693 §2.2.1, RFC 9396 §7).
#[derive(Serialize)]
struct TokenAnswer {
    access_token: String,
    token_type: &'static str,
    expires_in: u32,
    scope: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    issued_token_type: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_details: Option<Value>,
}

pub(super) async fn serve(
    State(context): State<Arc<OauthContext>>,
    mut request: OauthRequest,
) -> Response {
    let outcome = grant(&mut request).await;
    let is_nonce_wanted =
        matches!(&outcome, Err(status) if reason_of(status) == reasons::USE_DPOP_NONCE);
    if !is_nonce_wanted {
        return request.answer(outcome.map(Json));
    }
    let nonce = match dpop::nonce(&context.replica, &context.minter.signer) {
        Ok(nonce) => HeaderValue::from_str(&nonce.nonce).ok(),
        // The client cannot continue without a DPoP nonce.
        Err(status) => return request.answer(Err::<Json<TokenAnswer>, _>(status)),
    };
    let mut response = request.answer(outcome.map(Json));
    if let Some(nonce) = nonce {
        response.headers_mut().insert("dpop-nonce", nonce);
    }
    response
}

/// Handles a token request. Parameters are read before the client is authenticated, because a
/// client assertion is single-use and a DPoP nonce challenge makes the client repeat the request.
async fn grant(request: &mut OauthRequest) -> Result<TokenAnswer, Status> {
    let kind = request.form.required("grant_type")?;
    match &*kind {
        CLIENT_CREDENTIALS => {
            let parameters = TokenParameters::read(request)?;
            let caller = request.client(MINT).await?;
            mint(request, &caller, &parameters).await
        }
        TOKEN_EXCHANGE => exchange(request).await,
        JWT_BEARER => by_assertion(request).await,
        other => Err(refuse(
            Code::InvalidArgument,
            ReasonCode::UNSUPPORTED_GRANT_TYPE,
            format!(
                "the grant type `{}` is not supported",
                other.escape_default()
            ),
            format!("use one of these grant types: {}", GRANT_TYPES.join(", ")),
        )),
    }
}

async fn mint(
    request: &OauthRequest,
    caller: &Caller,
    parameters: &TokenParameters,
) -> Result<TokenAnswer, Status> {
    let requested = parameters.requested(
        &request.context,
        caller,
        SubjectDefaults::default(),
        request.until,
    )?;
    let minted = request
        .context
        .tokens
        .mint_request(caller, &requested)
        .await;
    let minted =
        minted.map_err(|status| explained(status, &request.context, caller, &requested))?;
    Ok(TokenAnswer::of(minted, &requested, None))
}

/// Exchanges a token of another agent or of a person (RFC 8693).
async fn exchange(request: &mut OauthRequest) -> Result<TokenAnswer, Status> {
    let token = request.form.required("subject_token")?;
    request.form.required("subject_token_type")?;
    exchanged(request, &token, Some(ACCESS_TOKEN)).await
}

async fn exchanged(
    request: &mut OauthRequest,
    token: &str,
    kind: Option<&'static str>,
) -> Result<TokenAnswer, Status> {
    let parameters = TokenParameters::read(request)?;
    let caller = &request.client(MINT).await?;
    let context = &request.context;
    let mut as_wanted = None;
    let requested = |defaults: SubjectDefaults| {
        let requested = parameters.requested(context, caller, defaults, request.until)?;
        as_wanted = Some(requested.clone());
        Ok(requested)
    };
    let tokens = &context.tokens;
    let minted = tokens.exchange_for(caller, token.trim(), None, requested);
    let minted = minted.await;
    let Some(requested) = as_wanted else {
        let internal = || Status::internal("the token exchange finished without a token request");
        return Err(minted.err().unwrap_or_else(internal));
    };
    let minted = minted.map_err(|status| explained(status, context, caller, &requested))?;
    Ok(TokenAnswer::of(minted, &requested, kind))
}

/// The JWT bearer grant (RFC 7523). The identity provider's token identifies either a workload,
/// which needs no other authentication, or a person for whom an agent acts.
async fn by_assertion(request: &mut OauthRequest) -> Result<TokenAnswer, Status> {
    let token = request.form.required("assertion")?;
    if request.has_client().await? {
        return exchanged(request, &token, None).await;
    }
    let parameters = TokenParameters::read(request)?;
    request.enrol(&token).await?;
    let caller = (request.caller).authorized_for(MINT, &request.connection, &request.headers);
    let caller = caller.await?;
    mint(request, &caller, &parameters).await
}

impl TokenAnswer {
    fn of(minted: v1::MintResponse, requested: &TokenRequest, kind: Option<&'static str>) -> Self {
        let claim = || {
            let mut claims = part_of(&minted.token, 1)?;
            claims
                .get_mut(authorization_details::PARAMETER)
                .map(Value::take)
        };
        let is_requested = !requested.narrowed.tool_calls.is_empty();
        Self {
            authorization_details: is_requested.then(claim).flatten(),
            access_token: minted.token,
            token_type: match requested.narrowed.key {
                Some(_) => "DPoP",
                None => "Bearer",
            },
            expires_in: minted.expires_in,
            scope: requested.scopes.to_string(),
            issued_token_type: kind,
        }
    }
}

/// Refines a refusal: distinguishes a missing audience from a missing scope, and tells a client
/// without a certificate how to get a key-bound token.
fn explained(
    status: Status,
    context: &OauthContext,
    caller: &Caller,
    requested: &TokenRequest,
) -> Status {
    let reason = reason_of(&status);
    let is_about_tools = matches!(
        &*reason,
        reasons::TOOL_CALLS_NOT_GRANTED | reasons::TOOL_CALLS_NOT_DELEGATED
    );
    if is_about_tools && !requested.narrowed.tool_calls.is_empty() {
        let remedy = "request only tool calls that the grant and the subject token allow";
        return invalid_details(status.message(), remedy);
    }
    if reason == reasons::BEARER_NOT_DELEGATED {
        return refuse(
            Code::PermissionDenied,
            ReasonCode::BEARER_NOT_DELEGATED,
            "the subject token is bound to a key, but the request has no key to bind the new token \
             to",
            "connect with a client certificate, or send a DPoP proof",
        );
    }
    if reason == reasons::BEARER_NOT_GRANTED {
        return refuse(
            Code::PermissionDenied,
            ReasonCode::BEARER_NOT_GRANTED,
            "the grant requires tokens to be bound to a key, but the request has no key to bind \
             the token to",
            "connect with a client certificate, send a DPoP proof, or ask a registrar to allow \
             bearer tokens in the grant",
        );
    }
    let directory = context.replica.consensus.directory();
    let has_grant = |agent| {
        let scopes = scopes_for(
            &requested.audience,
            &agent,
            directory,
            context.replica.now_s(),
        );
        scopes.is_some()
    };
    if reason == reasons::NOT_GRANTED && !context.replica.agent_of(caller).is_none_or(has_grant) {
        let remedy = "request an audience that the agent has a grant for, or ask a registrar to \
            grant this audience";
        return invalid_target(status.message(), remedy);
    }
    status
}
