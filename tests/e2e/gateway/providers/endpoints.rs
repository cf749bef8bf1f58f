//! The token endpoints of an OAuth server, OpenAI and Anthropic, and APIs that accept their tokens.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use axum::{
    Json, Router,
    extract::State,
    response::{IntoResponse, Response},
    routing::post,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_connection::assertion_audience;
use chancery_tests::{cluster::ISSUER, jwks};
use http::{HeaderMap, StatusCode, Uri};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};
use parking_lot::Mutex;
use serde_json::{Value, json};

pub const CLIENT_SECRET: &str = "oauth+secret/6b1d94e07a3c52f8";
/// The client secret as RFC 6749 §2.3.1 encodes it for Basic authentication.
const ENCODED_SECRET: &str = "oauth%2Bsecret%2F6b1d94e07a3c52f8";
/// The error description that a token endpoint returns while it is set to refuse.
pub const COMPLAINT: &str = "the administrator has disabled this client";

struct Issued {
    connection: &'static str,
    token: String,
    /// The assertion's `sub`, or the OAuth client.
    subject: String,
    expires: Instant,
}

#[derive(Default)]
pub struct Ledger {
    /// The lifetime of the next tokens, if it is not an hour.
    pub lifetime_seconds: Option<u64>,
    /// How many of the next token requests get 503, after their assertions were spent.
    pub outages: usize,
    /// Whether token requests are refused, with an error that carelessly repeats their credential.
    pub is_refusing: bool,
    /// The number of token requests.
    pub fetches: usize,
    /// The number of assertions whose `jti` was seen before.
    pub replays: usize,
    /// Every assertion, client secret and token that the endpoints have seen.
    pub secrets: Vec<String>,
    issued: Vec<Issued>,
    jtis: BTreeSet<String>,
}

#[derive(Default)]
pub struct Endpoints {
    pub ledger: Mutex<Ledger>,
    /// Token requests wait while a test holds this.
    pub gate: tokio::sync::Mutex<()>,
    /// The address and the root certificate of the node that publishes the JWKS.
    pub node: OnceLock<(String, String)>,
}

impl Endpoints {
    pub fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route("/token", post(oauth))
            .route("/oauth/token", post(openai))
            .route("/v1/oauth/token", post(anthropic))
            .fallback(api)
            .with_state(self.clone())
    }

    /// Issues a token for an assertion that is valid for this connection and was never seen before.
    async fn exchange(&self, connection: &'static str, assertion: &Value) -> Response {
        let (assertion, (node, root)) = (assertion.as_str().unwrap(), self.node.get().unwrap());
        let keys: JwkSet = serde_json::from_str(&jwks::fetch(node, root).await.1).unwrap();
        let kid = jsonwebtoken::decode_header(assertion).unwrap().kid.unwrap();
        let key = DecodingKey::from_jwk(keys.find(&kid).unwrap()).unwrap();
        let mut validation = Validation::new(Algorithm::ES256);
        validation.set_required_spec_claims(&["iss", "sub", "aud", "exp"]);
        validation.set_issuer(&[ISSUER]);
        validation.set_audience(&[assertion_audience(connection)]);
        let verified = jsonwebtoken::decode::<Value>(assertion, &key, &validation).unwrap();
        let claim = |name: &str| verified.claims[name].as_str().unwrap().to_owned();
        if !self.ledger.lock().jtis.insert(claim("jti")) {
            self.ledger.lock().replays += 1;
            return refusal("the assertion was used before");
        }
        self.issue(connection, claim("sub"), assertion).await
    }

    /// Issues an access token (RFC 6749 §5.1), unless the test has set an outage or a refusal.
    async fn issue(&self, connection: &'static str, subject: String, presented: &str) -> Response {
        self.ledger.lock().fetches += 1;
        drop(self.gate.lock().await);
        let mut ledger = self.ledger.lock();
        ledger.secrets.push(presented.to_owned());
        if ledger.outages > 0 {
            ledger.outages -= 1;
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
        if ledger.is_refusing {
            return refusal(&format!("{COMPLAINT}: {presented}"));
        }
        let token = format!("issued-{:04}-e83a51c7d09b6f24", ledger.issued.len());
        let seconds = ledger.lifetime_seconds.unwrap_or(3_600);
        let body = json!({ "access_token": token, "token_type": "Bearer", "expires_in": seconds });
        ledger.secrets.push(token.clone());
        ledger.issued.push(Issued {
            connection,
            token,
            subject,
            expires: Instant::now() + Duration::from_secs(seconds),
        });
        Json(body).into_response()
    }
}

