//! When requests are due.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// A timer may be this late, so a request that is due sooner is sent at once.
const TIMER_DELAY: Duration = Duration::from_millis(1);

/// Determines when requests are due. Many senders can share it.
#[derive(Debug)]
pub struct Schedule {
    began: Instant,
    rate: Option<f64>,
    ends: Duration,
    scheduled: AtomicU64,
    sent: AtomicU64,
}

impl Schedule {
    /// Begins now, with `rate` requests per second until `ends` has passed. Without a rate, a
    /// request is due whenever a sender asks.
    #[must_use]
    pub fn begin(rate: Option<f64>, ends: Duration) -> Self {
        Self::begun(Instant::now(), rate, ends)
    }

    fn begun(began: Instant, rate: Option<f64>, ends: Duration) -> Self {
        Self {
            began,
            rate,
            ends,
            scheduled: AtomicU64::new(0),
            sent: AtomicU64::new(0),
        }
    }

    /// The time since the beginning.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// The schedule's total duration.
    #[must_use]
    pub const fn ends(&self) -> Duration {
        self.ends
    }

    /// Waits until the next request is due, and returns that time since the beginning;
    /// `None` when the schedule is over, even if more requests were due.
    pub async fn next(&self) -> Option<Duration> {
        let Some(rate) = self.rate else {
            return Some(self.elapsed()).filter(|now| *now < self.ends);
        };
        let due = due(self.scheduled.fetch_add(1, Ordering::Relaxed), rate);
        if due.max(self.elapsed()) >= self.ends {
            return None;
        }
        let wait = due.saturating_sub(self.elapsed());
        // Wake up early, so that timer lag is not measured as the cluster's latency.
        if let Some(wait) = wait.checked_sub(TIMER_DELAY) {
            tokio::time::sleep(wait).await;
        }
        self.sent.fetch_add(1, Ordering::Relaxed);
        // If the request is sent early, measure its latency from the actual send time.
        Some(due.min(self.elapsed()))
    }

    /// The number of requests that were due but never sent, because all senders were waiting.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a count, never negative"
    )]
    pub fn never_sent(&self) -> u64 {
        let due = self.rate.map_or(0.0, |rate| rate * self.ends.as_secs_f64());
        (due as u64).saturating_sub(self.sent.load(Ordering::Relaxed))
    }
}

/// When the request with this number is due.
#[expect(clippy::cast_precision_loss, reason = "exact up to 2^53 requests")]
fn due(number: u64, rate: f64) -> Duration {
    Duration::try_from_secs_f64(number as f64 / rate).unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn due_times_follow_the_rate_even_if_the_sender_is_late() {
        let schedule = Schedule::begin(Some(1_000.0), MINUTE);
        for number in 0..5 {
            let due = schedule.next().await.unwrap();
            assert!(due <= Duration::from_millis(number), "{due:?}");
        }
        assert_eq!(schedule.never_sent(), 60_000 - 5);
    }

    #[tokio::test]
    async fn a_schedule_ends_on_time_even_with_unsent_requests() {
        let long_ago = Instant::now().checked_sub(Duration::from_secs(61));
        let schedule = Schedule::begun(long_ago.unwrap(), Some(1_000.0), MINUTE);
        assert_eq!(schedule.next().await, None);
        assert_eq!(schedule.never_sent(), 60_000);
    }
}
