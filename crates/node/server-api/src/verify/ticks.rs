//! Common times for work that many services' processes ask for, and that need not be done at once.
//! Waking a thread costs more than a renewal, and reports that arrive together share their writes.

use std::time::Duration;

use chancery_machine::SystemClock;

const TICK_NS: u64 = 25_000_000;

/// The time from now to the last tick within `limit`, which must be at least one tick.
pub(super) fn until_last_tick_within(limit: Duration) -> Duration {
    let past_tick_ns = SystemClock::boot().plus(limit).0 % TICK_NS;
    limit.saturating_sub(Duration::from_nanos(past_tick_ns))
}

pub(super) async fn next_tick() {
    tokio::time::sleep(until_last_tick_within(Duration::from_nanos(TICK_NS))).await;
}
