//! Consistency tokens in the headers of `chancery.v1` gRPC calls. A response names the revision
//! that it was read from, and a request can name a revision that the caller has already seen.

use std::convert::Infallible;

use chancery_wire::headers::{self, MIN_REVISION};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use tonic::{Status, body::Body};

use crate::{Replica, parse};

/// The path prefix of the calls that use consistency headers. Other protocols are excluded, because
/// some are open to any caller.
const CALLS: &str = "/chancery.v1.";
/// The one method that ignores the minimum revision header, because it must answer even on a
/// stalled node.
const STATUS: &str = "/chancery.v1.ClusterService/Status";

const ANSWERED_FROM: HeaderName = HeaderName::from_static(headers::CONSISTENCY_TOKEN);
const SEEN: HeaderName = HeaderName::from_static(MIN_REVISION);

impl Replica {
    /// Waits for the revision in the request's header, calls `service`, and adds a consistency
    /// token to the response. Calls outside `chancery.v1` pass through unchanged. The request must
    /// already be authorized.
    pub async fn enforce_consistency<F>(
        &self,
        request: Request<Body>,
        service: impl FnOnce(Request<Body>) -> F,
    ) -> F::Output
    where
        F: Future<Output = Result<Response<Body>, Infallible>>,
    {
        let path = request.uri().path();
        if !path.starts_with(CALLS) {
            return service(request).await;
        }
        if path != STATUS
            && let Err(status) = self.wait_for_seen_state(request.headers()).await
        {
            return Ok(status.into_http());
        }
        let mut response = service(request).await?;
        // Read after the answer was made, so that it covers the answer. For a stream it covers the
        // beginning.
        let token = self.consensus.view().consistency_token().to_string();
        if let Ok(token) = HeaderValue::try_from(token) {
            response
                .headers_mut()
                .insert(ANSWERED_FROM, headers::unindexed(token));
        }
        Ok(response)
    }

    /// Waits for the state that the caller has seen, as for a `min_revision` of the message. When
    /// both are given, both apply.
    async fn wait_for_seen_state(&self, headers: &HeaderMap) -> Result<(), Status> {
        let Some(seen) = headers.get(SEEN) else {
            return Ok(());
        };
        let seen = seen.to_str();
        let seen = seen.map_err(|error| parse::invalid(MIN_REVISION, error))?;
        self.wait_for_token(MIN_REVISION, seen).await
    }
}