type Shared = State<Arc<Endpoints>>;

/// An OAuth error response (RFC 6749 §5.2).
fn refusal(description: &str) -> Response {
    let body = json!({ "error": "invalid_grant", "error_description": description });
    (StatusCode::BAD_REQUEST, Json(body)).into_response()
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .map_or("", |value| value.to_str().unwrap())
}

fn has_beta(headers: &HeaderMap, flag: &str) -> bool {
    let lists = headers.get_all("anthropic-beta").iter();
    let mut flags = lists.flat_map(|list| list.to_str().unwrap().split(','));
    flags.any(|it| it.trim() == flag)
}

/// The client credentials token endpoint (RFC 6749 §4.4.2).
async fn oauth(State(endpoints): Shared, headers: HeaderMap, body: String) -> Response {
    let basic = STANDARD.encode(format!("nightly:{ENCODED_SECRET}"));
    assert_eq!(header(&headers, "authorization"), format!("Basic {basic}"));
    let content_type = header(&headers, "content-type");
    assert_eq!(content_type, "application/x-www-form-urlencoded");
    let form: BTreeMap<_, _> = form_urlencoded::parse(body.as_bytes()).collect();
    let expected = json!({ "grant_type": "client_credentials", "scope": "read write" });
    assert_eq!(json!(form), expected);
    let client = "nightly".to_owned();
    endpoints.issue("oauth", client, CLIENT_SECRET).await
}

/// Mocks the token exchange endpoint that `auth/_workload.py` in openai-python 3.76 calls.
async fn openai(State(endpoints): Shared, Json(request): Json<Value>) -> Response {
    let expected = json!({
        "grant_type": "urn:ietf:params:oauth:grant-type:token-exchange",
        "subject_token": request["subject_token"],
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "identity_provider_id": "idp_1",
        "service_account_id": "sa_1",
    });
    assert_eq!(request, expected);
    let assertion = &request["subject_token"];
    endpoints.exchange("openai", assertion).await
}

/// Mocks the token endpoint called by `lib/credentials/_workload.py` in anthropic-sdk-python 2.25:
/// <https://platform.claude.com/docs/en/manage-claude/wif-reference>.
async fn anthropic(
    State(endpoints): Shared,
    headers: HeaderMap,
    Json(request): Json<Value>,
) -> Response {
    assert!(has_beta(&headers, "oauth-2025-04-20"));
    assert!(has_beta(&headers, "oidc-federation-2026-04-01"));
    let expected = json!({
        "grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer",
        "assertion": request["assertion"],
        "federation_rule_id": "fdrl_1",
        "organization_id": "org_1",
        "service_account_id": "svac_1",
    });
    assert_eq!(request, expected);
    endpoints.exchange("anthropic", &request["assertion"]).await
}

/// A mock API that returns its bearer token's serial number and subject. At `/reflect` it echoes
/// the token itself.
async fn api(State(endpoints): Shared, uri: Uri, headers: HeaderMap) -> Response {
    let connection = match uri.host().unwrap_or_else(|| header(&headers, "host")) {
        "api.openai.com" => "openai",
        // `lib/credentials/_auth.py` in Anthropic's SDK sends this flag with every bearer token.
        "api.anthropic.com" if has_beta(&headers, "oauth-2025-04-20") => "anthropic",
        "api.test" => "oauth",
        _ => return StatusCode::BAD_REQUEST.into_response(),
    };
    let token = header(&headers, "authorization").strip_prefix("Bearer ");
    let ledger = endpoints.ledger.lock();
    let found = ledger.issued.iter().enumerate().find(|(_, it)| {
        Some(&*it.token) == token && it.connection == connection && Instant::now() < it.expires
    });
    match found {
        None => StatusCode::UNAUTHORIZED.into_response(),
        Some((_, issued)) if uri.path() == "/reflect" => {
            let text = format!("begin {} end", issued.token);
            ([("x-reflected", text.clone())], text).into_response()
        }
        Some((serial, issued)) => {
            Json(json!({ "serial": serial, "subject": issued.subject })).into_response()
        }
    }
}
