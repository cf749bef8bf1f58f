//! Log time and the cluster wall clock. Log time never goes back, and only measures
//! elapsed time. The wall clock is the time that most nodes' clocks show, and is stored as an
//! offset from log time that can change in either direction:
//!
//! ```text
//!  log time ──────────────────────────────────────────────►  requests, epochs, audit log
//!      └─ ahead ─► wall clock: the date and time of day  ───►  registration expiry, `exp`
//! ```
//!
//! A single log entry can therefore correct the wall clock, even after clocks were wrong for days.

use chancery_credential::Revision;

use crate::bounds::REQUEST_WINDOW_MS;
use crate::cluster::{PreviousClockOffset, WallClockRecord};

/// How far the nodes' clocks may differ from the cluster wall clock before it is adjusted, in
/// milliseconds.
const TOLERANCE_MS: u64 = 1_000;
/// How far the cluster wall clock may go back without an event, in milliseconds: consumers that
/// were sent a later time wait until the cluster wall clock reaches it.
const SILENT_STEP_BACK_MS: u64 = 10_000;
/// Maximum number of previous offsets that are kept.
const MAX_PREVIOUS_OFFSETS: usize = 8;
/// How long a previous clock offset delays the deletion of expired registrations, in milliseconds
/// of log time. A registration is deleted only once it has expired under every recent offset, so a
/// wall clock that runs ahead for days deletes nothing early.
const GRACE_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// Log time, and how far it is ahead of the cluster wall clock.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Now {
    pub(crate) log_ms: u64,
    pub(crate) ahead_ms: i64,
}

impl Now {
    pub(crate) const fn wall_clock_ms(self) -> u64 {
        shifted(self.log_ms, self.ahead_ms.saturating_neg())
    }

    /// The log time at which the cluster wall clock says `wall_clock_ms`.
    pub(crate) const fn log_time_of(self, wall_clock_ms: u64) -> u64 {
        shifted(wall_clock_ms, self.ahead_ms)
    }
}

const fn shifted(time_ms: u64, by_ms: i64) -> u64 {
    time_ms.saturating_add_signed(by_ms)
}

/// How far `log_ms` is ahead of `wall_clock_ms`.
fn ahead(log_ms: u64, wall_clock_ms: u64) -> i64 {
    let apart = i64::try_from(log_ms.abs_diff(wall_clock_ms)).unwrap_or(i64::MAX);
    if log_ms >= wall_clock_ms {
        apart
    } else {
        -apart
    }
}

impl WallClockRecord {
    /// The initial clock offset record, given that most clocks show `wall_clock_ms` at log time
    /// `log_ms`.
    pub(crate) fn beginning(log_ms: u64, wall_clock_ms: u64) -> Self {
        // Until now log time was the cluster wall clock.
        let previous = PreviousClockOffset {
            ahead_ms: 0,
            until_ms: log_ms,
        };
        Self {
            ahead_ms: ahead(log_ms, wall_clock_ms),
            previous: [previous].into(),
            back_at: Revision(0),
        }
    }

    /// The updated record when most clocks show `clocks_ms` at log time `log_ms`. Returns `None` if
    /// no adjustment is needed, or if the list of previous offsets is full and all are still needed
    /// to recognize retries.
    pub(crate) fn following(&self, clocks_ms: u64, log_ms: u64) -> Option<Self> {
        let now = Now {
            log_ms,
            ahead_ms: self.ahead_ms,
        };
        if now.wall_clock_ms().abs_diff(clocks_ms) <= TOLERANCE_MS {
            return None;
        }
        let ahead_ms = ahead(log_ms, clocks_ms);
        let since = |previous: &PreviousClockOffset| log_ms.saturating_sub(previous.until_ms);
        // Request ids that were recorded with such an offset are rejected for their time now, so no
        // retry needs it.
        let is_far = |previous: &PreviousClockOffset| {
            previous.ahead_ms.abs_diff(ahead_ms) > 2 * REQUEST_WINDOW_MS
        };
        let mut previous: Vec<_> = self.previous.to_vec();
        previous.retain(|previous| since(previous) < GRACE_MS);
        if previous.len() >= MAX_PREVIOUS_OFFSETS {
            let forgettable = (previous.iter().enumerate())
                .filter(|(_, previous)| since(previous) > 2 * REQUEST_WINDOW_MS || is_far(previous))
                .min_by_key(|(_, previous)| previous.ahead_ms);
            let place = forgettable.map(|(place, _)| place)?;
            previous.remove(place);
        }
        previous.push(PreviousClockOffset {
            ahead_ms: self.ahead_ms,
            until_ms: log_ms,
        });
        Some(Self {
            ahead_ms,
            previous: previous.into(),
            back_at: self.back_at,
        })
    }

    /// The earliest wall clock time that `log_ms` maps to under the current offset or any offset of
    /// the last week. Registrations that expired before it can be deleted.
    pub(crate) fn ended_ms(&self, log_ms: u64) -> u64 {
        let recent =
            |previous: &&PreviousClockOffset| log_ms.saturating_sub(previous.until_ms) < GRACE_MS;
        let previous = self.previous.iter().filter(recent);
        let most = previous.map(|previous| previous.ahead_ms).max();
        let ahead_ms = most.map_or(self.ahead_ms, |most| most.max(self.ahead_ms));
        Now { log_ms, ahead_ms }.wall_clock_ms()
    }

