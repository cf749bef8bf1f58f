//! Reads a node's metrics, for programs other than Prometheus.

use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use tonic::{Response, Status, body::Body};
use tower::ServiceExt as _;

use crate::{attempt::Attempt, call::Idempotence, client::Client, error::Error};

/// The path of the metrics on a node.
const PATH: &str = "/metrics";
/// The maximum size of a metrics response, in bytes.
const LONGEST: usize = 4 << 20;

impl Client {
    /// Returns the preferred node's metrics in the Prometheus text format. Services and operators
    /// may read them.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn metrics(&self) -> Result<String, Error> {
        self.call(Idempotence::Repeatable, fetch).await
    }
}

async fn fetch(channel: Attempt) -> Result<Response<String>, Status> {
    let request = Request::get(PATH).body(Body::empty());
    let request = request.map_err(|error| Status::internal(error.to_string()))?;
    let answer = channel.oneshot(request).await;
    let answer = answer.map_err(|error| Status::unavailable(error.to_string()))?;
    let status = answer.status();
    let body = Limited::new(answer.into_body(), LONGEST).collect().await;
    let body = body.map_err(|error| Status::unavailable(error.to_string()))?;
    let text = String::from_utf8(body.to_bytes().into());
    let text =
        text.map_err(|_| Status::unavailable(format!("the answer ({status}) is not UTF-8")))?;
    match status {
        StatusCode::OK => Ok(Response::new(text)),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Status::permission_denied(text)),
        other => Err(Status::unavailable(format!(
            "the node responded with {other}: {text}"
        ))),
    }
}
