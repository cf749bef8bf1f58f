//! `/token`: returns a token for calling another service.

use std::sync::Arc;

use axum::{
    body::HttpBody as _,
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use chancery_client::{Clock, SystemClock};
use http::{Method, StatusCode, header::TRANSFER_ENCODING};
use serde::Serialize;

use super::{
    answer::{Problem, json},
    body,
    parameters::Parameters,
    tokens::{IssuedToken, TokenRequest, Tokens},
};

const FORM: &str = "application/x-www-form-urlencoded";
/// Any other parameter may ask for a narrower token than this endpoint serves, so it is refused.
const KNOWN: [&str; 9] = [
    "resource",
    "audience",
    "scope",
    "refused",
    "grant_type",
    // OAuth libraries send these. They are ignored, because the socket authenticates the caller.
    "client_id",
    "client_secret",
    "client_assertion",
    "client_assertion_type",
];
/// Where to get a token that this endpoint does not serve.
const ELSEWHERE: &str = "for token exchange, key-bound tokens or tool call restrictions, use a node's /oauth/token or \
     `chancery token`";

pub(super) async fn token(State(tokens): State<Arc<Tokens>>, request: Request) -> Response {
    let given = async {
        let has_proof = request.headers().contains_key("dpop");
        let encoded = query_and_form(request).await?;
        if has_proof {
            let description =
                format!("the workload agent does not support the `DPoP` header: {ELSEWHERE}");
            return Err(Problem::bad_request("invalid_request", description));
        }
        let parameters = Parameters::parse(&encoded)?;
        tokens.get(&wanted(&parameters)?).await
    };
    match given.await {
        Ok(given) => json(StatusCode::OK, &TokenBody::of(&given)),
        Err(problem) => problem.into_response(),
    }
}

/// The parameters of the query and of the body together, so that none is dropped.
async fn query_and_form(request: Request) -> Result<Vec<u8>, Problem> {
    let query = request.uri().query().unwrap_or_default();
    let mut encoded = query.as_bytes().to_vec();
    let has_body = request.method() == Method::POST
        || request.body().size_hint().lower() > 0
        || request.headers().contains_key(TRANSFER_ENCODING);
    if has_body {
        encoded.push(b'&');
        encoded.extend(body::read(request, FORM).await?);
    }
    Ok(encoded)
}

fn wanted<'a>(parameters: &'a Parameters<'_>) -> Result<TokenRequest<'a>, Problem> {
    if let Some(other) = parameters
        .get("grant_type")
        .filter(|it| *it != "client_credentials")
    {
        let description = format!(
            "`{other}` is not supported: the workload agent serves only the agent's own tokens; \
             {ELSEWHERE}"
        );
        return Err(Problem::bad_request("unsupported_grant_type", description));
    }
    if let Some(name) = parameters.unknown(&KNOWN) {
        let description = format!(
            "the parameter `{name}` is not supported: the workload agent accepts `resource` and \
             `scope`; {ELSEWHERE}"
        );
        return Err(Problem::bad_request("invalid_request", description));
    }
    let audience = match (parameters.get("resource"), parameters.get("audience")) {
        (Some(one), Some(other)) if one != other => {
            let description =
                "`resource` and `audience` name different services: send only one of them";
            return Err(Problem::bad_request("invalid_request", description));
        }
        (Some(named), _) | (None, Some(named)) => named,
        (None, None) => {
            let description =
                "the parameter `resource` is missing: set it to the URL of the service to call";
            return Err(Problem::bad_request("invalid_request", description));
        }
    };
    let audience = audience.parse().map_err(|why| {
        let description = format!("`{audience}` is not a valid service URL: {why}");
        Problem::bad_request("invalid_target", description)
    })?;
    let scopes = parameters.get("scope").map(str::parse).transpose();
    let scopes = scopes.map_err(|why| {
        let description = format!("the parameter `scope` cannot be read: {why}");
        Problem::bad_request("invalid_scope", description)
    })?;
    Ok(TokenRequest {
        audience,
        scopes,
        refused: parameters.get("refused"),
    })
}

/// RFC 6749 §5.1.
#[derive(Serialize)]
struct TokenBody<'a> {
    access_token: &'a str,
    token_type: &'static str,
    expires_in: u64,
    scope: String,
}

impl<'a> TokenBody<'a> {
    fn of(given: &'a IssuedToken) -> Self {
        let minted = &given.minted;
        // By this machine's clock, and sensible if that is wrong.
        let left = minted.expires_at.saturating_sub(SystemClock.now().wall);
        Self {
            access_token: &minted.token,
            token_type: "Bearer",
            expires_in: left.clamp(1, minted.lasts.as_secs().max(1)),
            scope: given.scopes.to_string(),
        }
    }
}
