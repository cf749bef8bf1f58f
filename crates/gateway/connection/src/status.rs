//! Single requests to a gateway: its status, a connection test, and a call as an agent.

use std::time::Duration;

use bytes::Bytes;
use chancery_client::{Identity, cluster_version, v1};
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{MESSAGE_PREFIX, REASON_HEADER, tls};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a connection test, which is longer than a gateway waits for a provider.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BYTES: usize = 64 * 1024;
/// Enough for a list of thousands of models.
const MAX_CALL_BYTES: usize = 16 << 20;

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
    /// The newest cluster version that it knows. Read it with [`Self::known_version`].
    pub cluster_version: Option<u32>,
    /// What a gateway of release 0.12.0 reports instead of a version.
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
    /// The status of a gateway of this build that has received nothing yet.
    #[must_use]
    pub fn of_this_build() -> Self {
        Self {
            cluster_version: Some(cluster_version::KNOWN),
            capabilities: cluster_version::capabilities(),
            ..Self::default()
        }
    }

    /// The newest cluster version that the gateway knows. `None` if it is too old for every
    /// supported cluster.
    #[must_use]
    pub fn known_version(&self) -> Option<u32> {
        cluster_version::of_gateway(self.cluster_version, &self.capabilities)
    }

    /// Asks the gateway at one of its addresses.
    ///
    /// # Errors
    /// Why it did not answer.
    pub async fn fetch(gateway: &v1::Gateway, address: &str) -> Result<Self, String> {
        let request = Request::new(Bytes::new());
        let response = send(gateway, address, None, request, TIMEOUT, MAX_BYTES).await?;
        serde_json::from_slice(response.body()).map_err(|error| error.to_string())
    }
}

/// A gateway's request for the connections, budgets and prices.
#[must_use]
pub fn configuration_request() -> v1::WatchConfigurationRequest {
    let mut request = v1::WatchConfigurationRequest::default();
    request.capabilities.extend(cluster_version::capabilities());
    request
}

/// An agent's access to one address of a gateway.
#[derive(Clone, Copy)]
pub struct GatewayCaller<'a> {
    /// The gateway.
    pub gateway: &'a v1::Gateway,
    /// One of its addresses.
    pub address: &'a str,
    /// The agent's identity.
    pub identity: &'a Identity,
    /// The agent's token for a connection.
    pub token: &'a str,
}

impl std::fmt::Debug for GatewayCaller<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GatewayCaller({})", self.address)
    }
}

/// Why a request to a gateway has no answer from the API.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The gateway did not answer, or its answer is unreadable.
    #[error("{0}")]
    NoAnswer(String),
    /// The gateway refused the request.
    #[error("{message} ({reason})")]
    Refused {
        /// The reason code.
        reason: String,
        /// The cause.
        message: String,
    },
}

impl GatewayCaller<'_> {
    /// Asks the gateway to fetch a connection's credential.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn test(self, connection: &str) -> Result<ConnectionTest, CallError> {
        let request = Request::get(format!("/{connection}")).body(Bytes::new());
        let response = self.call(request.map_err(no_answer)?).await?;
        if !response.status().is_success() {
            return Err(refused(&response, response.status().as_str()));
        }
        serde_json::from_slice(response.body()).map_err(no_answer)
    }

    /// Sends a request for `/CONNECTION/HOST/PATH`, and reads the whole response.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn call(self, mut request: Request<Bytes>) -> Result<Response<Bytes>, CallError> {
        let bearer = format!("Bearer {}", self.token).try_into();
        let bearer: header::HeaderValue = bearer.map_err(no_answer)?;
        request.headers_mut().insert(header::AUTHORIZATION, bearer);
        let identity = Some(self.identity);
        let sent = send(
            self.gateway,
            self.address,
            identity,
            request,
            TEST_TIMEOUT,
            MAX_CALL_BYTES,
        );
        let response = sent.await.map_err(CallError::NoAnswer)?;
        match response.headers().get(REASON_HEADER) {
            Some(reason) => Err(refused(&response, reason.to_str().unwrap_or_default())),
            None => Ok(response),
        }
    }
}

fn no_answer(error: impl std::fmt::Display) -> CallError {
    CallError::NoAnswer(error.to_string())
}

fn refused(response: &Response<Bytes>, reason: &str) -> CallError {
    let message = error_message(response.body());
    let message = message.as_deref().unwrap_or("the gateway refused the test");
    CallError::Refused {
        reason: reason.to_owned(),
        message: message.trim_start_matches(MESSAGE_PREFIX).to_owned(),
    }
}

/// The message of a JSON error in any of the common formats, without control characters.
#[must_use]
pub fn error_message(body: &[u8]) -> Option<String> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let pointers = [
        "/message",
        "/error/message",
        "/response_metadata/messages/0",
        "/error",
    ];
    let message = pointers.iter().find_map(|it| body.pointer(it)?.as_str())?;
    Some(message.replace(char::is_control, " "))
}

async fn send(
    gateway: &v1::Gateway,
    address: &str,
    identity: Option<&Identity>,
    mut request: Request<Bytes>,
    timeout: Duration,
    max_bytes: usize,
) -> Result<Response<Bytes>, String> {
    let exchange = async {
        let config = tls::client(&gateway.key_thumbprints, identity)?;
        let stream = TokioIo::new(tls::connect(address, config.into()).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        tokio::spawn(connection);
        request.headers_mut().insert(header::HOST, address.parse()?);
        let (head, body) = sender
            .send_request(request.map(Full::new))
            .await?
            .into_parts();
        let body = Limited::new(body, max_bytes).collect().await?.to_bytes();
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(Response::from_parts(head, body))
    };
    match tokio::time::timeout(timeout, exchange).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer within {timeout:?}")),
    }
}
