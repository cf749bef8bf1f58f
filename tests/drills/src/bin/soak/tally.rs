//! Counts the calls of the load by their outcome.

use std::{collections::BTreeMap, fmt::Display, sync::Mutex, time::Duration};

/// The maximum number of error messages that are printed for each kind of call.
const PRINTED_FAILURES: u64 = 20;

/// Counts by kind of call.
#[derive(Default)]
pub struct Tally(Mutex<BTreeMap<&'static str, Count>>);

#[derive(Default, Clone)]
struct Count {
    done: u64,
    failed: u64,
    skipped: u64,
    slowest: Duration,
}

impl Tally {
    /// Counts a call that should have succeeded, and returns its result.
    pub fn note<T, E: Display>(
        &self,
        kind: &'static str,
        took: Duration,
        outcome: Result<T, E>,
    ) -> Option<T> {
        let mut counts = self.0.lock().unwrap();
        let count = counts.entry(kind).or_default();
        count.slowest = count.slowest.max(took);
        match outcome {
            Ok(done) => {
                count.done += 1;
                Some(done)
            }
            Err(error) => {
                count.failed += 1;
                if count.failed <= PRINTED_FAILURES {
                    println!("{kind} failed: {error}");
                }
                None
            }
        }
    }

    /// Counts calls that were not made because too many were waiting, or that a node refused
    /// because it could not renew its read lease, where the SDK does not retry.
    pub fn skip(&self, kind: &'static str, calls: usize) {
        self.0.lock().unwrap().entry(kind).or_default().skipped += calls as u64;
    }

    pub fn is_clean(&self) -> bool {
        let counts = self.0.lock().unwrap();
        counts.values().all(|count| count.failed == 0)
    }

    pub fn print(&self) {
        println!(
            "\n{:<28}{:>10}{:>8}{:>14}{:>12}",
            "what", "done", "failed", "not served", "slowest"
        );
        for (kind, count) in &*self.0.lock().unwrap() {
            println!(
                "{kind:<28}{:>10}{:>8}{:>14}{:>9.2} s",
                count.done,
                count.failed,
                count.skipped,
                count.slowest.as_secs_f64()
            );
        }
    }
}
