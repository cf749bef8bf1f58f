//! What a gateway answers to `GET /`. It holds nothing secret.

use std::time::Duration;

use bytes::Bytes;
use chancery_client::v1;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};

use crate::tls;

const TIMEOUT: Duration = Duration::from_secs(3);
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
    pub async fn fetch(gateway: &v1::Gateway, address: &str) -> Result<Self, String> {
        match tokio::time::timeout(TIMEOUT, Self::request(gateway, address)).await {
            Ok(status) => status.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no answer within {TIMEOUT:?}")),
        }
    }

    async fn request(
        gateway: &v1::Gateway,
        address: &str,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let config = tls::client(&gateway.key_thumbprints, None)?;
        let stream = TokioIo::new(tls::connect(address, config.into()).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        tokio::spawn(connection);
        let request = http::Request::get("/").header(http::header::HOST, address);
        let request = request.body(Empty::<Bytes>::new())?;
        let body = sender.send_request(request).await?.into_body();
        let body = Limited::new(body, MAX_BYTES).collect().await?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }
}
