//! A wall clock that ignores a step until the step is confirmed.

use std::{
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    time::Duration,
};

use chancery_revocation::BootTime;
use parking_lot::Mutex;

/// A wall clock that differs by more than this from the time expected by CLOCK_BOOTTIME was
/// stepped. The limit is well above what NTP slews between two readings.
const STEP_MS: u64 = 1_000;
/// A stepped clock agrees with the Raft log's time if they differ by at most this much.
const LOG_TIME_MS: u64 = 3_000;
/// Changes of the wall-to-boot clock offset up to this size are not stored, to avoid writes.
const SLEW_MS: u64 = 20;
/// The value of the offset before the first reading.
const UNREAD: i64 = i64::MIN;

/// Follows a wall clock. While a step of that clock is not confirmed, this clock advances with
/// CLOCK_BOOTTIME. A step is accepted once the wall clock has kept its new time for
/// [`Self::ACCEPTED_AFTER`], or once log time agrees with it; a step that is undone before
/// then has no effect.
#[derive(Debug)]
pub struct SteadyClock {
    /// The accepted offset: the wall clock minus CLOCK_BOOTTIME, milliseconds.
    offset_ms: AtomicI64,
    /// Whether `step` is `Some`, for readers that do not lock it.
    stepped: AtomicBool,
    step: Mutex<Option<Step>>,
}

/// A step that is not accepted yet: the new offset, and when it was first seen.
#[derive(Clone, Copy, Debug)]
struct Step {
    offset_ms: i64,
    since: BootTime,
}

impl Default for SteadyClock {
    fn default() -> Self {
        Self::new()
    }
}

impl SteadyClock {
    /// How long a wall clock step must persist before it is accepted.
    pub const ACCEPTED_AFTER: Duration = Duration::from_secs(60);

