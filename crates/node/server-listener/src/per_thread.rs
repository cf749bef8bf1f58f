//! Values that every request changes. Each thread has its own, so that no cache line moves between
//! cores. The rare reader combines them.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crossbeam_utils::CachePadded;
use metrics::Counter;
use parking_lot::Mutex;
use thread_local::ThreadLocal;

/// One value for each thread. The value of a thread that has ended passes to a later thread.
#[derive(Default)]
pub struct PerThread<T: Send>(ThreadLocal<CachePadded<T>>);

impl<T: Default + Send> PerThread<T> {
    /// The calling thread's value.
    pub fn own(&self) -> &T {
        self.0.get_or_default()
    }

    /// The values of all threads that have used theirs.
    pub fn all(&self) -> impl Iterator<Item = &T>
    where
        T: Sync,
    {
        self.0.iter().map(|value| &**value)
    }
}

/// A value of which each thread makes its own copy. A request can then clone an `Arc` in it without
/// changing a reference count that all threads share.
pub struct ThreadCopies<T: Send> {
    make: Box<dyn Fn() -> T + Send + Sync>,
    copies: ThreadLocal<T>,
}

impl<T: Send> ThreadCopies<T> {
    pub fn new(make: impl Fn() -> T + Send + Sync + 'static) -> Self {
        Self {
            make: Box::new(make),
            copies: ThreadLocal::new(),
        }
    }

    /// The calling thread's copy.
    pub fn own(&self) -> &T {
        self.copies.get_or(&self.make)
    }
}

/// A number that one thread changes, and any thread reads.
#[derive(Default)]
pub(crate) struct OwnCount(AtomicU64);

impl OwnCount {
    pub(crate) fn add(&self, amount: u64) {
        (self.0).store(self.get().wrapping_add(amount), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A number that all threads change. One thread may subtract what another has added.
#[derive(Default)]
pub(crate) struct Sum(PerThread<OwnCount>);

impl Sum {
    pub(crate) fn add(&self, amount: u64) {
        self.0.own().add(amount);
    }

    pub(crate) fn subtract(&self, amount: u64) {
        self.add(amount.wrapping_neg());
    }

    /// The total. It may include only some of the changes that are made meanwhile.
    pub(crate) fn get(&self) -> u64 {
        let total = self.0.all().map(OwnCount::get).fold(0, u64::wrapping_add);
        total.cast_signed().max(0).cast_unsigned()
    }
}

/// A counter in the metrics that most requests increase. Make one for each series, in a `static`.
pub struct RequestCounter(Arc<Sum>);

static REQUEST_COUNTERS: Mutex<Vec<(Counter, Arc<Sum>)>> = Mutex::new(Vec::new());

impl RequestCounter {
    pub fn new(metric: Counter) -> Self {
        let sum = Arc::<Sum>::default();
        REQUEST_COUNTERS.lock().push((metric, sum.clone()));
        Self(sum)
    }

    pub fn increment(&self, amount: u64) {
        self.0.add(amount);
    }

    /// Brings the metrics of all these counters up to date. Call it before the metrics are read.
    pub fn publish_all() {
        for (metric, sum) in &*REQUEST_COUNTERS.lock() {
            metric.absolute(sum.get());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_combines_the_changes_of_all_threads() {
        let sum = Sum::default();
        sum.add(40_000);
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| (0..10_000).for_each(|_| sum.subtract(1)));
            }
        });
        assert_eq!(sum.get(), 10_000);
    }
}
