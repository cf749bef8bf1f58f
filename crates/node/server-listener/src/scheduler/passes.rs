//! Passes, with which requests skip the scheduler's queues. Each thread gives a limited number in a
//! round, and counts them itself. The shared values change only when the queues do.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crossbeam_utils::CachePadded;

use crate::per_thread::PerThread;

pub(super) struct Passes {
    terms: CachePadded<Terms>,
    threads: PerThread<Given>,
}

struct Terms {
    round: AtomicU32,
    /// How many passes each thread may give in this round.
    allowed: AtomicU32,
}

/// How many passes one thread has given in a round.
#[derive(Default)]
struct Given {
    round: AtomicU32,
    passes: AtomicU32,
}

/// The count of a thread that has run out of passes.
const USED_UP: u32 = u32::MAX;

impl Passes {
    pub(super) fn new(allowed: u32) -> Self {
        let (round, allowed) = (AtomicU32::new(0), AtomicU32::new(allowed));
        Self {
            terms: CachePadded::new(Terms { round, allowed }),
            threads: PerThread::default(),
        }
    }

    /// Takes this many passes, or none. Once they have run out, the thread gives no more in this round.
    pub(super) fn take(&self, count: usize) -> bool {
        let allowed = self.terms.allowed.load(Relaxed);
        if allowed == 0 {
            return false;
        }
        let given = self.given();
        let count = u32::try_from(count).unwrap_or(USED_UP);
        let total = given.load(Relaxed).saturating_add(count);
        given.store(if total <= allowed { total } else { USED_UP }, Relaxed);
        total <= allowed
    }

    /// Whether the calling thread has run out of passes.
    pub(super) fn are_used_up(&self) -> bool {
        self.given().load(Relaxed) == USED_UP
    }

    pub(super) fn begin_round(&self) {
        self.terms.round.fetch_add(1, Relaxed);
    }

    pub(super) fn allow(&self, passes: u32) {
        if self.terms.allowed.load(Relaxed) != passes {
            self.terms.allowed.store(passes, Relaxed);
        }
    }

    /// The calling thread's count for the current round.
    fn given(&self) -> &AtomicU32 {
        let (given, round) = (self.threads.own(), self.terms.round.load(Relaxed));
        if given.round.load(Relaxed) != round {
            given.round.store(round, Relaxed);
            given.passes.store(0, Relaxed);
        }
        &given.passes
    }
}
