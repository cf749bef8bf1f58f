//! A mock GitHub server with one App, installed on the organization `acme` with every permission.
//!
//! - <https://docs.github.com/en/apps/creating-github-apps/authenticating-with-a-github-app/generating-a-json-web-token-jwt-for-a-github-app>
//! - <https://docs.github.com/en/rest/apps/apps#create-an-installation-access-token-for-an-app>

use std::{
    collections::BTreeMap,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{
    Json, Router,
    extract::{Request, State},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
    routing::post,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, Method, StatusCode};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, get_current_timestamp};
use parking_lot::Mutex;
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{KeyPair, PKCS_RSA_SHA256};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::gateway::interop::providers;

pub const APP_ID: &str = "Iv23liTestApp";

/// What a token is narrowed to. `None` means everything that the installation has.
#[derive(Clone, Debug, Deserialize)]
pub struct Scope {
    pub repositories: Option<Vec<String>>,
    pub permissions: Option<BTreeMap<String, String>>,
}

impl Scope {
    fn covers(&self, repository: &str) -> bool {
        let names = self.repositories.as_ref();
        names.is_none_or(|names| names.iter().any(|it| it == repository))
    }

    fn allows(&self, permission: &str, is_write: bool) -> bool {
        self.permissions.as_ref().is_none_or(|levels| {
            levels
                .get(permission)
                .is_some_and(|level| level == "write" || !is_write)
        })
    }
}

pub struct GitHub {
    key: KeyPair,
    /// The installation tokens, oldest first.
    pub tokens: Mutex<Vec<(String, Scope)>>,
}

impl GitHub {
    pub fn new() -> Arc<Self> {
        let key = KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
        Arc::new(Self {
            key,
            tokens: Mutex::default(),
        })
    }

    /// The App's private key in PKCS #1, as GitHub hands it out.
    pub fn private_key(&self) -> String {
        // PKCS #8 puts a header of this length before an RSA key.
        const HEADER_BYTES: usize = 26;
        let pem = Pem::new(
            "RSA PRIVATE KEY",
            &self.key.serialized_der()[HEADER_BYTES..],
        );
        pem::encode_config(&pem, EncodeConfig::new().set_line_ending(LineEnding::LF))
    }

    pub fn router(self: &Arc<Self>, repositories: &Path) -> Router {
        let tokens = post(create_token).with_state(self.clone());
        providers::apis(repositories)
            .layer(from_fn_with_state(self.clone(), authorize))
            .route("/app/installations/7/access_tokens", tokens)
    }

    fn verify(&self, jwt: &str) -> Option<()> {
        let key = DecodingKey::from_rsa_der(self.key.public_key_raw());
        let mut validation = Validation::new(Algorithm::RS256);
        validation.leeway = 0;
        let claims = jsonwebtoken::decode::<Value>(jwt, &key, &validation)
            .ok()?
            .claims;
        let now = get_current_timestamp();
        let is_timely = claims["iat"].as_u64()? <= now && claims["exp"].as_u64()? <= now + 600;
        (is_timely && claims["iss"] == APP_ID).then_some(())
    }
}

fn error(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({ "message": message }))).into_response()
}

/// The bearer token, or Git's password.
fn credential(headers: &HeaderMap) -> Option<String> {
    match headers
        .get("authorization")?
        .to_str()
        .ok()?
        .split_once(' ')?
    {
        ("Bearer", token) => Some(token.to_owned()),
        ("Basic", encoded) => {
            let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
            Some(decoded.strip_prefix("x-access-token:")?.to_owned())
        }
        _ => None,
    }
}

async fn create_token(
    State(github): State<Arc<GitHub>>,
    headers: HeaderMap,
    Json(scope): Json<Scope>,
) -> Response {
    if !headers.contains_key("user-agent") {
        return error(
            StatusCode::FORBIDDEN,
            "Please make sure your request has a User-Agent header",
        );
    }
    if credential(&headers)
        .and_then(|jwt| github.verify(&jwt))
        .is_none()
    {
        return error(
            StatusCode::UNAUTHORIZED,
            "A JSON web token could not be decoded",
        );
    }
    let mut tokens = github.tokens.lock();
    let token = format!("ghs_{:04}c81f5a3e97d2b046InstallationToke", tokens.len());
    let expires = prost_types::Timestamp::from(SystemTime::now() + Duration::from_secs(3_600));
    let expires = prost_types::Timestamp {
        nanos: 0,
        ..expires
    }
    .to_string();
    let body = json!({ "token": token, "expires_at": expires, "permissions": scope.permissions });
    tokens.push((token, scope));
    (StatusCode::CREATED, Json(body)).into_response()
}

/// Enforces the scope of an installation token.
async fn authorize(State(github): State<Arc<GitHub>>, request: Request, next: Next) -> Response {
    let token = credential(request.headers());
    let tokens = github.tokens.lock().clone();
    let Some((_, scope)) = tokens.iter().find(|it| Some(&it.0) == token.as_ref()) else {
        return error(StatusCode::UNAUTHORIZED, "Bad credentials");
    };
    let uri = request.uri().clone();
    let (repository, permission, is_write) = match uri.path().split('/').collect::<Vec<_>>()[..] {
        ["", "repos", "acme", name, "issues"] => (name, "issues", request.method() != Method::GET),
        ["", "acme", name, ..] => {
            let is_push = uri.to_string().ends_with("git-receive-pack");
            (name.trim_end_matches(".git"), "contents", is_push)
        }
        _ => return error(StatusCode::NOT_FOUND, "Not Found"),
    };
    match (scope.covers(repository), scope.allows(permission, is_write)) {
        (false, _) => error(StatusCode::NOT_FOUND, "Not Found"),
        (true, false) => error(
            StatusCode::FORBIDDEN,
            "Resource not accessible by integration",
        ),
        (true, true) => next.run(request).await,
    }
}
