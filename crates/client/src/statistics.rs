//! Counts of a client's calls.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts of the calls of a client and its clones, since the client was made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Statistics {
    /// The number of calls started.
    pub calls: u64,
    /// The number of calls whose first attempt got no final response. Without retries, these would
    /// have failed.
    pub failed_first_tries: u64,
    /// The number of retries.
    pub retries: u64,
    /// The number of calls that got no response despite retries.
    pub unanswered: u64,
}

/// The counters behind [`Statistics`]. They are read separately, so a snapshot may include a
/// running call in only some of them.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    calls: AtomicU64,
    failed_first_tries: AtomicU64,
    retries: AtomicU64,
    unanswered: AtomicU64,
}

impl Counters {
    pub(crate) fn call_began(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a retry, unless `number` is 0, a call's first attempt.
    pub(crate) fn try_began(&self, number: u32) {
        if number > 0 {
            self.retries.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn try_failed(&self, number: u32) {
        if number == 0 {
            self.failed_first_tries.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn gave_up(&self) {
        self.unanswered.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Statistics {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Statistics {
            calls: read(&self.calls),
            failed_first_tries: read(&self.failed_first_tries),
            retries: read(&self.retries),
            unanswered: read(&self.unanswered),
        }
    }
}
