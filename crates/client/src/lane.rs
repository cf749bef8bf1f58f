//! Sends a process's mints to one node. An occasional mint is a unary call; concurrent or frequent
//! mints share a few streams.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use chancery_revocation::BootTime;
use chancery_wire::{
    headers::{TRACEPARENT, unindexed},
    v1::{MintRequest, MintResponse, token_service_client::TokenServiceClient},
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::{Code, Request, Status, transport::Channel};

use crate::{
    clock::SystemClock,
    membership::Announcements,
    preference::PROBLEM_LIFETIME,
    shared_stream::{Answer, SharedStream},
    trace::Traceparent,
};

/// The maximum number of streams to one node. A node signs the requests of one stream one after the
/// other.
pub(crate) const STREAMS: usize = 4;
/// After this many unary mints in a row, the next one opens a stream.
const STREAK: u32 = 3;
/// The longest pause within a streak. It is well below the idle timeout of a stream.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Sends mints to one node. Sharing a stream never changes a mint's outcome: if the stream fails
/// for an unrelated reason, the mint is resent as a unary call.
pub(crate) struct Lane {
    channel: Channel,
    announcements: Arc<Announcements>,
    /// The channel's runtime, which also reads the streams. A caller's runtime may be idle.
    pub(crate) runtime: Handle,
    in_flight: AtomicUsize,
    streams: Mutex<Streams>,
}

#[derive(Default)]
struct Streams {
    open: Vec<Arc<SharedStream>>,
    /// The node refused a stream, so none is opened before this time.
    no_stream_before: Option<BootTime>,
    streak: Streak,
}

/// The successful unary mints since the last pause, failure or stream.
#[derive(Default)]
struct Streak {
    mints: u32,
    last: Option<BootTime>,
}

impl Streak {
    fn length(&self, now: BootTime) -> u32 {
        match self.last {
            Some(last) if now < last.plus(LONGEST_PAUSE) => self.mints,
            _ => 0,
        }
    }

    /// Records a unary mint. A failure ends the streak, because a node that refuses the caller would
    /// refuse its stream too.
    fn record(&mut self, has_succeeded: bool, now: BootTime) {
        self.mints = self.length(now).saturating_add(1);
        self.last = has_succeeded.then_some(now);
    }
}

impl Lane {
    pub(crate) fn over(channel: Channel, announcements: Arc<Announcements>) -> Self {
        Self {
            channel,
            announcements,
            runtime: Handle::current(),
            in_flight: AtomicUsize::new(0),
            streams: Mutex::default(),
        }
    }

    /// Mints once at this node. With `needs_stream`, even a single mint uses a stream.
    pub(crate) async fn mint(
        &self,
        request: MintRequest,
        trace: Traceparent,
        needs_stream: bool,
    ) -> Result<MintResponse, Status> {
        let in_flight = InFlight::begin(&self.in_flight);
        let is_alone = in_flight.is_alone && !needs_stream;
        // Bounded, because every new stream ends at once if the runtime has shut down.
        for _ in 0..=STREAMS {
            let Some(stream) = self.stream(is_alone, SystemClock::boot()) else {
                break;
            };
            match stream.mint(request.clone(), trace.clone()).await {
                Answer::Received(answer) => return answer,
                Answer::Lost(status) if is_loss(&status) => return Err(status),
                Answer::Lost(_) => {
                    self.streams.lock().no_stream_before =
                        Some(SystemClock::boot().plus(PROBLEM_LIFETIME));
                    break;
                }
                Answer::NotSent => {}
            }
        }
        let answer = self.mint_unary(request, trace).await;
        let now = SystemClock::boot();
        self.streams.lock().streak.record(answer.is_ok(), now);
        answer
    }

    /// Mints once without a stream: for a request that may have to wait at the node, and would
    /// delay the responses to those behind it.
    pub(crate) async fn mint_unary(
        &self,
        request: MintRequest,
        trace: Traceparent,
    ) -> Result<MintResponse, Status> {
        let mut request = Request::new(request);
        if let Some(Ok(trace)) = trace.map(|trace| trace.parse()) {
            request
                .metadata_mut()
                .as_mut()
                .insert(TRACEPARENT, unindexed(trace));
        }
        let answer = TokenServiceClient::new(self.channel.clone())
            .mint(request)
            .await?;
        Ok(answer.into_inner())
    }

    /// The stream to use, or `None` if the mint should be a unary call.
    fn stream(&self, alone: bool, now: BootTime) -> Option<Arc<SharedStream>> {
        let mut streams = self.streams.lock();
        streams.open.retain(|stream| !stream.has_ended());
        if let Some(stream) = streams.open.iter().find(|stream| stream.has_free_slot()) {
            return Some(stream.clone());
        }
        if streams.open.is_empty() && alone && streams.streak.length(now) < STREAK {
            return None;
        }
        let refused = streams.no_stream_before.is_some_and(|until| now < until);
        if streams.open.len() < STREAMS && !refused {
            let (channel, announcements) = (self.channel.clone(), self.announcements.clone());
            let stream = Arc::new(SharedStream::open(channel, announcements, &self.runtime));
            streams.open.push(stream.clone());
            streams.streak = Streak::default();
            return Some(stream);
        }
        // All are full: the mint waits for a free slot in the first, behind those that wait
        // already.
        streams.open.first().cloned()
    }
}

/// Whether a stream's error means that the node failed or is shutting down. After any other error,
/// the mint is resent to the same node as a unary call.
fn is_loss(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::Unknown
            | Code::Cancelled
            | Code::Internal
            | Code::DeadlineExceeded
    )
}

/// Counts a mint as in flight until it is dropped.
struct InFlight<'a> {
    count: &'a AtomicUsize,
    /// No other mint was in flight when this one began.
    is_alone: bool,
}

impl<'a> InFlight<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        let others = count.fetch_add(1, Ordering::Relaxed);
        Self {
            count,
            is_alone: others == 0,
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
