//! The two clocks of a machine, as an interface: tests and simulations hand in their own.

use std::time::{SystemTime, UNIX_EPOCH};

use chancery_revocation::BootTime;
use rustix::time::{ClockId, clock_gettime};

use crate::steady_clock::SteadyClock;

/// A machine's boot clock and wall clock. Tests and simulations substitute their own.
pub trait Clocks: Send + Sync + 'static {
    /// CLOCK_BOOTTIME: never stepped, and it counts while the machine sleeps. Freshness is
    /// measured with it.
    fn boot(&self) -> BootTime;
    /// The wall clock, in milliseconds since 1970. Commands are stamped with the median of the
    /// voters' wall clocks.
    fn wall_ms(&self) -> u64;
    /// The size of a step of the wall clock, in milliseconds, that
    /// [`wall_ms`](Self::wall_ms) ignores until it is confirmed; `None` without such a step.
    fn step_ms(&self) -> Option<i64> {
        None
    }
    /// Compares the wall clock with log time, which follows the median of the voters' clocks:
    /// a step towards log time is accepted at once.
    fn compare(&self, _log_time_ms: u64) {}
}

/// The machine's own clocks. The whole process reads the wall clock through one
/// [`SteadyClock`].
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClocks;

static STEADY: SteadyClock = SteadyClock::new();

impl Clocks for SystemClocks {
    fn boot(&self) -> BootTime {
        let time = clock_gettime(ClockId::Boottime);
        BootTime(nanoseconds(time.tv_sec, time.tv_nsec))
    }

    fn wall_ms(&self) -> u64 {
        self.both().0
    }

    fn step_ms(&self) -> Option<i64> {
        STEADY.step_ms()
    }

    fn compare(&self, log_time_ms: u64) {
        STEADY.compare(log_time_ms, self.boot());
    }
}

impl SystemClocks {
    /// One reading of both: the wall clock in milliseconds, and CLOCK_BOOTTIME.
    #[must_use]
    pub fn both(&self) -> (u64, BootTime) {
        // A clock before its own epoch reads as the epoch.
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        let wall_ms = wall.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0));
        let boot = self.boot();
        (STEADY.read(wall_ms, boot), boot)
    }
}

fn nanoseconds(seconds: i64, nanoseconds: i64) -> u64 {
    let seconds = u64::try_from(seconds).unwrap_or(0);
    let nanoseconds = u64::try_from(nanoseconds).unwrap_or(0);
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(nanoseconds)
}
