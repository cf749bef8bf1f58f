//! One attempt of a call.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use chancery_wire::headers;
use http::{
    HeaderName, HeaderValue, Request, Response,
    header::{Entry, InvalidHeaderValue},
};
use tonic::{body::Body, transport::Channel};
use tower::Service;

use crate::{call::Try, seen::NewestState, trace::Traceparent};

/// The number of earlier attempts of the same call (gRPC proposal A6). It tells a node that an
/// earlier copy of a command may still be on its way.
const PREVIOUS_ATTEMPTS: HeaderName = HeaderName::from_static(headers::PREVIOUS_ATTEMPTS);

/// The gRPC timeout header. A node that is waiting for enforcement responds before this timeout
/// expires.
const TIMEOUT: HeaderName = HeaderName::from_static(headers::TIMEOUT);

const TRACEPARENT: HeaderName = HeaderName::from_static(headers::TRACEPARENT);

/// The connection to a node for one attempt of a call. Pass it to a generated gRPC client in place
/// of a [`Channel`].
///
/// It adds the number of earlier attempts, the timeout and the client's newest consistency token to
/// each request. It also records the consistency token of each response.
#[derive(Debug, Clone)]
pub struct Attempt<C = Channel> {
    channel: C,
    this: Try,
    limit: Duration,
    seen: Arc<NewestState>,
    trace: Traceparent,
}

impl<C> Attempt<C> {
    /// Wraps `channel` for the attempt `this`, which times out after `limit`.
    pub(crate) const fn new(
        this: Try,
        channel: C,
        limit: Duration,
        seen: Arc<NewestState>,
    ) -> Self {
        Self {
            channel,
            this,
            limit,
            seen,
            trace: None,
        }
    }

    /// Attaches a trace context to the attempt.
    pub(crate) fn within(self, trace: Traceparent) -> Self {
        Self { trace, ..self }
    }
}

impl<C, B> Service<Request<Body>> for Attempt<C>
where
    C: Service<Request<Body>, Response = Response<B>> + 'static,
    C::Error: 'static,
    C::Future: Send + 'static,
    B: 'static,
{
    type Response = Response<B>;
    type Error = C::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<B>, C::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), C::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let headers = request.headers_mut();
        if self.this.previous > 0 {
            headers.insert(PREVIOUS_ATTEMPTS, HeaderValue::from(self.this.previous));
        }
        if let (Entry::Vacant(missing), Ok(limit)) = (headers.entry(TIMEOUT), timeout(self.limit)) {
            missing.insert(limit);
        }
        if let Some(Ok(trace)) = self.trace.as_deref().map(HeaderValue::try_from) {
            headers.insert(TRACEPARENT, headers::unindexed(trace));
        }
        self.seen.add_to_headers(headers);
        let request = request.map(|body| self.this.delivery.watch(body));
        let pending = self.channel.call(request);
        let seen = self.seen.clone();
        Box::pin(async move {
            let mut answer = pending.await?;
            seen.check_cluster(answer.headers_mut());
            seen.record_from(answer.headers());
            Ok(answer)
        })
    }
}

/// Formats a `grpc-timeout` value. The protocol allows 8 digits, which is 27 hours in milliseconds.
fn timeout(limit: Duration) -> Result<HeaderValue, InvalidHeaderValue> {
    HeaderValue::from_str(&format!("{}m", limit.as_millis().min(99_999_999)))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tower::{ServiceExt, service_fn};

    use super::*;

    /// Sends `request` through an `Attempt`, and returns a response that echoes the sent headers.
    async fn echoed(
        previous: u32,
        seen: &Arc<NewestState>,
        request: Request<Body>,
    ) -> Response<()> {
        let echo = service_fn(async |request: Request<Body>| {
            let mut answer = Response::new(());
            *answer.headers_mut() = request.headers().clone();
            Ok::<_, Infallible>(answer)
        });
        let this = Try {
            previous,
            ..Try::default()
        };
        let attempt = Attempt::new(this, echo, Duration::from_millis(1_500), seen.clone());
        attempt.oneshot(request).await.unwrap()
    }

    #[tokio::test]
    async fn an_attempt_sends_the_number_of_previous_attempts() {
        for (previous, expected) in [(0, None), (1, Some("1")), (12, Some("12"))] {
            let request = Request::new(Body::empty());
            let answer = echoed(previous, &Arc::default(), request).await;
            let value = answer.headers().get(PREVIOUS_ATTEMPTS);
            let value = value.map(|value| value.to_str().unwrap());
            assert_eq!(value, expected);
        }
    }

    #[tokio::test]
    async fn an_attempt_sends_its_timeout_unless_the_caller_set_one() {
        let answer = echoed(0, &Arc::default(), Request::new(Body::empty())).await;
        assert_eq!(answer.headers().get(TIMEOUT).unwrap(), "1500m");
        let mut request = Request::new(Body::empty());
        let own = HeaderValue::from_static("2S");
        request.headers_mut().insert(TIMEOUT, own);
        let answer = echoed(0, &Arc::default(), request).await;
        assert_eq!(answer.headers().get(TIMEOUT).unwrap(), "2S");
    }

    #[tokio::test]
    async fn a_responses_consistency_token_is_sent_with_the_next_attempt() {
        const STATE: &str = "AAAAAAAAAAEAAAAAAAAAAgAAAAAAAAAD";
        let seen = Arc::new(NewestState::default());
        let mut request = Request::new(Body::empty());
        let state = HeaderValue::from_static(STATE);
        let headers = request.headers_mut();
        headers.insert("chancery-consistency-token", state.clone());
        let answer = echoed(0, &seen, request).await;
        assert_eq!(answer.headers().get("chancery-min-revision"), None);
        let answer = echoed(0, &seen, Request::new(Body::empty())).await;
        assert_eq!(answer.headers().get("chancery-min-revision"), Some(&state));
    }
}
