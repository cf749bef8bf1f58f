//! Keeps a node with a slow disk from interrupting an election that is still making progress.
//!
//! Each step of an election waits for a sync, during which openraft handles no message. If that
//! takes longer than the election timeout, every election is superseded by the next. So after a
//! slow sync, a node neither requests nor grants pre-votes for a multiple of the sync's duration.
//! Safety never depends on pre-votes (docs/decisions/0061).

use std::{sync::Arc, time::Duration};

use chancery_revocation::BootTime;
use parking_lot::Mutex;

use crate::clock::Clocks;

/// A disk sync that takes at least this long makes the node delay elections.
const SLOW_SYNC: Duration = Duration::from_millis(50);
/// The backoff lasts this multiple of the last sync's duration. A voter hears from the winner after
/// two syncs on other nodes, and the third is a margin.
const SYNCS: u32 = 3;
/// Limits the delay of an election after a disk has hung.
const MAX_BACKOFF: Duration = Duration::from_secs(3);
/// A log write that takes longer than this marks the disk as too slow for elections. A write waits
/// for at most two syncs, so each took well over a second.
const MAX_WRITE: Duration = Duration::from_secs(3);

pub(crate) struct ElectionBackoff {
    clocks: Arc<dyn Clocks>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_sync: Duration,
    until: Option<BootTime>,
}

impl ElectionBackoff {
    pub(crate) fn new(clocks: Arc<dyn Clocks>) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { clocks, state })
    }

    /// Starts to time a write to the log. Call the result when the write is synced.
    pub(crate) fn time_sync(self: &Arc<Self>) -> impl FnOnce() + Send + use<> {
        let (this, began) = (self.clone(), self.clocks.boot());
        move || this.state.lock().last_sync = this.clocks.boot().since(began).unwrap_or_default()
    }

    /// Waits for a sync that blocks openraft, and then backs off if it was slow.
    pub(crate) async fn after<T>(self: &Arc<Self>, sync: impl Future<Output = T>) -> T {
        let synced = self.time_sync();
        let result = sync.await;
        synced();
        self.start();
        result
    }

    /// Pauses this node's pre-votes for a while if its last disk sync was slow.
    pub(crate) fn start(&self) {
        let mut state = self.state.lock();
        if state.last_sync >= SLOW_SYNC {
            let backoff = state.last_sync.saturating_mul(SYNCS).min(MAX_BACKOFF);
            state.until = state.until.max(Some(self.clocks.boot().plus(backoff)));
        }
    }

    /// Whether the last write took longer than elections allow for.
    pub(crate) fn is_disk_too_slow(&self) -> bool {
        self.state.lock().last_sync > MAX_WRITE
    }

    pub(crate) fn is_active(&self) -> bool {
        self.state.lock().until > Some(self.clocks.boot())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clocks for ManualClock {
        fn boot(&self) -> BootTime {
            BootTime(self.wall_ms() * 1_000_000)
        }

        fn wall_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[tokio::test]
    async fn only_a_slow_sync_delays_elections_and_the_delay_is_bounded() {
        let clock = Arc::new(ManualClock::default());
        let advance = |ms| clock.0.fetch_add(ms, Ordering::Relaxed);
        let backoff = ElectionBackoff::new(clock.clone());
        for (sync_ms, expected_ms) in [(49, 0), (400, 1_200), (60_000, 3_000), (2, 0)] {
            backoff.after(async { advance(sync_ms) }).await;
            let began = clock.wall_ms();
            while backoff.is_active() {
                advance(1);
            }
            assert_eq!(clock.wall_ms() - began, expected_ms);
        }
    }
}
