//! Loom models of the shared-memory primitives, with switches that weaken their orderings.

use std::cell::Cell;
use std::fmt;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use loom::sync::atomic::AtomicUsize;

pub(super) use loom::sync::atomic::AtomicU64;

/// An unkeyed hasher, because loom runs must be deterministic.
pub(crate) type Hashing = std::hash::BuildHasherDefault<std::hash::DefaultHasher>;

/// A mistake that a test makes on purpose, to show that the test would find it.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Weakness {
    /// Stores use `Relaxed` instead of `Release`.
    RelaxedPublication,
    /// Loads use `Relaxed` instead of `Acquire`.
    RelaxedObservation,
}

thread_local! {
    static WEAKNESS: Cell<Option<Weakness>> = const { Cell::new(None) };
}

/// Runs `model` with the mistake. The threads of a model all run on the caller's thread.
pub fn weakened<R>(weakness: Weakness, model: impl FnOnce() -> R) -> R {
    struct Restored;
    impl Drop for Restored {
        fn drop(&mut self) {
            WEAKNESS.set(None);
        }
    }
    WEAKNESS.set(Some(weakness));
    let _restored = Restored;
    model()
}

/// Returns `ordering`, or `Relaxed` if the test has weakened it.
pub(super) fn effective(ordering: Ordering) -> Ordering {
    match (WEAKNESS.get(), ordering) {
        (Some(Weakness::RelaxedPublication), Ordering::Release)
        | (Some(Weakness::RelaxedObservation), Ordering::Acquire) => Ordering::Relaxed,
        _ => ordering,
    }
}

/// Entries that a model can have in one table.
const SLOTS: usize = 4;

/// A model of papaya's map. Each key has an atomic slot that holds the current version of its
/// value. As in papaya, a read happens after the write that it sees, but may see a stale one. A
/// locked map would order all accesses, and hide ordering bugs.
pub(crate) struct Table<K, V> {
    current: [AtomicUsize; SLOTS],
    /// Each key with every value that it has had. Loom does not model this mutex, because no other
    /// thread runs while it is locked.
    entries: std::sync::Mutex<Vec<(K, Vec<V>)>>,
}

impl<K: Eq + Clone, V: Clone> Table<K, V> {
    pub(crate) fn new() -> Self {
        Self {
            current: std::array::from_fn(|_| AtomicUsize::new(0)),
            entries: std::sync::Mutex::new(Vec::new()),
        }
    }

    fn entries(&self) -> std::sync::MutexGuard<'_, Vec<(K, Vec<V>)>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self, key: &K) -> Option<(usize, &AtomicUsize)> {
        let index = self
            .entries()
            .iter()
            .position(|(stored, _)| stored == key)?;
        Some((index, self.current.get(index)?))
    }

    /// The `version`th value written to the entry at `index`. Version 0 means absent.
    fn version(&self, index: usize, version: usize) -> Option<V> {
        let entries = self.entries();
        let (_, values) = entries.get(index)?;
        values.get(version.checked_sub(1)?).cloned()
    }

    pub(crate) fn read<R>(&self, key: &K, inspect: impl FnOnce(&V) -> R) -> Option<R> {
        let (index, current) = self.slot(key)?;
        let version = current.load(Ordering::Acquire);
        self.version(index, version).as_ref().map(inspect)
    }

    pub(crate) const fn reader(&self) -> Reader<'_, K, V> {
        Reader(self)
    }

    pub(crate) fn put(&self, key: K, value: V) {
        let version = {
            let mut entries = self.entries();
            match entries.iter_mut().find(|(stored, _)| *stored == key) {
                Some((_, values)) => {
                    values.push(value);
                    values.len()
                }
                None => {
                    entries.push((key.clone(), vec![value]));
                    assert!(entries.len() <= SLOTS, "a model's table is full");
                    1
                }
            }
        };
        if let Some((_, current)) = self.slot(&key) {
            current.store(version, Ordering::Release);
        }
    }

    pub(crate) fn remove(&self, key: &K) {
        if let Some((_, current)) = self.slot(key) {
            current.store(0, Ordering::Release);
        }
    }

    /// Does nothing, because the model never frees values.
    pub(crate) const fn free(&self) {}

    pub(crate) fn retain(&self, mut keep: impl FnMut(&K, &V) -> bool) {
        let mut dropped = Vec::new();
        self.visit(|key, value| {
            if !keep(key, value) {
                dropped.push(key.clone());
            }
        });
        dropped.iter().for_each(|key| self.remove(key));
    }

    pub(crate) fn visit(&self, mut inspect: impl FnMut(&K, &V)) {
        let keys: Vec<K> = self.entries().iter().map(|(key, _)| key.clone()).collect();
        for key in keys {
            let _ = self.read(&key, |value| inspect(&key, value));
        }
    }
}

/// A handle for making several reads of a [`Table`].
pub(crate) struct Reader<'t, K, V>(&'t Table<K, V>);

impl<K: Eq + Clone, V: Clone> Reader<'_, K, V> {
    pub(crate) fn read<R>(&self, key: &K, inspect: impl FnOnce(&V) -> R) -> Option<R> {
        self.0.read(key, inspect)
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Table(..)")
    }
}

/// A mutex that can be locked again after a thread panicked with the lock.
#[derive(Debug)]
pub(crate) struct Exclusive<T>(loom::sync::Mutex<T>);

impl<T> Exclusive<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(loom::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> loom::sync::MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
