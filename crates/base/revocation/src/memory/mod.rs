//! The memory that a view is published in, and the only module that names a memory ordering.
//!
//! It uses `std` atomics and papaya tables; under `cfg(loom)`, models of both that may return to a
//! reader any value that the orderings allow. All code above this module is the same in both cases.

use std::sync::atomic::Ordering;

#[cfg(loom)]
mod modelled;
#[cfg(not(loom))]
mod native;

#[cfg(loom)]
use modelled::{AtomicU64, effective};
#[cfg(loom)]
pub(crate) use modelled::{Exclusive, Hashing, Reader, Table};
#[cfg(loom)]
pub use modelled::{Weakness, weakened};
#[cfg(not(loom))]
use native::{AtomicU64, effective};
#[cfg(not(loom))]
pub(crate) use native::{Exclusive, Hashing, Reader, Table};

/// A word that one thread publishes and others observe. A thread that observes a value sees, in
/// everything that it reads afterwards, all that was written before the value was published.
#[derive(Debug)]
pub(crate) struct Published(AtomicU64);

impl Published {
    pub(crate) fn new(word: u64) -> Self {
        Self(AtomicU64::new(word))
    }

    pub(crate) fn publish(&self, word: u64) {
        self.0.store(word, effective(Ordering::Release));
    }

    #[inline]
    pub(crate) fn observe(&self) -> u64 {
        self.0.load(effective(Ordering::Acquire))
    }

    /// Publishes `word` if `goes_beyond(current, word)`, atomically, whichever threads publish.
    pub(crate) fn raise(&self, word: u64, goes_beyond: impl Fn(u64, u64) -> bool) {
        let release = effective(Ordering::Release);
        // An error only means that the current value was kept.
        let _ = self.0.try_update(release, Ordering::Relaxed, |current| {
            goes_beyond(current, word).then_some(word)
        });
    }
}
