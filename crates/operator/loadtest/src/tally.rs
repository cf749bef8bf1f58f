//! Counts responses and failures, and records latencies.

use std::{collections::BTreeMap, time::Duration};

use chancery_admin::Failure;
use chancery_client::{Error, reasons};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;

/// The largest latency that the histogram records, in microseconds. Longer ones are clamped.
const MAX_DELAY: u64 = 600_000_000;
/// The number of separate tallies, so that workers seldom wait for each other.
const SHARDS: usize = 16;

/// The outcomes of requests, counted by many workers.
pub(crate) struct Tallies(Vec<Mutex<Tally>>);

/// The outcomes of requests.
#[derive(Clone)]
pub(crate) struct Tally {
    /// The latencies of successful requests, in microseconds.
    delays: Histogram<u64>,
    pub(crate) answered: u64,
    /// The number of failures by reason.
    pub(crate) failed: BTreeMap<String, u64>,
}

/// Latency percentiles and the maximum, in microseconds.
#[derive(Debug, Serialize)]
pub(crate) struct Delays {
    p50: u64,
    p90: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

impl Tallies {
    pub(crate) fn new() -> Result<Self, Failure> {
        let tallies = (0..SHARDS).map(|_| Ok(Mutex::new(Tally::new()?)));
        tallies.collect::<Result<_, Failure>>().map(Self)
    }

    pub(crate) fn count(&self, worker: usize, delay: Duration, outcome: Result<u64, String>) {
        if let Some(tally) = self.0.get(worker % SHARDS) {
            tally.lock().count(delay, outcome);
        }
    }

    pub(crate) fn sum(&self) -> Result<Tally, Failure> {
        let mut sum = Tally::new()?;
        for tally in &self.0 {
            sum.add(&tally.lock())?;
        }
        Ok(sum)
    }
}

impl Tally {
    fn new() -> Result<Self, Failure> {
        let delays = Histogram::new_with_bounds(1, MAX_DELAY, 3).map_err(Failure::local)?;
        Ok(Self {
            delays,
            answered: 0,
            failed: BTreeMap::new(),
        })
    }

    fn count(&mut self, delay: Duration, outcome: Result<u64, String>) {
        match outcome {
            Ok(answered) => {
                self.answered += answered;
                let micros = u64::try_from(delay.as_micros()).unwrap_or(MAX_DELAY);
                self.delays.saturating_record(micros);
            }
            Err(reason) => *self.failed.entry(reason).or_default() += 1,
        }
    }

    pub(crate) fn add_failed(&mut self, reason: &str, count: u64) {
        if count > 0 {
            *self.failed.entry(reason.to_owned()).or_default() += count;
        }
    }

    fn add(&mut self, other: &Self) -> Result<(), Failure> {
        self.delays.add(&other.delays).map_err(Failure::local)?;
        self.answered += other.answered;
        for (reason, count) in &other.failed {
            *self.failed.entry(reason.clone()).or_default() += count;
        }
        Ok(())
    }

    pub(crate) fn delays(&self) -> Delays {
        let at = |quantile| self.delays.value_at_quantile(quantile);
        Delays {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: self.delays.max(),
        }
    }
}

/// The reason why a call failed, as a key for counting.
pub(crate) fn reason(error: Error) -> String {
    match error {
        Error::Refused(refusal) if refusal.reason.is_empty() => format!("{:?}", refusal.code),
        Error::Refused(refusal) => refusal.reason,
        Error::Unavailable { .. } => reasons::UNAVAILABLE.to_owned(),
        Error::Unknown { .. } => reasons::UNKNOWN.to_owned(),
        Error::StreamEnded(_) => reasons::STREAM_ENDED.to_owned(),
        _ => reasons::OTHER.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_counts_every_item_but_records_one_latency() {
        let tallies = Tallies::new().unwrap();
        for worker in 0..20 {
            let delay = Duration::from_micros(100 * (worker + 1));
            tallies.count(usize::try_from(worker).unwrap(), delay, Ok(10));
        }
        let lost = reason(Error::StreamEnded("node".to_owned()));
        tallies.count(3, Duration::from_secs(9), Err(lost));
        let sum = tallies.sum().unwrap();
        assert_eq!(sum.answered, 200);
        assert_eq!(sum.failed, BTreeMap::from([("STREAM_ENDED".to_owned(), 1)]));
        let delays = sum.delays();
        assert_eq!((delays.p50, delays.max), (1_000, 2_000), "{delays:?}");
    }
}
