//! Maps each point in time to the revision that later operations must observe.

use super::Moment;

/// The highest revision that operations must observe, as a step function of their start time.
#[derive(Debug, Default)]
pub(super) struct Horizon(Vec<(Moment, u64)>);

impl Horizon {
    /// Builds the step function from `(time, revision)` pairs in any order.
    pub(super) fn of(mut known: Vec<(Moment, u64)>) -> Self {
        known.sort_unstable();
        let mut greatest = 0;
        for (_, revision) in &mut known {
            greatest = greatest.max(*revision);
            *revision = greatest;
        }
        Self(known)
    }

    /// The revision that an operation beginning at `moment` has to know. A revision that became
    /// known at the same moment does not count, since the order of the two is unknown.
    pub(super) fn at(&self, moment: Moment) -> Option<u64> {
        let known = self.0.partition_point(|(from, _)| *from < moment);
        known.checked_sub(1).map(|last| self.0[last].1)
    }
}