    /// The smallest offset of the last two minutes, including `ahead_ms`. Converting with it never
    /// dates a request later than it was made.
    pub(crate) fn least_ahead_ms(&self, ahead_ms: i64, log_ms: u64) -> i64 {
        let recent = |previous: &&PreviousClockOffset| {
            log_ms.saturating_sub(previous.until_ms) <= 2 * REQUEST_WINDOW_MS
        };
        let previous = self.previous.iter().filter(recent);
        let previous = previous.map(|previous| previous.ahead_ms);
        previous.fold(ahead_ms.min(self.ahead_ms), i64::min)
    }

    /// The log time at which the wall clock showed `wall_clock_ms`, as seen at log time `log_ms`.
    ///
    /// Log time stands still while there is no leader, and the wall clock then skips ahead. A time
    /// that it skipped maps to the log time of that step, and earlier times keep their offset. If the
    /// wall clock went back in the last two minutes, it showed some times twice, and the earlier
    /// occasion counts.
    pub(crate) fn log_time_of(&self, wall_clock_ms: u64, log_ms: u64) -> u64 {
        let mut time_ms = shifted(wall_clock_ms, self.ahead_ms);
        let mut next_ahead_ms = self.ahead_ms;
        let mut latest_ms = u64::MAX;
        for previous in self.previous.iter().rev() {
            let previous_time_ms = shifted(wall_clock_ms, previous.ahead_ms);
            if time_ms < previous.until_ms {
                time_ms = previous_time_ms.min(previous.until_ms);
            }
            let is_recent = log_ms.saturating_sub(previous.until_ms) <= 2 * REQUEST_WINDOW_MS;
            if is_recent && previous.ahead_ms < next_ahead_ms {
                latest_ms = latest_ms.min(previous_time_ms);
            }
            next_ahead_ms = previous.ahead_ms;
        }
        time_ms.min(latest_ms)
    }

    /// The current and previous wall clock offsets, under which requests may have been recorded.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = i64> {
        let previous = self.previous.iter().map(|previous| previous.ahead_ms);
        std::iter::once(self.ahead_ms).chain(previous)
    }
}

/// Whether the cluster wall clock went back so far, from `sent_s` to `now_s`, that consumers have
/// to discard the later time.
pub(crate) const fn has_stepped_back(sent_s: u64, now_s: u64) -> bool {
    sent_s.saturating_sub(now_s) > SILENT_STEP_BACK_MS / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const NOON_MS: u64 = 1_800_000_000_000;

    fn right() -> WallClockRecord {
        WallClockRecord::beginning(NOON_MS, NOON_MS)
    }

    /// The record after it is adjusted to clocks that show `clocks_ms`.
    fn followed(wall_clock: &WallClockRecord, clocks_ms: u64, log_ms: u64) -> WallClockRecord {
        wall_clock
            .following(clocks_ms, log_ms)
            .unwrap_or_else(|| wall_clock.clone())
    }

    #[test]
    fn wall_clock_follows_node_clocks_in_both_directions_but_ignores_small_drift() {
        let wall_clock = right();
        assert_eq!(wall_clock.following(NOON_MS + 900, NOON_MS), None);
        let later = followed(&wall_clock, NOON_MS + HOUR_MS, NOON_MS);
        assert_eq!(later.ahead_ms, -HOUR_MS.cast_signed());
        let back = followed(&later, NOON_MS + 5_000, NOON_MS + 5_000);
        assert_eq!(back.ahead_ms, 0);
        assert_eq!(back.offsets().count(), 4, "retries are known by each");
        let hour_ms = HOUR_MS.cast_signed();
        assert_eq!(back.least_ahead_ms(0, NOON_MS + 5_000), -hour_ms);
        assert_eq!(back.least_ahead_ms(0, NOON_MS + HOUR_MS), 0);
    }

    #[test]
    fn clocks_running_ahead_do_not_advance_the_deletion_cutoff_for_a_week() {
        let ahead = followed(&right(), NOON_MS + 90 * 24 * HOUR_MS, NOON_MS);
        let after = |days: u64| NOON_MS + days * 24 * HOUR_MS;
        assert_eq!(ahead.ended_ms(after(6)), after(6));
        // After a week the new offset applies to deletions too.
        assert_eq!(ahead.ended_ms(after(8)), after(98));
        // A backward step applies immediately.
        let back = followed(&right(), NOON_MS - HOUR_MS, NOON_MS);
        assert_eq!(back.ended_ms(NOON_MS), NOON_MS - HOUR_MS);
    }

    #[test]
    fn wall_clock_is_not_adjusted_while_all_offset_slots_are_needed_for_retries() {
        let mut wall_clock = right();
        for time in 1..=7 {
            wall_clock = followed(&wall_clock, NOON_MS + time * 2_000, NOON_MS + time);
        }
        assert_eq!(wall_clock.following(NOON_MS, NOON_MS + 9), None);
        let tomorrow = wall_clock.following(NOON_MS + 24 * HOUR_MS, NOON_MS + 9);
        assert!(
            tomorrow.is_some(),
            "a step by a day makes a former offset useless for retries"
        );
        let later = NOON_MS + 3 * REQUEST_WINDOW_MS;
        let next = followed(&wall_clock, later, later);
        assert_eq!(next.previous.len(), MAX_PREVIOUS_OFFSETS);
        assert!(
            next.offsets().any(|offset| offset == 0),
            "what ended longest ago stays"
        );
    }
}
