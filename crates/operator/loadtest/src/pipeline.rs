//! Pipelines the requests of many tasks over one stream, because a caller may open only a few
//! streams.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use chancery_client::{Client, reasons};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming, transport::Channel};
use tonic_types::StatusExt as _;

/// The capacity of the channels: more requests than can be under way on a connection.
const CAPACITY: usize = 1_000;
/// The pause before a lost stream is opened again.
const PAUSE: Duration = Duration::from_millis(100);

/// Sends requests from many tasks over one stream, which answers them in order. When the
/// stream is lost, another is opened.
pub(crate) struct Pipeline<Q, A>(mpsc::Sender<PendingRequest<Q, A>>);

impl<Q, A> Clone for Pipeline<Q, A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct PendingRequest<Q, A> {
    request: Q,
    answer: oneshot::Sender<Result<A, String>>,
}

/// A function that opens the stream.
pub(crate) type Open<Q, A> = fn(Channel, ReceiverStream<Q>) -> Opening<A>;
pub(crate) type Opening<A> =
    Pin<Box<dyn Future<Output = Result<Response<Streaming<A>>, Status>> + Send>>;

impl<Q: Send + 'static, A: Send + 'static> Pipeline<Q, A> {
    pub(crate) fn over(client: Client, open: Open<Q, A>) -> Self {
        let (requests, waiting) = mpsc::channel(CAPACITY);
        tokio::spawn(keep_open(client, open, waiting));
        Self(requests)
    }

    /// Sends a request. Returns the answer, or the reason why there is none.
    pub(crate) async fn send(&self, request: Q) -> Result<A, String> {
        let (answer, answered) = oneshot::channel();
        let lost = || reasons::STREAM_ENDED.to_owned();
        let queued = self.0.send(PendingRequest { request, answer }).await;
        queued.map_err(|_| lost())?;
        answered.await.map_err(|_| lost())?
    }
}

type Waiting<A> = VecDeque<oneshot::Sender<Result<A, String>>>;

async fn keep_open<Q, A>(
    client: Client,
    open: Open<Q, A>,
    mut requests: mpsc::Receiver<PendingRequest<Q, A>>,
) {
    let mut waiting = Waiting::new();
    // The stream is opened for the first request.
    while let Some(first) = requests.recv().await {
        let served = serve(&client, open, first, &mut requests, &mut waiting).await;
        let Err(status) = served else {
            return;
        };
        let details = status.get_error_details();
        let reason = details.error_info().map(|info| info.reason.clone());
        let reason = reason.unwrap_or_else(|| format!("{:?}", status.code()));
        while let Ok(pending) = requests.try_recv() {
            waiting.push_back(pending.answer);
        }
        for answer in waiting.drain(..) {
            let _ = answer.send(Err(reason.clone()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn serve<Q, A>(
    client: &Client,
    open: Open<Q, A>,
    first: PendingRequest<Q, A>,
    pending: &mut mpsc::Receiver<PendingRequest<Q, A>>,
    waiting: &mut Waiting<A>,
) -> Result<(), Status> {
    waiting.push_back(first.answer);
    let ended = || Status::unavailable("the stream ended");
    let channel = client
        .channel()
        .ok_or_else(|| Status::unavailable("no node"))?;
    let (requests, receiver) = mpsc::channel(CAPACITY);
    requests.send(first.request).await.map_err(|_| ended())?;
    let mut answers = open(channel, ReceiverStream::new(receiver))
        .await?
        .into_inner();
    loop {
        tokio::select! {
            next = pending.recv() => {
                let Some(next) = next else {
                    return Ok(());
                };
                waiting.push_back(next.answer);
                requests.send(next.request).await.map_err(|_| ended())?;
            }
            answer = answers.message() => {
                let answer = answer?.ok_or_else(ended)?;
                if let Some(waits) = waiting.pop_front() {
                    let _ = waits.send(Ok(answer));
                }
            }
        }
    }
}
