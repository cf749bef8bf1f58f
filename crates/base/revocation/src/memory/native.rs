//! The shared-memory primitives used in production.

use std::fmt;
use std::hash::Hash;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};

use papaya::Guard as _;

pub(super) use std::sync::atomic::AtomicU64;

/// A hasher that is randomly keyed in each process, so that clients cannot choose colliding map
/// keys.
pub(crate) type Hashing = foldhash::quality::RandomState;

/// Returns `ordering` unchanged. Only the loom version of this function weakens it.
#[inline]
pub(super) const fn effective(ordering: Ordering) -> Ordering {
    ordering
}

/// A concurrent map whose readers neither block nor wait. A read happens after the
/// write (or removal) whose result it sees.
pub(crate) struct Table<K, V>(papaya::HashMap<K, V, Hashing>);

impl<K: Hash + Eq, V> Table<K, V> {
    pub(crate) fn new() -> Self {
        Self(papaya::HashMap::with_hasher(Hashing::default()))
    }

    /// Passes the value of `key` to `inspect` in place, without copying it.
    #[inline]
    pub(crate) fn read<R>(&self, key: &K, inspect: impl FnOnce(&V) -> R) -> Option<R> {
        self.reader().read(key, inspect)
    }

    /// Pins the table for several reads. It is not a snapshot: each read sees the current value.
    /// Replaced values are freed only after the reader is dropped.
    #[inline]
    pub(crate) fn reader(&self) -> Reader<'_, K, V> {
        Reader(self.0.pin())
    }

    pub(crate) fn put(&self, key: K, value: V) {
        self.0.pin().insert(key, value);
    }

    pub(crate) fn remove(&self, key: &K) {
        self.0.pin().remove(key);
    }

    /// Frees replaced and removed values as soon as no reader uses them, instead of in batches.
    /// Call it after replacing a large value.
    pub(crate) fn free(&self) {
        self.0.guard().flush();
    }

    pub(crate) fn retain(&self, keep: impl FnMut(&K, &V) -> bool) {
        self.0.pin().retain(keep);
    }

    /// Visits every entry that is there throughout, in no order, and perhaps some that are added or
    /// removed meanwhile.
    pub(crate) fn visit(&self, mut inspect: impl FnMut(&K, &V)) {
        for (key, value) in &self.0.pin() {
            inspect(key, value);
        }
    }
}

/// A handle that pins a [`Table`] for several reads on one thread.
pub(crate) struct Reader<'t, K, V>(papaya::HashMapRef<'t, K, V, Hashing, papaya::LocalGuard<'t>>);

impl<K: Hash + Eq, V> Reader<'_, K, V> {
    #[inline]
    pub(crate) fn read<R>(&self, key: &K, inspect: impl FnOnce(&V) -> R) -> Option<R> {
        self.0.get(key).map(inspect)
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Table(..)")
    }
}

/// A mutex that can be locked again after a thread panicked with the lock: the changes of that
/// thread are not published, so no token rests on them.
#[derive(Debug, Default)]
pub(crate) struct Exclusive<T>(Mutex<T>);

impl<T> Exclusive<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
