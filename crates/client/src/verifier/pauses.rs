//! Detects pauses of the process, such as on a platform that freezes it between requests.
//!
//! After a pause, the verifier's view of the revocations is stale although no node has failed, so
//! requests wait for the view to be refreshed.

use std::time::Duration;

use chancery_revocation::BootTime;
use parking_lot::Mutex;

use super::{Inner, following::SharedClock};

/// How often the process records that it is running.
const INTERVAL: Duration = Duration::from_millis(250);
/// The shortest gap between two signs of life from the process that counts as a pause.
const MIN_PAUSE: Duration = Duration::from_millis(750);
/// For how long after a pause of the process requests wait for a fresh view of the revocations. It
/// is long enough for one ping to time out, because the connection to the node may have been
/// dropped silently during the pause.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Pauses(Mutex<State>);

#[derive(Default)]
struct State {
    /// When the process was last seen running.
    seen: Option<BootTime>,
    /// The time until which requests wait for a fresh view after the last pause.
    until: BootTime,
    /// How many streams from nodes have failed since the last pause.
    failures: usize,
}

impl Pauses {
    /// Records at every `INTERVAL` that the process is running, until the future is dropped.
    pub(super) async fn watch(&self, clock: SharedClock) {
        self.0.lock().seen = Some(clock.now().boot);
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.observe(clock.now().boot);
        }
    }

    /// Records that the process is running, and detects whether it was paused. Returns how much
    /// longer requests may wait for a fresh view.
    fn observe(&self, now: BootTime) -> Duration {
        let mut state = self.0.lock();
        if state.seen.is_some_and(|seen| seen.plus(MIN_PAUSE) <= now) {
            (state.until, state.failures) = (now.plus(REFRESH_TIMEOUT), 0);
        }
        state.seen = state.seen.map(|seen| seen.max(now));
        state.until.since(now).unwrap_or_default()
    }

    /// Counts a failed revocation stream, to tell a cluster outage from a pause of this process.
    /// Once more than `nodes` streams have failed since the pause, it is an outage, so requests
    /// stop waiting for a fresh view.
    ///
    /// That threshold allows for one failure per node, plus the stream that was open before the
    /// pause.
    pub(super) fn record_failure(&self, nodes: usize) {
        let mut state = self.0.lock();
        state.failures = state.failures.saturating_add(1);
        if state.failures > nodes {
            state.until = BootTime::default();
        }
    }
}

impl Inner {
    pub(super) fn is_fresh(&self) -> bool {
        let proof = self.shared.view().and_then(|view| view.freshness());
        proof.is_some_and(|proof| proof.age(self.clock.now().boot).is_ok())
    }

    /// Waits for the stale view of the revocations to be refreshed, if it is stale because this
    /// process was paused. Returns at once if the cause is a cluster outage.
    pub(super) async fn await_refresh(&self) {
        let Ok(_slot) = self.waiting.try_acquire() else {
            return;
        };
        let (shared, mut answered) = (&self.shared, self.shared.answered.subscribe());
        let refreshing = async {
            loop {
                let now = self.clock.now().boot;
                let left = shared.pauses.observe(now);
                if left.is_zero() || self.is_fresh() || shared.is_closed() {
                    return;
                }
                // Request a fresh view now instead of waiting for the subscription's timers, which
                // stop while the machine is suspended.
                shared.request_proof(now);
                let _ = tokio::time::timeout(left.min(INTERVAL), answered.changed()).await;
            }
        };
        let _ = tokio::time::timeout(REFRESH_TIMEOUT, refreshing).await;
    }
}
