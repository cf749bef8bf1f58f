//! Builds and sends standard OAuth client requests.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::{SystemTime, UNIX_EPOCH},
};

use chancery_client::{Client, Identity, v1};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};

use crate::{
    agent::{Agent, OWNER, add_owner, register},
    cluster::{Cluster, ISSUER},
    https::{self, Answer},
};

/// A token request form for the audience and scope that test agents are granted.
pub const TOKEN_FORM: &str =
    "grant_type=client_credentials&resource=https://ledger.example/v1&scope=ledger:read";
/// The form parameters for a client assertion; append the JWT.
pub const BY_ASSERTION: &str = "&client_assertion_type=urn:ietf:params:oauth:client-assertion-type:jwt-bearer\
                                &client_assertion=";

/// Posts a form to an endpoint of a node.
pub async fn ask(
    cluster: &Cluster,
    at: usize,
    who: Option<&Identity>,
    path: &str,
    form: &str,
) -> Answer {
    let api = cluster.nodes[at].api();
    https::post(&api, &cluster.root(), who, path, form).await
}

/// Asks the first node for a token. Returns the status and the response.
pub async fn token(cluster: &Cluster, who: Option<&Identity>, form: &str) -> (u16, Value) {
    let answer = ask(cluster, 0, who, "/oauth/token", form).await;
    (answer.status, body(&answer))
}

/// Asks a node for a token that is bound to the key of a proof (DPoP).
pub async fn ask_bound(
    cluster: &Cluster,
    (at, who): (usize, Option<&Identity>),
    proof: &str,
    form: &str,
) -> Answer {
    let api = cluster.nodes[at].api();
    let to = ("/oauth/token", &*format!("dpop: {proof}\r\n"));
    https::post_with(&api, &cluster.root(), who, to, form).await
}

/// Parses the response body as JSON.
///
/// # Panics
/// When the body is not JSON.
#[must_use]
pub fn body(answer: &Answer) -> Value {
    serde_json::from_str(&answer.body).unwrap_or_else(|_| panic!("no JSON: {}", answer.body))
}

/// Signs a unique `private_key_jwt` client assertion.
#[must_use]
pub fn assertion(key: &Identity, client: &str, audience: &str, issued: u64) -> String {
    AssertingClient::new(key, client, audience).assertion(issued)
}

/// An OAuth client that authenticates with `private_key_jwt`.
#[derive(Clone)]
pub struct AssertingClient {
    key: EncodingKey,
    id: String,
    audience: String,
}

impl AssertingClient {
    /// A client with this key and ID, whose assertions are for the issuer URL `audience`.
    #[must_use]
    pub fn new(key: &Identity, id: &str, audience: &str) -> Self {
        let pkcs8 = pem::parse(key.private_key_pem()).unwrap();
        Self {
            key: EncodingKey::from_ec_der(pkcs8.contents()),
            id: id.to_owned(),
            audience: audience.to_owned(),
        }
    }

    /// Registers an agent that may have bearer tokens, and uploads its public key.
    pub async fn register(operator: &Client, name: &str) -> Self {
        add_owner(operator, OWNER).await;
        let agent = Agent::unregistered(name, OWNER);
        let mut spec = agent.spec();
        spec.grants.iter_mut().for_each(|grant| grant.bearer = true);
        register(operator, spec).await.unwrap();
        keep_public_key(operator, &agent.identity()).await;
        Self::new(&agent.identity(), &agent.id, ISSUER)
    }

    /// Returns `form` with a newly signed client assertion appended.
    #[must_use]
    pub fn sign(&self, form: &str) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        format!("{form}{BY_ASSERTION}{}", self.assertion(now.as_secs()))
    }

    fn assertion(&self, issued: u64) -> String {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let claims = json!({
            "iss": self.id, "sub": self.id, "aud": self.audience, "iat": issued, "exp": issued + 60,
            "jti": NEXT.fetch_add(1, Ordering::Relaxed).to_string(),
        });
        encode(&Header::new(Algorithm::ES256), &claims, &self.key).unwrap()
    }
}

/// Stores a registered identity's public key in the cluster, so that nodes can verify its client
/// assertions.
pub async fn keep_public_key(operator: &Client, identity: &Identity) {
    let request = v1::KeepPublicKeyRequest {
        public_key: identity.public_key().to_vec(),
        ..v1::KeepPublicKeyRequest::default()
    };
    operator.keep_public_key(request).await.unwrap();
}
