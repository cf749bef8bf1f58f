//! Records when this process applied key retirements, new epochs and other changes that start
//! maintenance timers.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use chancery_authority::{Event, SigningKeyStatus, State};
use chancery_credential::{EpochNumber, Revision, SigningKeyNumber};
use chancery_revocation::{BootTime, Change};

/// How many times the view's revision is sampled within the delay before the garbage-collection
/// horizon may advance to a sample. Sampling postpones that by at most this fraction of the delay,
/// and never brings it forward.
const SAMPLES_PER_SPAN: u32 = 64;
/// The most samples that are kept, however the delay changes.
const MAX_SAMPLES: usize = 256;

/// The times at which this process applied steps, by its monotonic clock.
#[derive(Debug, Default)]
pub(super) struct StepTimes {
    /// When this process saw each signing key retired or revoked.
    closed: BTreeMap<SigningKeyNumber, BootTime>,
    /// The newest epoch, and when this process first saw it.
    epoch: Option<(EpochNumber, BootTime)>,
    /// The revision of the last settings change that shortened a duration, and when it was seen.
    previous: Option<(Revision, BootTime)>,
    /// Samples of the revocation state's latest revision, each with the time it was taken.
    views: VecDeque<(Revision, BootTime)>,
    leaps: LogTimeLeaps,
}

/// How long expired instances are kept after log time jumps forward, as it does after a suspend, a
/// pause or a partition. Instances that could not call in the meantime get this long to renew.
const KEPT_AFTER_LEAP: Duration = Duration::from_secs(10 * 60);
/// An advance of log time by more than this between two samples counts as a jump.
const LEAP_MS: u64 = 30_000;

/// Notices when log time leaps.
#[derive(Debug, Default)]
struct LogTimeLeaps {
    /// The last sample of log time, milliseconds.
    last_ms: Option<u64>,
    /// The boot time of the last forward jump of log time, or of the first sample.
    even_since: Option<BootTime>,
}

impl LogTimeLeaps {
    fn is_leap(&self, log_ms: u64) -> bool {
        self.last_ms
            .is_none_or(|last_ms| log_ms.saturating_sub(last_ms) > LEAP_MS)
    }

    fn sample(&mut self, log_ms: u64, now: BootTime) {
        if self.is_leap(log_ms) {
            self.even_since = Some(now);
        }
        self.last_ms = Some(log_ms);
    }
}

impl StepTimes {
    /// Reads the state for steps that this process did not see, because it had not started or
    /// missed them. They count from now: later, never earlier.
    pub(super) fn catch_up(&mut self, state: &State, now: BootTime) {
        let closed = state
            .signing_keys()
            .filter(|record| record.status != SigningKeyStatus::Open);
        let known: BTreeMap<_, _> = closed
            .map(|record| record.number)
            .map(|number| (number, self.closed.get(&number).copied().unwrap_or(now)))
            .collect();
        self.closed = known;
        let newest = state.epoch().map(|epoch| epoch.number);
        if self.epoch.map(|(epoch, _)| epoch) != newest {
            self.epoch = newest.map(|epoch| (epoch, now));
        }
    }

    pub(super) fn record_events(&mut self, events: &[Event], now: BootTime) {
        for event in events {
            match event {
                Event::View(
                    Change::SigningKeyRetired { number, .. } | Change::SigningKeyRevoked(number),
                ) => {
                    self.closed.insert(*number, now);
                }
                Event::View(Change::SigningKeyExpired(number)) => {
                    self.closed.remove(number);
                }
                Event::EpochOpened { epoch, .. } => self.epoch = Some((*epoch, now)),
                _ => {}
            }
        }
    }

