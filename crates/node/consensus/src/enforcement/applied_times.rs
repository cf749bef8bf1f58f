//! The time at which this process applied each revision, and how long verifiers may rely on older
//! answers.

use std::{collections::VecDeque, time::Duration};

use chancery_credential::Revision;
use chancery_revocation::BootTime;

use super::leases::GRAINS;

/// When revisions were applied, as a list of steps in log order.
#[derive(Debug, Default)]
pub(super) struct AppliedTimes(VecDeque<Step>);

#[derive(Clone, Copy, Debug)]
struct Step {
    revision: Revision,
    at: BootTime,
    /// How long verifiers may rely on an answer that lacks this revision: the greatest verifier max
    /// age as of the revision, times the clock drift factor.
    verifiers_outlive: Duration,
}

impl AppliedTimes {
    /// Records that `applied` is applied by now, and drops the steps on which no verifier depends
    /// any more.
    pub(super) fn note(&mut self, applied: Revision, now: BootTime, verifiers_outlive: Duration) {
        let is_over = |step: &Step| step.at.plus(step.verifiers_outlive) <= now;
        while self.0.get(1).is_some_and(is_over) {
            self.0.pop_front();
        }
        if self.0.back().is_some_and(|last| last.revision >= applied) {
            return;
        }
        if self.is_crowded(now, verifiers_outlive) {
            self.0.pop_back();
        }
        self.0.push_back(Step {
            revision: applied,
            at: now,
            verifiers_outlive,
        });
    }

    /// Whether a new step would be the third within one grouping interval (see [`GRAINS`]). If so,
    /// it replaces the last step, which bounds memory.
    fn is_crowded(&self, now: BootTime, verifiers_outlive: Duration) -> bool {
        let grain = verifiers_outlive / GRAINS;
        let mut latest = self.0.iter().rev();
        let (Some(last), Some(before)) = (latest.next(), latest.next()) else {
            return false;
        };
        last.verifiers_outlive == verifiers_outlive
            && now.since(before.at).is_some_and(|passed| passed < grain)
    }

    /// An upper bound on when `revision` was applied here, and how long verifiers may rely on
    /// answers that lack it.
    pub(super) fn by(
        &self,
        revision: Revision,
        now: BootTime,
        verifiers_outlive: Duration,
    ) -> (BootTime, Duration) {
        let first = self.0.partition_point(|step| step.revision < revision);
        let step = self.0.get(first);
        step.map_or((now, verifiers_outlive), |step| {
            (step.at, verifiers_outlive.min(step.verifiers_outlive))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V: Duration = Duration::from_millis(6_112);

    fn at(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    #[test]
    fn apply_times_are_approximated_in_bounded_memory() {
        let mut applied_times = AppliedTimes::default();
        for ms in 0..20_000 {
            applied_times.note(Revision(100 + ms), at(10_000 + ms), V);
            let ago = Revision((100 + ms).saturating_sub(3_000).max(100));
            let (known, _) = applied_times.by(ago, at(10_000 + ms), V);
            let truly = at(10_000 + ago.0 - 100);
            assert!(known >= truly, "never before it was");
            assert!(known <= truly.plus(V / GRAINS * 2), "{ago} at {known:?}");
            assert!(applied_times.0.len() <= 2 * GRAINS as usize + 2);
        }
    }

    #[test]
    fn a_raised_verifier_max_age_affects_only_later_revisions() {
        let mut applied_times = AppliedTimes::default();
        applied_times.note(Revision(10), at(1_000), V);
        applied_times.note(Revision(11), at(1_001), V * 4);
        applied_times.note(Revision(12), at(1_002), V * 4);
        let by = |revision| applied_times.by(Revision(revision), at(1_003), V * 4);
        assert_eq!(by(10), (at(1_000), V));
        assert_eq!(by(12), (at(1_002), V * 4));
        assert_eq!(by(13), (at(1_003), V * 4), "not applied yet");
    }
}
