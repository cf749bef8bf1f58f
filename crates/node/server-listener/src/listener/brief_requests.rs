//! Answers brief requests on the task of their HTTP/2 connection.
//!
//! hyper asks its executor for a task for each request. Such a task wakes the connection when it
//! has its response, and the runtime runs the connection next: every response costs a TLS record
//! and a system call. Here the connection reads what has arrived, each request that can go on is
//! polled once, and the connection writes all responses together.
//!
//! Streams, pages of lists, certificates and urgent requests get a task of their own, and so does
//! every request beyond [`MAX_SLOTS`]: a busy connection still uses all cores, and leaves its
//! thread to others soon. Streams of mints and checks count as brief, because they spawn their
//! larger batches.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use hyper::rt::Executor;
use parking_lot::Mutex;

/// The maximum number of requests on the task of one connection: about a millisecond of work.
const MAX_SLOTS: usize = 16;
/// The connection's bit in [`Woken`]. The lower bits belong to the request slots.
const CONNECTION: u32 = 1 << MAX_SLOTS;

/// The executor of one connection.
#[derive(Clone, Default)]
pub struct BriefRequests(Arc<Mutex<Arrivals>>);

#[derive(Default)]
struct Arrivals {
    is_next_brief: bool,
    /// Requests that were not polled yet.
    new: Vec<BoxFuture<'static, ()>>,
    /// The number of requests that are new or occupy a slot.
    open: usize,
}

impl BriefRequests {
    /// Sets whether the next request runs on the connection's task instead of its own. hyper
    /// executes a request right after it has called the service with it.
    pub fn announce(&self, is_brief: bool) {
        self.0.lock().is_next_brief = is_brief;
    }

    /// Drives `connection`, whose executor this is, together with its brief requests.
    pub fn drive<C>(self, connection: C) -> Driven<C> {
        let woken = Arc::new(Woken::default());
        woken.set(CONNECTION);
        Driven {
            slots: Vec::new(),
            requests: self,
            connection: Box::pin(connection),
            waker: woken.waker(CONNECTION),
            woken,
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for BriefRequests {
    fn execute(&self, request: F) {
        let mut arrivals = self.0.lock();
        if std::mem::take(&mut arrivals.is_next_brief) && arrivals.open < MAX_SLOTS {
            arrivals.open += 1;
            // A client that floods its connection uses up the task's budget. Its requests must go
            // on nonetheless: they may hold a permit that other callers wait for.
            let request = tokio::task::unconstrained(request);
            arrivals.new.push(Box::pin(request));
        } else {
            tokio::spawn(request);
        }
    }
}

/// A connection with its brief requests, which end when it does.
///
/// This is no `FuturesUnordered`, which may poll a request that yields again at once. The
/// [scheduler](crate::scheduler::FairScheduler) relies on other connections running in between.
pub struct Driven<C> {
    slots: Vec<Slot>,
    requests: BriefRequests,
    connection: Pin<Box<C>>,
    waker: Waker,
    woken: Arc<Woken>,
}

struct Slot {
    request: Option<BoxFuture<'static, ()>>,
    bit: u32,
    waker: Waker,
}

impl<C: Future> Driven<C> {
    /// Gives access to the connection, and schedules it for the next poll so that it acts on any
    /// change.
    pub(super) fn connection(&mut self) -> Pin<&mut C> {
        self.woken.set(CONNECTION);
        self.connection.as_mut()
    }

    fn poll_connection(&mut self) -> Poll<C::Output> {
        if !self.woken.take(CONNECTION) {
            return Poll::Pending;
        }
        let polled = (self.connection.as_mut()).poll(&mut Context::from_waker(&self.waker));
        for request in self.requests.0.lock().new.drain(..) {
            let request = Some(request);
            if let Some(free) = self.slots.iter_mut().find(|slot| slot.request.is_none()) {
                free.request = request;
                self.woken.set(free.bit);
            } else {
                let bit = 1 << self.slots.len();
                let waker = self.woken.waker(bit);
                self.slots.push(Slot {
                    request,
                    bit,
                    waker,
                });
                self.woken.set(bit);
            }
        }
        polled
    }

    fn poll_requests(&mut self) {
        for slot in &mut self.slots {
            let (true, Some(request)) = (self.woken.take(slot.bit), &mut slot.request) else {
                continue;
            };
            let poll = || request.as_mut().poll(&mut Context::from_waker(&slot.waker));
            // As on a task of its own, a panic ends only this request.
            if !matches!(catch_unwind(AssertUnwindSafe(poll)), Ok(Poll::Pending)) {
                slot.request = None;
                self.requests.0.lock().open -= 1;
            }
        }
    }
}

impl<C: Future> Future for Driven<C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<C::Output> {
        // The task runs already: until the end of this poll, a wake-up only sets its bit.
        drop(self.woken.task.take());
        if let ended @ Poll::Ready(_) = self.poll_connection() {
            return ended;
        }
        self.poll_requests();
        if let ended @ Poll::Ready(_) = self.poll_connection() {
            return ended;
        }
        self.woken.task.register(cx.waker());
        if self.woken.bits.load(Ordering::SeqCst) != 0 {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

/// Which of a task's futures were woken since they were last polled.
#[derive(Default)]
struct Woken {
    bits: AtomicU32,
    task: AtomicWaker,
}

impl Woken {
    fn set(&self, bit: u32) {
        self.bits.fetch_or(bit, Ordering::SeqCst);
    }

    fn take(&self, bit: u32) -> bool {
        self.bits.fetch_and(!bit, Ordering::SeqCst) & bit != 0
    }

    fn waker(self: &Arc<Self>, bit: u32) -> Waker {
        let woken = self.clone();
        Arc::new(BitWaker { woken, bit }).into()
    }
}

struct BitWaker {
    woken: Arc<Woken>,
    bit: u32,
}

impl Wake for BitWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.set(self.bit);
        self.woken.task.wake();
    }
}

#[cfg(test)]
mod tests;
