//! One stream of mints that many tasks share. Each task waits only for the response to its own
//! request.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use chancery_revocation::BootTime;
use chancery_wire::v1::{
    MintRequest, MintResponse, MintStreamRequest, MintStreamResponse, mint_stream_response::Outcome,
};
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, transport::Channel};

use crate::{
    clock::SystemClock, error::status_of, membership::Announcements, mint_stream::Responses,
    trace::Traceparent,
};

/// The maximum number of unanswered requests on one stream.
pub(crate) const WINDOW: usize = 256;

/// A mint stream is closed after this long without a response. If a request is pending, the time
/// counts from when the oldest one was sent, if that is later.
const IDLE: Duration = Duration::from_secs(15);

/// The outcome of a request.
#[derive(Debug)]
pub(crate) enum Answer {
    /// The node responded with a token or a refusal.
    Received(Result<MintResponse, Status>),
    /// The stream ended before the response arrived.
    Lost(Status),
    /// The stream had ended before the request was sent.
    NotSent,
}

/// The sending end of a stream. The stream ends when this is dropped.
pub(crate) struct SharedStream {
    /// Holds as many requests as may be unanswered, so sending never has to wait.
    requests: mpsc::Sender<MintStreamRequest>,
    slots: Arc<Semaphore>,
    unanswered: Arc<Mutex<Unanswered>>,
}

/// The unanswered requests, in the order in which they were sent, which is that of the responses.
#[derive(Default)]
struct Unanswered {
    next: u64,
    queue: VecDeque<Request>,
    ended: bool,
}

struct Request {
    sequence: u64,
    since: BootTime,
    answer: oneshot::Sender<Answer>,
    _slot: OwnedSemaphorePermit,
}

impl SharedStream {
    /// Opens a stream. Requests may be sent before it is open; if it cannot be opened, they are
    /// lost.
    pub(crate) fn open(
        channel: Channel,
        announcements: Arc<Announcements>,
        runtime: &Handle,
    ) -> Self {
        let (requests, receiver) = mpsc::channel(WINDOW);
        let slots = Arc::new(Semaphore::new(WINDOW));
        let unanswered = Arc::new(Mutex::new(Unanswered::default()));
        let reader = Reader {
            slots: slots.clone(),
            unanswered: unanswered.clone(),
            announcements,
        };
        runtime.spawn(reader.run(channel, receiver));
        Self {
            requests,
            slots,
            unanswered,
        }
    }

    /// Whether a request would be sent at once.
    pub(crate) fn has_free_slot(&self) -> bool {
        self.slots.available_permits() > 0
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.slots.is_closed()
    }

    /// Sends a request as soon as there is a free slot, and waits for its response. If the future
    /// is dropped meanwhile, only this response is lost.
    pub(crate) async fn mint(&self, request: MintRequest, trace: Traceparent) -> Answer {
        let Ok(slot) = self.slots.clone().acquire_owned().await else {
            return Answer::NotSent;
        };
        let Some(answer) = self.send(request, trace, slot) else {
            return Answer::NotSent;
        };
        match answer.await {
            Ok(answer) => answer,
            // The runtime that read the stream has shut down.
            Err(_) => Answer::Lost(lost("the client's async runtime has shut down")),
        }
    }

    fn send(
        &self,
        request: MintRequest,
        trace: Traceparent,
        slot: OwnedSemaphorePermit,
    ) -> Option<oneshot::Receiver<Answer>> {
        // Number and send the request under one lock, so the queue matches the order on the wire.
        let mut unanswered = self.unanswered.lock();
        if unanswered.ended {
            return None;
        }
        let sequence = unanswered.next;
        let message = MintStreamRequest {
            sequence,
            request: Some(request),
            traceparent: trace.as_deref().unwrap_or_default().to_owned(),
        };
        if self.requests.try_send(message).is_err() {
            // The stream has ended, and its reader is about to notice.
            self.slots.close();
            return None;
        }
        let (answer, receiver) = oneshot::channel();
        unanswered.next += 1;
        unanswered.queue.push_back(Request {
            sequence,
            since: SystemClock::boot(),
            answer,
            _slot: slot,
        });
        Some(receiver)
    }
}

/// Delivers the responses to the waiting requests, until the stream ends for whatever reason.
struct Reader {
    slots: Arc<Semaphore>,
    unanswered: Arc<Mutex<Unanswered>>,
    announcements: Arc<Announcements>,
}

