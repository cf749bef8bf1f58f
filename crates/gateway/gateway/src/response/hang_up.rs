//! Reads on after an agent hangs up, until the response reports its usage.
//!
//! hyper signals a hang-up by dropping the handler's future or the response's body. The wrappers
//! here then move it to a task. It keeps its upstream socket, so a revocation still cuts it at once,
//! and it still counts as one of the agent's streams.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::{runtime::Handle, time::timeout};

use super::{Relayed, ResponseBody};
use crate::{body::Cut, metering::USAGE_TIMEOUT, shared::Shared};

/// Set once a request has been sent whose response is needed even without the agent.
#[derive(Clone, Default)]
pub(crate) struct MustFinish(Arc<AtomicBool>);

impl MustFinish {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Waits for a response's headers.
pub(crate) struct LingeringRequest {
    pub(crate) response: Option<BoxFuture<'static, Response<ResponseBody>>>,
    pub(crate) lingering: Option<(MustFinish, Arc<Shared>)>,
}

impl Future for LingeringRequest {
    type Output = Response<ResponseBody>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(
            self.response
                .as_mut()
                .map_or(Poll::Pending, |it| it.as_mut().poll(cx))
        );
        self.response = None;
        Poll::Ready(response)
    }
}

impl Drop for LingeringRequest {
    fn drop(&mut self) {
        if let Some(response) = self.response.take()
            && let Some((must_finish, shared)) = &self.lingering
            && must_finish.0.load(Ordering::Relaxed)
        {
            // The body takes over when it is dropped in turn.
            detach(shared, USAGE_TIMEOUT, async move { drop(response.await) });
        }
    }
}

/// A relayed body.
pub(crate) struct LingeringBody {
    body: Option<Relayed>,
    /// Set if a budget needs the usage.
    shared: Option<Arc<Shared>>,
}

impl LingeringBody {
    pub(crate) fn new(body: Relayed, shared: &Arc<Shared>) -> Self {
        Self {
            shared: body.read_on_for().map(|_| shared.clone()),
            body: Some(body),
        }
    }
}

impl Body for LingeringBody {
    type Data = Bytes;
    type Error = Cut;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Cut>>> {
        self.body
            .as_mut()
            .map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for LingeringBody {
    fn drop(&mut self) {
        if let Some(shared) = &self.shared
            && let Some(mut body) = self.body.take()
            && let Some(limit) = body.read_on_for()
        {
            detach(shared, limit, async move {
                while let Some(Ok(_)) = body.frame().await {}
            });
        }
    }
}

fn detach(shared: &Shared, limit: Duration, work: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        let closing = shared.closing.child_token();
        let task = async move { closing.run_until_cancelled(timeout(limit, work)).await };
        shared.tasks.spawn_on(task, &runtime);
    }
}
