//! Finds out whether a connection is idle or stalled.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

/// Counts the requests of one connection, and the frames of their responses that wait for the
/// client to read.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    begun: AtomicU64,
    ended: AtomicU64,
    /// When the last request ended, as a [`BootTime`]. Before the first request, when the
    /// connection was admitted.
    active_at: AtomicU64,
    is_keep_alive_refused: AtomicBool,
    /// Whether the connection has had a request for an OAuth endpoint.
    pub(super) carries_oauth: AtomicBool,
    /// The number of the interval in which [`stalled`](Self::stalled) waits now.
    interval: AtomicU64,
    /// The numbers of unsent response frames that were queued in even and in odd intervals.
    waiting: [AtomicU64; 2],
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self {
            active_at: AtomicU64::new(SystemClock::boot().0),
            ..Self::default()
        }
    }

    /// The time since which the connection has been idle; `None` while a request is in progress.
    pub(crate) fn idle_since(&self) -> Option<BootTime> {
        let is_idle = self.ended.load(Ordering::Acquire) == self.begun.load(Ordering::Acquire);
        is_idle.then(|| BootTime(self.active_at.load(Ordering::Relaxed)))
    }

    /// Makes the connection close after its next HTTP/1.1 response, which gets the header
    /// `Connection: close`.
    pub(crate) fn refuse_keep_alive(&self) {
        self.is_keep_alive_refused.store(true, Ordering::Relaxed);
    }

    pub(super) fn begin(self: &Arc<Self>) -> InFlight {
        self.begun.fetch_add(1, Ordering::AcqRel);
        InFlight(self.clone())
    }

    /// Resolves once the connection has had no request in progress for a whole interval `every`.
    pub(super) async fn idle(&self, every: Duration) {
        let mut last = None;
        loop {
            let ended = self.ended.load(Ordering::Acquire);
            let begun = self.begun.load(Ordering::Acquire);
            if begun != ended {
                last = None;
            } else if last == Some(begun) {
                return;
            } else {
                last = Some(begun);
            }
            tokio::time::sleep(every).await;
        }
    }

    /// Returns when a frame has waited for a whole interval of the length `every`: the client
    /// reads nothing more, or next to nothing.
    pub(super) async fn stalled(&self, every: Duration) {
        for interval in 0.. {
            self.interval.store(interval, Ordering::Release);
            tokio::time::sleep(every).await;
            // A frame of the interval before this one that still waits has waited for all of
            // this one.
            if self.waiting_of(interval + 1).load(Ordering::Acquire) > 0 {
                return;
            }
        }
    }

    fn waiting_of(&self, interval: u64) -> &AtomicU64 {
        let [even, odd] = &self.waiting;
        if interval.is_multiple_of(2) {
            even
        } else {
            odd
        }
    }

    fn count_frame(self: &Arc<Self>) -> WaitingFrame {
        let interval = self.interval.load(Ordering::Acquire);
        self.waiting_of(interval).fetch_add(1, Ordering::AcqRel);
        WaitingFrame {
            activity: self.clone(),
            interval,
        }
    }
}

/// A frame that was handed to the connection, until the connection asks for the next one: it
/// does so when the client's window has room for this one.
#[derive(Debug)]
struct WaitingFrame {
    activity: Arc<Activity>,
    interval: u64,
}

impl Drop for WaitingFrame {
    fn drop(&mut self) {
        self.activity
            .waiting_of(self.interval)
            .fetch_sub(1, Ordering::AcqRel);
    }
}

/// A request that is being served, until it is dropped.
#[derive(Debug)]
pub(super) struct InFlight(Arc<Activity>);

impl InFlight {
    pub(super) fn is_keep_alive_refused(&self) -> bool {
        self.0.is_keep_alive_refused.load(Ordering::Relaxed)
    }

    /// Keeps the request in flight until `body` has been sent.
    pub(super) fn until_sent(self, body: Body) -> Sending {
        Sending {
            body,
            in_flight: self,
            waiting: None,
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        (self.0.active_at).store(SystemClock::boot().0, Ordering::Relaxed);
        self.0.ended.fetch_add(1, Ordering::AcqRel);
    }
}

/// The body of a response, while it is being sent.
#[derive(Debug)]
pub(super) struct Sending {
    body: Body,
    in_flight: InFlight,
    waiting: Option<WaitingFrame>,
}

impl HttpBody for Sending {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.waiting = None;
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if matches!(polled, Poll::Ready(Some(Ok(_)))) {
            self.waiting = Some(self.in_flight.0.count_frame());
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
