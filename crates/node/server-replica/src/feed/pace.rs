//! Paces snapshots, so that a fleet of verifiers that starts at once leaves the node time to mint.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The time that each change takes from the shared budget: about 670,000 changes a second.
const PER_CHANGE: Duration = Duration::from_nanos(1_500);
/// The budget that an idle node saves up. A snapshot of up to 160,000 changes then does not wait.
const BURST: Duration = Duration::from_millis(250);

/// The time until which earlier parts of snapshots have used the budget.
#[derive(Default)]
pub struct SnapshotPace(Mutex<Option<Instant>>);

impl SnapshotPace {
    /// Waits until a part with this many changes may be sent. Callers are served in turn, and one
    /// that reads slowly holds up nobody.
    pub(super) async fn admit(&self, changes: usize) {
        let now = Instant::now();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let cost = PER_CHANGE * u32::try_from(changes).unwrap_or(u32::MAX);
        let due = {
            let mut used = self.0.lock();
            let due = used.map_or(earliest, |until| until.max(earliest)) + cost;
            *used.insert(due)
        };
        if due > now {
            sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_snapshot_does_not_wait_and_many_share_one_rate() {
        let (pace, began) = (SnapshotPace::default(), Instant::now());
        pace.admit(100_000).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        futures::future::join_all((1..100).map(|_| pace.admit(100_000))).await;
        assert_eq!(began.elapsed().as_secs(), 14);
    }
}