    /// Records the last change of the settings that shortened a duration, and samples the view, if
    /// it has changed and the last sample is old enough. `now` is read after the state.
    pub(super) fn sample(&mut self, state: &State, now: BootTime) {
        self.leaps.sample(state.log_time_ms(), now);
        let previous = state.settings().map(|settings| settings.previous.since);
        if self.previous.map(|(since, _)| since) != previous {
            self.previous = previous.map(|since| (since, now));
        }
        let span = expiry(state);
        let revision = state.view_revision();
        let again = self.views.back().is_none_or(|(last, at)| {
            let passed = now.since(*at).unwrap_or_default();
            *last < revision && passed >= span / SAMPLES_PER_SPAN
        });
        if again {
            self.views.push_back((revision, now));
        }
        // Of the samples that are older than the span, only the newest is needed.
        while self.views.len() > MAX_SAMPLES || self.second_is_older_than(span, now) {
            self.views.pop_front();
        }
    }

    /// Whether instances that expired by log time `log_ms` may be dropped, because they had time to
    /// renew since the last jump.
    pub(super) fn may_end_instances(&self, log_ms: u64, now: BootTime) -> bool {
        let even = |since| passed(since, KEPT_AFTER_LEAP, now);
        !self.leaps.is_leap(log_ms) && self.leaps.even_since.is_some_and(even)
    }

    fn second_is_older_than(&self, span: Duration, now: BootTime) -> bool {
        let second = self.views.get(1);
        second.is_some_and(|(_, at)| passed(*at, span, now))
    }

    /// Whether `epoch` is the newest, and was opened at least `span` ago.
    pub(super) fn has_run(&self, epoch: EpochNumber, span: Duration, now: BootTime) -> bool {
        let newest = self.epoch.filter(|(newest, _)| epoch == *newest);
        newest.is_some_and(|(_, opened)| passed(opened, span, now))
    }

    /// Whether the last settings change that shortened a duration is at revision `since`, and was
    /// seen at least `span` ago.
    pub(super) fn has_outlived_previous(
        &self,
        since: Revision,
        span: Duration,
        now: BootTime,
    ) -> bool {
        let known = self.previous.filter(|(known, _)| *known == since);
        since != Revision(0) && known.is_some_and(|(_, at)| passed(at, span, now))
    }

    /// Whether an epoch was superseded at least `span` ago.
    pub(super) fn superseded(&self, epoch: EpochNumber, span: Duration, now: BootTime) -> bool {
        let newer = self.epoch.filter(|(newest, _)| epoch < *newest);
        newer.is_some_and(|(_, opened)| passed(opened, span, now))
    }

    /// Whether a signing key was retired or revoked at least `span` ago.
    pub(super) fn was_closed(
        &self,
        signing_key: SigningKeyNumber,
        span: Duration,
        now: BootTime,
    ) -> bool {
        let closed = self.closed.get(&signing_key);
        closed.is_some_and(|closed| passed(*closed, span, now))
    }

    /// The newest sample of the view's revision that was applied here at least `span` ago.
    pub(super) fn view_before(&self, span: Duration, now: BootTime) -> Option<Revision> {
        let old = self
            .views
            .iter()
            .rev()
            .find(|(_, at)| passed(*at, span, now));
        old.map(|(revision, _)| *revision)
    }
}

#[cfg(test)]
impl StepTimes {
    /// The number of samples that are kept.
    pub(super) fn sample_count(&self) -> usize {
        self.views.len()
    }
}

fn passed(since: BootTime, span: Duration, now: BootTime) -> bool {
    now.since(since).is_some_and(|passed| passed >= span)
}

/// How long it takes until every token signed so far has expired.
pub(super) fn expiry(state: &State) -> Duration {
    Duration::from_millis(state.longest_expiry_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_kept_for_a_while_after_log_time_has_leapt() {
        let at = |second: u64| BootTime(second * 1_000_000_000);
        let mut times = StepTimes::default();
        for second in 0..=600 {
            times.leaps.sample(second * 1_000, at(second));
        }
        assert!(
            !times.may_end_instances(599_000, at(599)),
            "it has just started"
        );
        assert!(times.may_end_instances(600_000, at(600)));
        // For an hour no node could write to the log.
        assert!(
            !times.may_end_instances(4_200_000, at(4_200)),
            "not even at once"
        );
        times.leaps.sample(4_200_000, at(4_200));
        assert!(!times.may_end_instances(4_201_000, at(4_799)));
        assert!(times.may_end_instances(4_201_000, at(4_800)));
    }
}
