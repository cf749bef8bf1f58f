//! A minimal OpenID Connect issuer that signs any claims, and serves its discovery document and JWKS.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::{
    Router,
    http::{HeaderMap, StatusCode, header},
    routing::get,
};
use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use rcgen::{KeyPair, PKCS_RSA_SHA256, RsaKeySize};
use serde_json::{Value, json};

use crate::https_server::HttpsServer;

/// The `kid` of the mock identity provider's signing key.
pub const KEY_ID: &str = "platform-key-1";

/// The identity provider. Its server runs until it is dropped.
pub struct IdentityProvider {
    /// `https://127.0.0.1:port`.
    pub url: String,
    /// The server's self-signed certificate, which clients must trust, in PEM.
    pub root: String,
    key: EncodingKey,
    jwks: String,
    server: tokio::task::JoinHandle<()>,
}

impl IdentityProvider {
    /// Starts the server.
    pub async fn start() -> Self {
        Self::start_with(|_, _| Router::new()).await
    }

    /// Starts the server with further routes, which get its URL and its signing key.
    pub(crate) async fn start_with(routes: impl FnOnce(&str, &EncodingKey) -> Router) -> Self {
        let https = HttpsServer::bind().await;
        let (url, root) = (https.url.clone(), https.root.clone());
        let (key, jwks) = signing_key();
        let metadata = json!({
            "issuer": url,
            "jwks_uri": format!("{url}/jwks"),
            "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"),
            "revocation_endpoint": format!("{url}/revoke"),
            "scopes_supported": ["openid", "offline_access"],
        })
        .to_string();
        let keys = jwks.clone();
        // Reject requests without a `User-Agent`, as AWS WAF's `NoUserAgent_HEADER` rule does.
        let keys = async move |headers: HeaderMap| match headers.contains_key(header::USER_AGENT) {
            true => Ok(keys),
            false => Err(StatusCode::FORBIDDEN),
        };
        let router = routes(&url, &key)
            .route("/.well-known/openid-configuration", get(metadata))
            .route("/jwks", get(keys));
        Self {
            url,
            root,
            key,
            jwks,
            server: https.serve(router),
        }
    }

    /// The JWKS.
    #[must_use]
    pub fn jwks(&self) -> String {
        self.jwks.clone()
    }

    /// Signs claims as the identity provider.
    #[must_use]
    pub fn sign(&self, claims: &Value) -> String {
        let header = Header {
            kid: Some(KEY_ID.to_owned()),
            ..Header::new(Algorithm::RS256)
        };
        self.sign_with(&header, claims)
    }

    /// Like [`Self::sign`], with another header.
    #[must_use]
    pub fn sign_with(&self, header: &Header, claims: &Value) -> String {
        jsonwebtoken::encode(header, claims, &self.key).unwrap()
    }
}

impl Drop for IdentityProvider {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Seconds since the Unix epoch.
#[must_use]
pub fn now_s() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap().as_secs()
}

/// An RSA key, which most providers use, and its JWKS.
fn signing_key() -> (EncodingKey, String) {
    let pair = KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048).unwrap();
    let pkcs8 = pair.serialize_der();
    let info = pkcs8::PrivateKeyInfoRef::try_from(pkcs8.as_slice()).unwrap();
    let key = EncodingKey::from_rsa_der(info.private_key.as_bytes());
    let mut jwk = Jwk::from_encoding_key(&key, Algorithm::RS256).unwrap();
    jwk.common.key_id = Some(KEY_ID.to_owned());
    (key, json!({ "keys": [jwk] }).to_string())
}
