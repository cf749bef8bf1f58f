//! The order in which principals get their requests signed or verified.
//!
//! Requests are cheap to read and expensive to sign. Served in the order in which they come, one
//! principal's thousand pipelined requests would be signed before the single request of another
//! that came just after them. Here each principal that waits has a queue of its own, and the queues
//! are served in rotation: a principal with few requests waits for one permit of each other
//! principal, however many requests those have.
//!
//! The queues are behind a lock that all threads share. While a permit is free, most requests get a
//! *pass* instead, which needs no lock.

mod passes;

use std::{
    collections::{HashMap, VecDeque},
    future::poll_fn,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::passes::Passes;
use crate::caller::{Identity, QuotaKey, Shedding};

/// A number of permits, given out fairly. Cheap to clone; all clones share them.
///
/// The number of waiting requests is bounded by what each principal may have in flight
/// ([`Quotas`](crate::caller::Quotas)); each takes a few words of memory.
#[derive(Clone)]
pub struct FairScheduler(Arc<Shared>);

struct Shared {
    queues: Mutex<Queues>,
    passes: Passes,
}

struct Queues {
    /// Permits that are not in use. There are none while a request waits.
    free: usize,
    /// How many passes a thread gives before the next yield. It grows while few requests wait.
    before_yield: u32,
    /// The principals with waiting requests, in the round-robin order in which they are served.
    rotation: VecDeque<QuotaKey>,
    /// The queues, none of which is empty.
    waiting: HashMap<QuotaKey, VecDeque<Waiter>>,
    /// How many unary requests are released together. On a busy node, a released request runs only
    /// after all newly arrived requests have been read, so releasing one at a time would leave
    /// little time for signing.
    together: usize,
    /// The total number of waiting requests in all queues.
    waiters: u32,
    singles: u32,
}

/// What a permit is needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    /// A unary request, which the node may shed.
    Single,
    /// A few requests of a stream. Like unary requests, many of these are served together.
    SmallBatch,
    Other,
}

struct Waiter {
    work: Work,
    sender: oneshot::Sender<Grant>,
}

/// A permit, and when it was given.
struct Grant {
    permit: Permit,
    at: BootTime,
}

/// A permit to sign or verify for a fraction of a millisecond: one request, or a few that came
/// together. Dropping it passes it on.
#[must_use]
pub struct Permit(Option<FairScheduler>);

/// Lets one principal spend a single scheduler permit on several small units of work.
pub struct PermitBudget {
    scheduler: FairScheduler,
    holder: QuotaKey,
    permit: Option<Permit>,
    /// The number of work units that the current permit still covers.
    left: usize,
}

impl PermitBudget {
    /// The number of work units that one permit covers.
    pub const PIECES: usize = 128;

    /// Waits for a permit, unless the last one still covers `pieces`. Until the next call or a
    /// [`pause`](Self::pause), the caller must not wait for anything else.
    pub async fn acquire(&mut self, pieces: usize) {
        if !self.is_enough(pieces) {
            self.pause();
            self.permit = Some(self.scheduler.take(self.holder.clone()).await);
            self.left = Self::PIECES;
        }
        self.left = self.left.saturating_sub(pieces);
    }

    /// Whether it has a permit that covers this many pieces.
    pub const fn is_enough(&self, pieces: usize) -> bool {
        self.permit.is_some() && self.left >= pieces
    }

    /// Releases the current permit, so that other callers can run.
    pub fn pause(&mut self) {
        self.permit = None;
    }
}

impl FairScheduler {
    /// The number of passes that a thread gives before it yields to other tasks: less than half a
    /// millisecond of work.
    const BEFORE_YIELD: u32 = 16;
    /// That number doubles with each yield that finds a short queue, up to this limit. A yield
    /// makes the requests behind it queue, and splits the batch of their responses.
    const MAX_BEFORE_YIELD: u32 = 256;
    /// A queue that is served in about a millisecond, so that its order hardly matters.
    const SHORT_QUEUE: u32 = 32;
    /// The estimated CPU time of one unary request.
    const ONE: Duration = Duration::from_micros(32);
    /// The maximum number of requests in a [`Work::SmallBatch`].
    const SMALL_BATCH: usize = 4;
    /// The maximum number of small batches that are served together. More would move the queue into
    /// the runtime, where a suspension waits behind it.
    const MAX_BATCHES: usize = 8;
    /// The maximum number of requests that are released together.
    const MAX_GROUP_SIZE: usize = 1_024;

