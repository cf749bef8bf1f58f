//! Follows a model call whatever its agent does: reads on after a hang-up until the response reports
//! its usage, and keeps funding a stream that the agent does not read.
//!
//! hyper signals a hang-up by dropping the handler's future or the response's body. The wrappers
//! here then move it to a task. It keeps its upstream socket, so a revocation still cuts it at once,
//! and it still counts as one of the agent's streams.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Response;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{Relayed, ResponseBody};
use crate::{body::Cut, metering::FUNDING_INTERVAL, shared::Shared};

/// Set once a request has been sent whose response is needed even without the agent, with how
/// long to wait for it.
#[derive(Clone, Default)]
pub(crate) struct MustFinish(Arc<OnceLock<Duration>>);

impl MustFinish {
    pub(crate) fn set(&self, limit: Duration) {
        self.0.get_or_init(|| limit);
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
            && let Some(&limit) = must_finish.0.get()
        {
            // The body takes over when it is dropped in turn.
            detach(shared, async move { drop(timeout(limit, response).await) });
        }
    }
}

/// A relayed body.
#[expect(
    clippy::large_enum_variant,
    reason = "most bodies are plain, and need no allocation"
)]
pub(crate) enum LingeringBody {
    Plain(Relayed),
    /// A budget needs the usage.
    Metered(Arc<Mutex<Relayed>>, Arc<Shared>),
}

impl LingeringBody {
    pub(crate) fn new(mut body: Relayed, shared: &Arc<Shared>) -> Self {
        if body.read_on_for().is_none() {
            return Self::Plain(body);
        }
        let grows = body.growing_meter().is_some();
        let body = Arc::new(Mutex::new(body));
        if grows {
            tokio::spawn(keep_funded(Arc::downgrade(&body)));
        }
        Self::Metered(body, shared.clone())
    }

    fn read<T>(&self, read: impl FnOnce(&Relayed) -> T) -> T {
        match self {
            Self::Plain(body) => read(body),
            Self::Metered(body, _) => read(&body.lock()),
        }
    }
}

async fn keep_funded(body: Weak<Mutex<Relayed>>) {
    loop {
        sleep(FUNDING_INTERVAL).await;
        if !body.upgrade().is_some_and(|body| body.lock().fund()) {
            return;
        }
    }
}

impl Body for LingeringBody {
    type Data = Bytes;
    type Error = Cut;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Cut>>> {
        match self.get_mut() {
            Self::Plain(body) => Pin::new(body).poll_frame(cx),
            Self::Metered(body, _) => Pin::new(&mut *body.lock()).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.read(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.read(Body::size_hint)
    }
}

impl Drop for LingeringBody {
    fn drop(&mut self) {
        if let Self::Metered(body, shared) = self
            && body.lock().read_on_for().is_some()
        {
            detach(shared, read_on(body.clone()));
        }
    }
}

/// The limit becomes shorter as the response tells more.
async fn read_on(body: Arc<Mutex<Relayed>>) {
    let hung_up_at = Instant::now();
    let deadline =
        || Some(hung_up_at + body.lock().read_on_for()?).filter(|at| *at > Instant::now());
    while let Some(deadline) = deadline() {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut *body.lock()).poll_frame(cx));
        if !matches!(timeout_at(deadline, frame).await, Ok(Some(Ok(_)))) {
            return;
        }
    }
}

fn detach(shared: &Shared, work: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        let closing = shared.closing.child_token();
        shared
            .tasks
            .spawn_on(closing.run_until_cancelled_owned(work), &runtime);
    }
}