    /// A clock that accepts its first reading.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            offset_ms: AtomicI64::new(UNREAD),
            stepped: AtomicBool::new(false),
            step: Mutex::new(None),
        }
    }

    /// The steady time, in milliseconds since the Unix epoch, when the wall clock reads
    /// `wall_ms` at `boot`.
    pub fn read(&self, wall_ms: u64, boot: BootTime) -> u64 {
        let boot_ms = boot.0 / 1_000_000;
        let offset_ms = wall_ms.cast_signed().wrapping_sub(boot_ms.cast_signed());
        let accepted_ms = self.offset_ms.load(Ordering::Relaxed);
        let apart_ms = offset_ms.abs_diff(accepted_ms);
        if accepted_ms != UNREAD && apart_ms > STEP_MS {
            return self.read_after_step(boot_ms, accepted_ms, offset_ms, boot);
        }
        if accepted_ms == UNREAD || apart_ms > SLEW_MS {
            self.offset_ms.store(offset_ms, Ordering::Relaxed);
        }
        if self.stepped.load(Ordering::Relaxed) {
            self.forget_step();
        }
        wall_ms
    }

    /// How many milliseconds the wall clock was ahead of the steady time at the last reading;
    /// `None` while both agree.
    pub fn step_ms(&self) -> Option<i64> {
        let step = (*self.step.lock())?;
        let accepted_ms = self.offset_ms.load(Ordering::Relaxed);
        Some(step.offset_ms.saturating_sub(accepted_ms))
    }

    /// Compares the clock with log time, which follows the median of the voters' clocks and is
    /// `log_time_ms` at `boot`. A step that brings the clock nearer to log time corrected a
    /// wrong clock, and is accepted at once.
    pub fn compare(&self, log_time_ms: u64, boot: BootTime) {
        let mut pending = self.step.lock();
        let Some(step) = *pending else {
            return;
        };
        let boot_ms = boot.0 / 1_000_000;
        let apart = |offset_ms| {
            let clock_ms = boot_ms.saturating_add_signed(offset_ms);
            clock_ms.abs_diff(log_time_ms)
        };
        let now_ms = apart(step.offset_ms);
        if now_ms <= LOG_TIME_MS && now_ms < apart(self.offset_ms.load(Ordering::Relaxed)) {
            self.offset_ms.store(step.offset_ms, Ordering::Relaxed);
            self.stepped.store(false, Ordering::Relaxed);
            *pending = None;
        }
    }

    #[cold]
    fn read_after_step(
        &self,
        boot_ms: u64,
        accepted_ms: i64,
        offset_ms: i64,
        boot: BootTime,
    ) -> u64 {
        let mut pending = self.step.lock();
        let step = match *pending {
            // The same step. Its offset drifts, since the two clocks run at different rates.
            Some(step) if step.offset_ms.abs_diff(offset_ms) <= STEP_MS => {
                Step { offset_ms, ..step }
            }
            _ => Step {
                offset_ms,
                since: boot,
            },
        };
        let age = boot.since(step.since).unwrap_or_default();
        let is_accepted = age >= Self::ACCEPTED_AFTER;
        *pending = (!is_accepted).then_some(step);
        self.stepped.store(!is_accepted, Ordering::Relaxed);
        let offset_ms = if is_accepted { offset_ms } else { accepted_ms };
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
        boot_ms.saturating_add_signed(offset_ms)
    }

    #[cold]
    fn forget_step(&self) {
        *self.step.lock() = None;
        self.stepped.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const NOW_MS: u64 = 1_800_000_000_000;

    fn at(seconds: u64) -> BootTime {
        BootTime(seconds * 1_000_000_000)
    }

    /// Reads the clock `seconds` after boot, with the wall clock `ahead_ms` ahead, less those
    /// seconds.
    fn read(clock: &SteadyClock, seconds: u64, ahead_ms: i64) -> u64 {
        let right = NOW_MS + seconds * 1_000;
        clock.read(right.saturating_add_signed(ahead_ms), at(seconds)) - seconds * 1_000
    }

    #[test]
    fn a_brief_clock_step_is_ignored() {
        for step in [HOUR_MS.cast_signed(), -HOUR_MS.cast_signed()] {
            let clock = SteadyClock::new();
            assert_eq!(read(&clock, 1, 0), NOW_MS);
            for seconds in 2..61 {
                assert_eq!(read(&clock, seconds, step), NOW_MS, "after {seconds} s");
                assert_eq!(clock.step_ms(), Some(step));
            }
            assert_eq!(read(&clock, 61, 0), NOW_MS);
            assert_eq!(clock.step_ms(), None);
            // The next step is timed from its own start.
            assert_eq!(read(&clock, 62, step), NOW_MS);
            assert_eq!(read(&clock, 63, 0), NOW_MS);
        }
    }

    #[test]
    fn a_clock_step_is_accepted_once_it_persists() {
        let clock = SteadyClock::new();
        read(&clock, 1, 0);
        assert_eq!(read(&clock, 2, 5_000), NOW_MS);
        // Another step restarts the minute.
        assert_eq!(read(&clock, 30, -5_000), NOW_MS);
        assert_eq!(read(&clock, 89, -5_000), NOW_MS);
        assert_eq!(read(&clock, 90, -5_000), NOW_MS - 5_000);
        assert_eq!(clock.step_ms(), None);
        assert_eq!(read(&clock, 91, -5_000), NOW_MS - 5_000);
    }

    #[test]
    fn a_step_towards_log_time_is_accepted_immediately() {
        let clock = SteadyClock::new();
        // The machine stood still for a minute, and its clock was set afterwards.
        read(&clock, 1, -60_000);
        assert_eq!(read(&clock, 2, 0), NOW_MS - 60_000);
        clock.compare(NOW_MS + 1_200, at(2));
        assert_eq!(read(&clock, 3, 0), NOW_MS);
        // A step away from log time is not accepted immediately.
        assert_eq!(read(&clock, 4, -60_000), NOW_MS);
        clock.compare(NOW_MS + 3_200, at(4));
        assert_eq!(read(&clock, 5, -60_000), NOW_MS);
    }

    #[test]
    fn a_step_is_accepted_despite_drift_between_the_wall_and_boot_clocks() {
        let clock = SteadyClock::new();
        read(&clock, 1, 0);
        // The wall clock is stepped by 5 s, and also runs 10% faster than the boot clock.
        let stepped = |second: u64| read(&clock, second, 5_000 + second.cast_signed() * 100);
        for second in 2..62 {
            assert_eq!(stepped(second), NOW_MS, "after {second} s");
        }
        assert_eq!(stepped(62), NOW_MS + 5_000 + 6_200);
    }

    #[test]
    fn a_clock_that_drifts_or_is_slewed_is_followed_at_once() {
        let clock = SteadyClock::new();
        for minute in 1..600_u64 {
            let ahead = minute.cast_signed() * 300;
            assert_eq!(
                read(&clock, minute * 60, ahead),
                NOW_MS.saturating_add_signed(ahead)
            );
        }
    }
}
