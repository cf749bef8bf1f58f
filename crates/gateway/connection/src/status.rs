//! What a gateway answers to `GET /` and to `GET /NAME`. It holds nothing secret.

use std::time::Duration;

use bytes::Bytes;
use chancery_client::{Identity, api};
use http::{Request, Response, header, request};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{REASON_HEADER, tls};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a connection test, which is longer than a gateway waits for a provider.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BYTES: usize = 64 * 1024;

/// The state of one gateway process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GatewayStatus {
    /// Whether it has the connections and a fresh view of revocations.
    pub ready: bool,
    /// The highest `changed_revision` of the connections that it has.
    pub revision: u64,
    /// The revision of the state from which it has its connections and budgets.
    pub state_revision: u64,
    /// The ids of its sealing keys.
    pub key_ids: Vec<String>,
    /// The `changed_revision` of each connection whose secret it cannot open. Callers are not
    /// authenticated, so connections are not named.
    pub unusable_revisions: Vec<u64>,
    /// What it declares to nodes. They withhold the connections that need anything else.
    pub capabilities: Vec<String>,
}

/// What a gateway answers to `GET /NAME` with an agent's token: it has fetched a new credential from
/// the connection's provider for that agent, and has sent nothing to the API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionTest {
    /// What the provider issued, such as "an STS session named `triage`". Never the credential.
    pub issued: String,
    /// For how many seconds it is valid. `None` for a connection whose secret is attached directly.
    pub expires_in_seconds: Option<u64>,
}

impl GatewayStatus {
    /// Asks the gateway at one of its addresses.
    ///
    /// # Errors
    /// Why it did not answer.
    pub async fn fetch(gateway: &api::Gateway, address: &str) -> Result<Self, String> {
        let request = Request::get("/");
        let response = get(gateway, address, None, request, TIMEOUT).await?;
        serde_json::from_slice(response.body()).map_err(|error| error.to_string())
    }
}

impl ConnectionTest {
    /// Asks the gateway at one of its addresses to test a connection. `token` is a token for that
    /// connection, of the agent with this identity.
    ///
    /// # Errors
    /// Why it did not answer, or the message and the reason code of its refusal.
    pub async fn fetch(
        gateway: &api::Gateway,
        address: &str,
        identity: &Identity,
        connection: &str,
        token: &str,
    ) -> Result<Self, String> {
        let request = Request::get(format!("/{connection}"));
        let request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        let response = get(gateway, address, Some(identity), request, TEST_TIMEOUT).await?;
        let reason = response.headers().get(REASON_HEADER);
        if reason.is_none() && response.status().is_success() {
            return serde_json::from_slice(response.body()).map_err(|error| error.to_string());
        }
        let status = response.status();
        let reason = reason
            .and_then(|it| it.to_str().ok())
            .unwrap_or(status.as_str());
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let pointers = [
            "/message",
            "/error/message",
            "/response_metadata/messages/0",
        ];
        let message = pointers.iter().find_map(|it| body.pointer(it)?.as_str());
        let message = message.unwrap_or("the gateway refused the test");
        let message = message
            .trim_start_matches("Chancery: ")
            .replace(char::is_control, " ");
        Err(format!("{message} ({reason})"))
    }
}

async fn get(
    gateway: &api::Gateway,
    address: &str,
    identity: Option<&Identity>,
    request: request::Builder,
    timeout: Duration,
) -> Result<Response<Bytes>, String> {
    let exchange = async {
        let config = tls::client(&gateway.key_thumbprints, identity)?;
        let stream = TokioIo::new(tls::connect(address, config.into()).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        tokio::spawn(connection);
        let request = request
            .header(header::HOST, address)
            .body(Empty::<Bytes>::new())?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_BYTES).collect().await?.to_bytes();
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(Response::from_parts(head, body))
    };
    match tokio::time::timeout(timeout, exchange).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer within {timeout:?}")),
    }
}
