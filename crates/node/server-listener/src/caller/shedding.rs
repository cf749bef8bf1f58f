//! Load shedding: refuses excess requests while the node is overloaded.
//!
//! Without it, every request would queue until its caller timed out and retried, and the node would
//! do no useful work. The overload signal is the minimum time that requests waited for signing
//! during an interval, which a burst does not raise (as in CoDel, RFC 8289). The share of accepted
//! requests is adjusted to that signal.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use chancery_wire::reasons::ReasonCode;
use tonic::{Code, Status};

use super::{refusal::Refusal, route::Route};

/// A minimum wait above this indicates a standing queue, not a burst.
const TOLERATED_US: u64 = 50_000;
const INTERVAL_US: u64 = 100_000;
/// A minimum wait below this many microseconds means no queue, so the admitted share doubles.
const NONE_US: u64 = TOLERATED_US / 10;
/// After this much idle time, shedding is reset.
const FORGOTTEN_US: u64 = 1_000_000;
/// The value of the admitted share at which all requests are admitted.
const ALL: u32 = 1_024;
const LEAST: u32 = 16;
const SHORTEST_PAUSE_MS: u32 = 250;
const PAUSE_STEP_MS: u32 = 50;

/// The refusals with each retry delay up to four seconds, encoded once.
static OVERLOADED: LazyLock<[Overloaded; 81]> = LazyLock::new(|| {
    std::array::from_fn(|steps| Overloaded::new(steps as u64 * u64::from(PAUSE_STEP_MS)))
});

/// The refusal of a request that is shed.
pub(super) struct Overloaded {
    pub(super) refusal: Refusal,
    /// The whole response to a gRPC request, which has no body.
    pub(super) grpc: http::Response<()>,
}

impl Overloaded {
    fn new(retry_after_ms: u64) -> Self {
        let refusal = Refusal::new(
            Code::Unavailable,
            ReasonCode::OVERLOADED,
            "this node is overloaded",
            "retry later; if the overload persists, add a node or give the nodes more CPU cores",
        )
        .retry_after(Duration::from_millis(retry_after_ms));
        let mut grpc = Status::from(refusal.clone()).into_http::<()>();
        grpc.extensions_mut().clear();
        Self { refusal, grpc }
    }
}

/// Decides which share of requests this node admits under overload.
#[derive(Debug)]
pub struct Shedding {
    began: BootTime,
    /// When the present interval ends, in microseconds since `began`.
    ends_us: AtomicU64,
    /// The least wait for a permit in this interval, of the requests that did not get one at once.
    least_wait_us: AtomicU64,
    /// The share of requests that are admitted, out of [`ALL`].
    share: AtomicU32,
    requests: AtomicU32,
}

impl Default for Shedding {
    fn default() -> Self {
        Self {
            began: SystemClock::boot(),
            ends_us: AtomicU64::new(0),
            least_wait_us: AtomicU64::new(u64::MAX),
            share: AtomicU32::new(ALL),
            requests: AtomicU32::new(0),
        }
    }
}

impl Shedding {
    /// Refuses a request outside the admitted share, unless its caller `has_few` requests in
    /// flight. Callers that are not part of a flood are not shed.
    pub(super) fn check(
        &self,
        route: &Route,
        has_few: impl FnOnce() -> bool,
    ) -> Result<(), &'static Overloaded> {
        let passed = SystemClock::boot().since(self.began).unwrap_or_default();
        let share = self.share_at(in_micros(passed));
        if share == ALL || !route.can_be_shed() {
            return Ok(());
        }
        // This spreads admitted requests evenly for any share.
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        if number.wrapping_mul(share) % ALL < share || has_few() {
            return Ok(());
        }
        metrics::counter!("chancery_requests_shed_total").increment(1);
        let [shorter @ .., longest] = &*OVERLOADED;
        let steps = (SHORTEST_PAUSE_MS * ALL / share.max(1)).div_ceil(PAUSE_STEP_MS);
        Err(shorter.get(steps as usize).unwrap_or(longest))
    }

    /// Records how long a request waited for its permit.
    pub fn waited_for_permit(&self, waited: Duration) {
        (self.least_wait_us).fetch_min(in_micros(waited), Ordering::Relaxed);
    }

    /// The share of requests that are admitted at `now_us`.
    fn share_at(&self, now_us: u64) -> u32 {
        let ends_us = self.ends_us.load(Ordering::Relaxed);
        let share = self.share.load(Ordering::Relaxed);
        let next_us = now_us.saturating_add(INTERVAL_US);
        let is_first = now_us >= ends_us
            && (self.ends_us)
                .compare_exchange(ends_us, next_us, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if !is_first {
            return share;
        }
        let least_us = match self.least_wait_us.swap(u64::MAX, Ordering::Relaxed) {
            // Nobody had to wait.
            u64::MAX => 0,
            least_us => least_us,
        };
        let share = if now_us.saturating_sub(ends_us) > FORGOTTEN_US {
            ALL
        } else if least_us > TOLERATED_US {
            (share * 3 / 4).max(LEAST)
        } else if least_us < NONE_US {
            share * 2
        } else {
            share + share / 8 + 1
        };
        let share = share.min(ALL);
        self.share.store(share, Ordering::Relaxed);
        share
    }
}

fn in_micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The admitted share after `intervals` intervals with a minimum wait of `wait_us`.
    fn after(shedding: &Shedding, from: &mut u64, intervals: u64, wait_us: u64) -> u32 {
        let mut share = 0;
        for _ in 0..intervals {
            *from += INTERVAL_US;
            shedding.waited_for_permit(Duration::from_micros(wait_us + 500_000));
            shedding.waited_for_permit(Duration::from_micros(wait_us));
            share = shedding.share_at(*from);
        }
        share
    }

    #[test]
    fn shedding_starts_for_a_standing_queue_and_ends_within_a_second_after_it() {
        let (shedding, mut now) = (Shedding::default(), 0);
        assert_eq!(after(&shedding, &mut now, 10, 20_000), ALL, "a busy node");
        let overloaded = after(&shedding, &mut now, 10, 200_000);
        assert!(overloaded < ALL / 10, "{overloaded}");
        assert_eq!(after(&shedding, &mut now, 200, 200_000), LEAST);
        assert_eq!(after(&shedding, &mut now, 7, 100), ALL, "the load ended");
    }

    #[test]
    fn neither_a_burst_nor_past_load_causes_shedding() {
        let (shedding, mut now) = (Shedding::default(), 0);
        after(&shedding, &mut now, 10, 200_000);
        now += 2 * FORGOTTEN_US;
        shedding.waited_for_permit(Duration::from_millis(200));
        assert_eq!(shedding.share_at(now), ALL, "the load is forgotten");
        shedding.waited_for_permit(Duration::from_millis(900));
        shedding.waited_for_permit(Duration::from_millis(1));
        assert_eq!(shedding.share_at(now + INTERVAL_US), ALL, "a burst");
        assert_eq!(shedding.share_at(now + 2 * INTERVAL_US), ALL, "no wait");
    }

    #[test]
    fn admitted_requests_are_spread_evenly() {
        for share in [16_u32, 100, 341, 1_000] {
            let taken = |number: &u32| number.wrapping_mul(share) % ALL < share;
            let count = (0..ALL).filter(taken).count();
            assert!(
                count.abs_diff(share as usize) <= share as usize / 8,
                "{share}: {count}"
            );
        }
    }
}
