//! How long the disk takes to sync the log: all times as a histogram, and the recent mean.

use std::time::{Duration, Instant};

/// The averaging window. The recent mean covers the last one to two windows.
const WINDOW: Duration = Duration::from_secs(15);

/// The syncs of the current window and of the one before.
#[derive(Default)]
pub(super) struct SyncTimes {
    since: Option<Instant>,
    present: Syncs,
    previous: Syncs,
}

#[derive(Clone, Copy, Default)]
struct Syncs {
    count: u32,
    took: Duration,
}

impl SyncTimes {
    /// Records a sync that has just ended.
    pub(super) fn record(&mut self, took: Duration) {
        metrics::histogram!("chancery_log_sync_seconds").record(took);
        let recent = self.mean_with(took, Instant::now());
        metrics::gauge!("chancery_log_sync_recent_seconds").set(recent.as_secs_f64());
    }

    /// Adds a sync that ended at `now`, and returns the recent mean duration.
    fn mean_with(&mut self, took: Duration, now: Instant) -> Duration {
        let age = now.duration_since(*self.since.get_or_insert(now));
        if age >= WINDOW {
            self.previous = if age < 2 * WINDOW {
                self.present
            } else {
                Syncs::default()
            };
            self.present = Syncs::default();
            self.since = Some(now);
        }
        self.present.count = self.present.count.saturating_add(1);
        self.present.took += took;
        let count = self.present.count.saturating_add(self.previous.count);
        (self.present.took + self.previous.took) / count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_sync_time_reflects_a_slowdown_or_recovery_within_30_seconds() {
        let (began, mut times) = (Instant::now(), SyncTimes::default());
        let mut mean_ms = |second: u64, took_ms: u64| {
            let took = Duration::from_millis(took_ms);
            let now = began + Duration::from_secs(second);
            times.mean_with(took, now).as_millis()
        };
        for second in 0..3_600 {
            assert_eq!(mean_ms(second, 1), 1);
        }
        for second in 3_600..3_630 {
            mean_ms(second, 200);
        }
        assert_eq!(mean_ms(3_630, 200), 200);
        for second in 3_631..3_661 {
            mean_ms(second, 1);
        }
        assert_eq!(mean_ms(3_661, 1), 1);
        // After a long idle period, earlier syncs no longer count toward the mean.
        assert_eq!(mean_ms(9_000, 80), 80);
    }
}