impl Reader {
    async fn run(self, channel: Channel, requests: mpsc::Receiver<MintStreamRequest>) {
        let status = self.read(channel, requests).await;
        let left = {
            let mut unanswered = self.unanswered.lock();
            unanswered.ended = true;
            std::mem::take(&mut unanswered.queue)
        };
        self.slots.close();
        for request in left {
            // Ignore a send error: the waiting task may have been cancelled.
            let _ = request.answer.send(Answer::Lost(status.clone()));
        }
    }

    /// Opens the stream and delivers its responses. Returns why the stream ended.
    async fn read(&self, channel: Channel, requests: mpsc::Receiver<MintStreamRequest>) -> Status {
        // The requests end when this function returns. Otherwise, the node would keep an idle stream
        // open until the client's next mint.
        let (_reading, stopped) = oneshot::channel::<()>();
        let requests = ReceiverStream::new(requests).take_until(stopped);
        let opening = Responses::open(channel, self.announcements.clone(), requests);
        let mut answers = match tokio::time::timeout(IDLE, opening).await {
            Ok(Ok(responses)) => responses,
            Ok(Err(status)) => return status,
            Err(_) => return lost("opening the stream timed out"),
        };
        let mut remaining_wait = IDLE;
        loop {
            let answer = match tokio::time::timeout(remaining_wait, answers.message()).await {
                Ok(Ok(Some(answer))) => answer,
                Ok(Ok(None)) => return lost("the node ended the stream"),
                Ok(Err(status)) => return status,
                Err(_) => match self.remaining_wait() {
                    Some(left) => {
                        remaining_wait = left;
                        continue;
                    }
                    None => return lost("the node stopped responding"),
                },
            };
            if let Err(status) = self.deliver(answer) {
                return status;
            }
            remaining_wait = IDLE;
        }
    }

    /// How much longer the oldest request may wait, counted from when it was sent, and not from the
    /// last response. `None` when no request waits or the oldest has waited too long: the stream
    /// then takes no more requests.
    fn remaining_wait(&self) -> Option<Duration> {
        let mut unanswered = self.unanswered.lock();
        let left = unanswered
            .queue
            .front()
            .map(|first| {
                IDLE.saturating_sub(SystemClock::boot().since(first.since).unwrap_or_default())
            })
            .filter(|left| !left.is_zero());
        unanswered.ended = left.is_none();
        left
    }

    fn deliver(&self, message: MintStreamResponse) -> Result<(), Status> {
        let next = {
            let mut unanswered = self.unanswered.lock();
            let queue = &mut unanswered.queue;
            let next = queue.front().map(|next| next.sequence);
            (next == Some(message.sequence)).then(|| queue.pop_front())
        };
        let request = next
            .flatten()
            .ok_or_else(|| lost("the node's responses arrived out of order"))?;
        let outcome = match message.outcome {
            Some(Outcome::Response(response)) => Ok(response),
            Some(Outcome::Refusal(refusal)) => Err(status_of(refusal)),
            _ => Err(lost("the node uses a newer protocol than this SDK")),
        };
        let _ = request.answer.send(Answer::Received(outcome));
        Ok(())
    }
}

fn lost(why: &str) -> Status {
    Status::unavailable(format!("the gRPC stream for mint requests ended: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an idle stream whose one pending request, if any, was sent `sent` ago. Returns its
    /// remaining timeout, and whether it still accepts requests.
    fn idle(sent: Option<Duration>) -> (Option<Duration>, bool) {
        let slots = Arc::new(Semaphore::new(1));
        let mut unanswered = Unanswered::default();
        unanswered.queue.extend(sent.map(|ago| Request {
            sequence: 0,
            since: SystemClock::boot().minus(ago),
            answer: oneshot::channel().0,
            _slot: slots.clone().try_acquire_owned().unwrap(),
        }));
        let reader = Reader {
            slots,
            unanswered: Arc::new(Mutex::new(unanswered)),
            announcements: Arc::default(),
        };
        let remaining_wait = reader.remaining_wait();
        let ended = reader.unanswered.lock().ended;
        (remaining_wait, !ended)
    }

    #[test]
    fn a_request_on_an_idle_stream_gets_a_full_timeout() {
        let (remaining_wait, goes_on) = idle(Some(Duration::from_secs(1)));
        assert!(goes_on && remaining_wait.unwrap() > Duration::from_secs(5));
        assert_eq!(
            idle(Some(IDLE)),
            (None, false),
            "the node has fallen silent"
        );
        assert_eq!(idle(None), (None, false), "nobody asks");
    }
}