    /// A scheduler with `permits` permits, at least one: as many as there are threads that can
    /// use them.
    pub fn new(permits: usize) -> Self {
        let queues = Mutex::new(Queues {
            free: permits.max(1),
            before_yield: Self::BEFORE_YIELD,
            rotation: VecDeque::new(),
            waiting: HashMap::new(),
            together: 1,
            waiters: 0,
            singles: 0,
        });
        let passes = Passes::new(Self::BEFORE_YIELD);
        Self(Arc::new(Shared { queues, passes }))
    }

    /// Waits for a permit of `caller`, for a unary request.
    ///
    /// Nearly always a permit is free and no other task is about to ask for one: then the request
    /// gets a pass, and its task need not be scheduled a second time. Whether others are about to
    /// ask is known only once they have run, so after `BEFORE_YIELD` passes a permit is taken as
    /// [`take`](Self::take) does. On each thread, a flood of unary requests is that many signatures
    /// ahead of the others, or `MAX_BEFORE_YIELD` when it begins.
    ///
    /// Requests that have to wait for long are reported to `shedding`, which then lets fewer in.
    pub async fn take_one(&self, caller: &Identity, shedding: &Shedding) -> Permit {
        if let Some(permit) = self.try_take(1) {
            return permit;
        }
        let came = SystemClock::boot();
        let permit = match self.take_or_wait(QuotaKey::of(caller), Work::Single) {
            Ok(permit) => self.after_others(permit).await,
            Err(waiter) => self.granted(waiter.await),
        };
        let waited = SystemClock::boot().since(came).unwrap_or_default();
        shedding.waited_for_permit(self.0.queues.lock().caused_by_singles(waited));
        permit
    }

    /// A pass for this many requests, if [`take_one`](Self::take_one) would give each of them one.
    pub fn try_take(&self, requests: usize) -> Option<Permit> {
        self.0.passes.take(requests).then(|| Permit(None))
    }

    /// Waits for a permit of `holder`, which must not wait for anything else while it has the
    /// permit.
    pub async fn take(&self, holder: QuotaKey) -> Permit {
        let permit = match self.take_or_wait(holder, Work::Other) {
            Ok(permit) => permit,
            Err(waiter) => self.granted(waiter.await),
        };
        self.after_others(permit).await
    }

    /// Waits for a permit of `holder`, for this many requests of a stream. If each small batch
    /// needed a permit of its own, a busy node would sign only a few for each round of all its
    /// tasks.
    pub async fn take_batch(&self, holder: QuotaKey, requests: usize) -> Permit {
        if let Some(permit) = self.try_take(requests) {
            return permit;
        }
        if requests > Self::SMALL_BATCH {
            return self.take(holder).await;
        }
        match self.take_or_wait(holder, Work::SmallBatch) {
            Ok(permit) => self.after_others(permit).await,
            Err(waiter) => self.granted(waiter.await),
        }
    }

    async fn after_others(&self, permit: Permit) -> Permit {
        // Ready tasks run in the order in which they became ready. If the permit is held for
        // one round of them, the tasks behind this one join their queues first, and the queues
        // decide which request is next.
        let had_no_pass = self.0.passes.are_used_up();
        yield_to_others().await;
        self.update(|queues| {
            if had_no_pass && queues.waiters <= Self::SHORT_QUEUE {
                queues.before_yield = (queues.before_yield * 2).min(Self::MAX_BEFORE_YIELD);
            }
            self.0.passes.begin_round();
        });
        permit
    }

    /// Changes the queues, and then allows passes only if a permit is free.
    fn update<T>(&self, change: impl FnOnce(&mut Queues) -> T) -> T {
        let mut queues = self.0.queues.lock();
        let result = change(&mut queues);
        let is_free = queues.free > 0;
        (self.0.passes).allow(if is_free { queues.before_yield } else { 0 });
        result
    }

    /// A budget of `holder`, without a permit yet.
    pub fn series(&self, holder: QuotaKey) -> PermitBudget {
        PermitBudget {
            scheduler: self.clone(),
            holder,
            permit: None,
            left: 0,
        }
    }

