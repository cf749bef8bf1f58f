//! Decides whether a process's memory grew during a long run.

use std::time::Duration;

/// Memory counts as having grown only if the increase exceeds both `SHARE` of the early value and
/// `BYTES`.
const SHARE: f64 = 0.1;
const BYTES: f64 = 16.0 * 1024.0 * 1024.0;

/// The minimum memory use in the second sixth and in the last sixth of a run, in bytes.
///
/// Minimums are compared because buffers fill and empty, which makes a mean noisy, whereas a leak
/// raises the minimum. The first sixth is ignored, because caches are still filling then.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LowPoints {
    /// The lowest sample of the second sixth.
    pub early: f64,
    /// The lowest sample of the last sixth.
    pub late: f64,
}

impl LowPoints {
    /// Computes the low points from `(time since start, bytes)` samples of a run that lasts
    /// `length`. `None` if the second or the last sixth of the run has no sample.
    #[must_use]
    pub fn of(samples: &[(Duration, f64)], length: Duration) -> Option<Self> {
        let lowest = |sixth: u32| {
            let period = length * (sixth - 1) / 6..length * sixth / 6;
            let within = samples.iter().filter(|(at, _)| period.contains(at));
            within.map(|(_, bytes)| *bytes).reduce(f64::min)
        };
        Some(Self {
            early: lowest(2)?,
            late: lowest(6)?,
        })
    }

    /// The highest late value that does not count as growth.
    #[must_use]
    pub fn limit(self) -> f64 {
        self.early + (self.early * SHARE).max(BYTES)
    }

    /// Whether memory grew by more than 10 % and by more than 16 MiB.
    #[must_use]
    pub fn has_grown(self) -> bool {
        self.late > self.limit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a one-hour run with one sample a minute, and returns whether memory grew. `mib_at`
    /// gives the memory use in MiB at each minute.
    fn has_grown(mib_at: impl Fn(u32) -> u32) -> Option<bool> {
        let minute = Duration::from_secs(60);
        let samples = (0..60).map(|at| (minute * at, f64::from(mib_at(at)) * 1024.0 * 1024.0));
        LowPoints::of(&Vec::from_iter(samples), minute * 60).map(LowPoints::has_grown)
    }

    #[test]
    fn growth_counts_only_if_it_exceeds_both_ten_percent_and_16_mib() {
        let step = |early, late| has_grown(|at| if at < 30 { early } else { late });
        assert_eq!(step(190, 218), Some(true));
        assert_eq!(step(190, 208), Some(false), "under 10 %");
        assert_eq!(step(40, 55), Some(false), "under 16 MiB");
    }

    #[test]
    fn growth_is_measured_by_minimum_memory_use_and_ignores_the_warm_up() {
        assert_eq!(has_grown(|at| if at < 10 { 20 } else { 100 }), Some(false));
        let rising_peaks = |at| 100 + at % 2 * at * 5;
        assert_eq!(has_grown(rising_peaks), Some(false));
        let leak_under_falling_peaks = |at| if at % 2 == 0 { 100 + at } else { 300 - at };
        assert_eq!(has_grown(leak_under_falling_peaks), Some(true));
    }

    #[test]
    fn low_points_are_none_if_the_samples_stop_before_the_last_sixth_of_the_run() {
        let samples = [(Duration::from_secs(15), 1.0)];
        assert_eq!(LowPoints::of(&samples, Duration::from_secs(60)), None);
    }
}
