//! Runs long reads in the background, such as a scan of 100,000 agents or of the call log. A page
//! waits briefly for the result, and otherwise shows what has been read so far.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    problem::Problem,
    text::{now, span},
};

/// The number of results that are cached.
const CACHED: usize = 32;
/// A result is reused for this many times as long as its scan took, which limits the nodes' load.
const REUSE_FACTOR: u32 = 10;
/// How long a page waits for a scan.
const PAGE_WAIT: Duration = Duration::from_secs(1);
/// A scan ends if no page has requested its result for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// A page states the age of a result that is older than this, in seconds.
const STALE_S: u64 = 10;

/// The result of a scan, which may still be running.
#[derive(Debug, Default)]
pub(crate) struct Scanned<T> {
    pub(crate) value: T,
    pub(crate) is_complete: bool,
    /// Why the scan failed.
    pub(crate) problem: Option<Problem>,
    /// When the scan began, in seconds since the Unix epoch.
    pub(crate) began: u64,
}

struct Slot<T> {
    result: Arc<Scanned<T>>,
    /// When the next scan may begin. `None` while one is running.
    due: Option<Instant>,
    requested: Instant,
}

/// The latest results of one kind of scan, by their parameters.
pub(crate) struct Scans<T>(Mutex<BTreeMap<String, watch::Sender<Slot<T>>>>);

/// Lets a running scan publish partial results.
pub(crate) struct Partial<T> {
    slot: watch::Sender<Slot<T>>,
    began: u64,
}

impl<T> Scanned<T> {
    /// A sentence that states the age of an old result.
    pub(crate) fn age(&self, now: u64) -> Option<String> {
        let age = now.saturating_sub(self.began);
        (self.is_complete && age > STALE_S).then(|| format!("This was read {} ago.", span(age)))
    }
}

impl<T> Default for Scans<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Default + Send + Sync + 'static> Scans<T> {
    /// The latest result for `key`. Starts `scan` if a new one is due.
    pub(crate) async fn get<Fut>(
        &self,
        key: String,
        scan: impl FnOnce(Partial<T>) -> Fut,
    ) -> Arc<Scanned<T>>
    where
        Fut: Future<Output = Result<T, Problem>> + Send + 'static,
    {
        let slot = self.slot(key);
        let begins = slot.send_if_modified(|slot| {
            slot.requested = Instant::now();
            slot.due.take_if(|due| *due <= Instant::now()).is_some()
        });
        if begins {
            let (slot, began) = (slot.clone(), now());
            let scanning = scan(Partial {
                slot: slot.clone(),
                began,
            });
            tokio::spawn(async move {
                let start = Instant::now();
                let outcome = scanning.await;
                slot.send_modify(|slot| slot.finish(outcome, began, start.elapsed()));
            });
        }
        let is_complete = slot.borrow().result.is_complete;
        if begins || !is_complete {
            let mut changes = slot.subscribe();
            let finished = changes.wait_for(|slot| slot.due.is_some());
            let _ = tokio::time::timeout(PAGE_WAIT, finished).await;
        }
        Arc::clone(&slot.borrow().result)
    }

    fn slot(&self, key: String) -> watch::Sender<Slot<T>> {
        let mut slots = self.0.lock();
        if slots.len() >= CACHED && !slots.contains_key(&key) {
            let oldest = slots.iter().min_by_key(|(_, slot)| slot.borrow().requested);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                slots.remove(&oldest);
            }
        }
        let new = || {
            watch::Sender::new(Slot {
                result: Arc::default(),
                due: Some(Instant::now()),
                requested: Instant::now(),
            })
        };
        slots.entry(key).or_insert_with(new).clone()
    }
}

impl<T: Default> Slot<T> {
    fn is_abandoned(&self) -> bool {
        self.requested.elapsed() > ABANDONED_AFTER
    }

    fn finish(&mut self, outcome: Result<T, Problem>, began: u64, took: Duration) {
        let reuse = match outcome {
            Ok(_) => took * REUSE_FACTOR,
            Err(_) => Duration::ZERO,
        };
        self.due = Some(Instant::now() + reuse);
        self.result = Arc::new(match outcome {
            Ok(value) => Scanned {
                value,
                is_complete: true,
                problem: None,
                began,
            },
            Err(problem) => Scanned {
                problem: (!self.is_abandoned()).then_some(problem),
                ..Scanned::default()
            },
        });
    }
}

impl<T: Default> Partial<T> {
    /// Publishes a partial result, unless an earlier scan's complete result is available.
    ///
    /// # Errors
    /// If no page needs the result any more. The scan must then end.
    pub(crate) fn publish(&self, value: impl FnOnce() -> T) -> Result<(), Problem> {
        if self.slot.borrow().is_abandoned() {
            return Err(Problem::new("Reading was interrupted.", "Reload the page."));
        }
        self.slot.send_modify(|slot| {
            if !slot.result.is_complete {
                slot.result = Arc::new(Scanned {
                    value: value(),
                    began: self.began,
                    ..Scanned::default()
                });
            }
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_slow_scan_shows_its_partial_result_and_runs_once() {
        let scans = Scans::<u32>::default();
        let (finish, finished) = oneshot::channel();
        let slow = |partial: Partial<u32>| async move {
            partial.publish(|| 1)?;
            Ok(finished.await.unwrap())
        };
        let first = scans.get(String::new(), slow).await;
        assert_eq!((first.value, first.is_complete), (1, false));
        finish.send(2).unwrap();
        let second = scans.get(String::new(), |_| ready(Ok(3))).await;
        assert_eq!((second.value, second.is_complete), (2, true));
        assert!(second.age(second.began + 30).unwrap().contains("30 s ago"));
    }

    #[tokio::test]
    async fn a_failed_scan_is_reported_and_the_next_request_scans_again() {
        let scans = Scans::<u32>::default();
        let failing = |_| ready(Err(Problem::new("No node answers.", "")));
        assert!(scans.get(String::new(), failing).await.problem.is_some());
        assert_eq!(scans.get(String::new(), |_| ready(Ok(3))).await.value, 3);
    }
}
