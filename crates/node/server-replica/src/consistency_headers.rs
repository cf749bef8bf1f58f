//! Consistency tokens in the headers of `chancery.v1` gRPC calls. A response names the revision
//! that it was read from, and a request can name a revision that the caller has already seen.

use std::{convert::Infallible, sync::Arc};

use chancery_wire::headers::{self, MIN_REVISION};
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Request, Response};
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

type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;

impl Replica {
    /// Waits for the revision in the request's header, runs `service`, and adds a consistency
    /// token to the response. Calls outside `chancery.v1` pass through unchanged. The request must
    /// already be authorized, and `service` must do nothing until its future is polled.
    pub fn enforce_consistency(
        self: &Arc<Self>,
        request: Request<Body>,
        service: impl FnOnce(Request<Body>) -> Answer,
    ) -> Answer {
        let path = request.uri().path();
        if !path.starts_with(CALLS) {
            return service(request);
        }
        let seen = request.headers().get(SEEN).filter(|_| path != STATUS);
        let (replica, seen) = (self.clone(), seen.cloned());
        let answer = service(request);
        Box::pin(async move {
            if let Some(seen) = seen
                && let Err(status) = replica.wait_for_seen_state(&seen).await
            {
                return Ok(status.into_http());
            }
            let mut answer = answer.await;
            // Read after the answer was made, so that it covers the answer. For a stream it covers
            // the beginning.
            let token = replica.token_for(replica.consensus.view().revision());
            if let (Ok(response), Ok(token)) = (&mut answer, HeaderValue::try_from(token)) {
                let token = headers::unindexed(token);
                response.headers_mut().insert(ANSWERED_FROM, token);
            }
            answer
        })
    }

    /// Waits for the state that the caller has seen, as for a `min_revision` of the message. When
    /// both are given, both apply.
    async fn wait_for_seen_state(&self, seen: &HeaderValue) -> Result<(), Status> {
        let seen = seen.to_str();
        let seen = seen.map_err(|error| parse::invalid(MIN_REVISION, error))?;
        self.wait_for_token(MIN_REVISION, seen).await
    }
}