    /// Unwraps a granted permit, and uses its wake-up delay to set how many waiters are released
    /// together.
    fn granted(&self, grant: Result<Grant, oneshot::error::RecvError>) -> Permit {
        // The queues live as long as the permits, so this is never an error.
        let Ok(grant) = grant else {
            return Permit(None);
        };
        // The number of requests that could have been served while this task waited to be
        // scheduled.
        let many = SystemClock::boot()
            .since(grant.at)
            .unwrap_or_default()
            .as_micros()
            / Self::ONE.as_micros();
        let many = usize::try_from(many).unwrap_or(usize::MAX);
        self.0.queues.lock().together = many.clamp(1, Self::MAX_GROUP_SIZE);
        grant.permit
    }

    fn take_or_wait(
        &self,
        holder: QuotaKey,
        work: Work,
    ) -> Result<Permit, oneshot::Receiver<Grant>> {
        self.update(|queues| {
            if let Some(left) = queues.free.checked_sub(1) {
                queues.free = left;
                return Ok(Permit(Some(self.clone())));
            }
            let (sender, receiver) = oneshot::channel();
            queues.push(holder, Waiter { work, sender });
            Err(receiver)
        })
    }

    /// Gives a permit to the next request that still waits for one. Unary requests behind it are
    /// served with it, without a permit to pass on.
    fn pass_on(&self, queues: &mut Queues) {
        let at = SystemClock::boot();
        loop {
            let Some(next) = queues.pop() else {
                queues.free += 1;
                return;
            };
            let permit = Permit(Some(self.clone()));
            match next.sender.send(Grant { permit, at }) {
                Ok(()) => break,
                // The request was cancelled meanwhile. Its permit is not passed on when dropped
                // here: the queues are locked.
                Err(mut unused) => unused.permit.0 = None,
            }
        }
        let mut others = queues.together.saturating_sub(1);
        let mut batches = Self::MAX_BATCHES;
        while others > 0 && batches > 0 && queues.is_small_next() {
            let Some(next) = queues.pop() else { return };
            let permit = Permit(None);
            // A cancelled request does not count towards the group.
            if next.sender.send(Grant { permit, at }).is_ok() {
                others -= 1;
                batches -= usize::from(next.work == Work::SmallBatch);
            }
        }
    }
}

impl Queues {
    /// The part of a wait that shedding can remove. Streams are not shed, so a queue of their
    /// requests is no reason to refuse the few unary requests among them.
    fn caused_by_singles(&self, waited: Duration) -> Duration {
        waited.saturating_mul(self.singles + 1) / (self.waiters + 1)
    }

    fn push(&mut self, holder: QuotaKey, waiter: Waiter) {
        self.waiters += 1;
        if self.waiters > FairScheduler::SHORT_QUEUE {
            self.before_yield = FairScheduler::BEFORE_YIELD;
        }
        self.singles += u32::from(waiter.work == Work::Single);
        let queue = self.waiting.entry(holder.clone()).or_default();
        if queue.is_empty() {
            self.rotation.push_back(holder);
        }
        // Cancelled requests are dropped before the queue would grow for them.
        if queue.len() == queue.capacity() {
            queue.retain(|waiter| {
                let is_cancelled = waiter.sender.is_closed();
                self.waiters -= u32::from(is_cancelled);
                self.singles -= u32::from(is_cancelled && waiter.work == Work::Single);
                !is_cancelled
            });
        }
        queue.push_back(waiter);
    }

    fn is_small_next(&self) -> bool {
        let next = self
            .rotation
            .front()
            .and_then(|holder| self.waiting.get(holder));
        next.and_then(VecDeque::front)
            .is_some_and(|waiter| waiter.work != Work::Other)
    }

    /// Removes the next principal's oldest waiter, and moves that principal to the rotation's end.
    fn pop(&mut self) -> Option<Waiter> {
        loop {
            let holder = self.rotation.pop_front()?;
            let Some(queue) = self.waiting.get_mut(&holder) else {
                continue;
            };
            let first = queue.pop_front();
            if queue.is_empty() {
                self.waiting.remove(&holder);
            } else {
                self.rotation.push_back(holder);
            }
            if let Some(waiter) = &first {
                self.waiters -= 1;
                self.singles -= u32::from(waiter.work == Work::Single);
                return first;
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(scheduler) = self.0.take() {
            scheduler.update(|queues| scheduler.pass_on(queues));
        }
    }
}

/// Lets every task run that is ready now.
async fn yield_to_others() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests;
