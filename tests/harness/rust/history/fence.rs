//! Checks that enforcement takes no longer than promised: `W` after the latest of the commit, the
//! beginning of the current leader's term, and the attempt that was answered. For verifiers, which
//! may rely on an earlier response of a node, `V·κ` if that is longer.
//!
//! When one revision is enforced, so are all before it. A revision was therefore enforced when the
//! first response said so of it or of a later one. A node that answers late because it was cut off
//! from the leader does not count as late enforcement.

use super::{
    Guarantees, History, Moment, Operation, OperationKind, Outcome, Verdict, ViolationKind,
};

pub(super) fn validate(history: &History, guarantees: &Guarantees, verdict: &mut Verdict) {
    let commits = Commits::of(history);
    let leaders = Leaders::of(history);
    let in_nodes = Commits::of_those(history, Outcome::is_enforced);
    let in_verifiers = Commits::of_those(history, |outcome| {
        matches!(outcome, Outcome::EnforcedInVerifiers(_))
    });
    for operation in &history.operations {
        let OperationKind::Ended {
            outcome, subject, ..
        } = &operation.deed
        else {
            continue;
        };
        let (revision, enforced, promised) = match outcome {
            Outcome::Enforced(revision) => (revision, &in_nodes, guarantees.w()),
            Outcome::EnforcedInVerifiers(revision) => {
                (revision, &in_verifiers, guarantees.w_in_verifiers())
            }
            _ => continue,
        };
        let (Some(ended), Some(committed)) = (enforced.at(*revision), commits.by(*revision)) else {
            // No other command shows when this one was committed.
            continue;
        };
        let led = leaders.latest(ended.after(guarantees.slack));
        let from = committed.max(led).max(operation.asked);
        let by = from.after(promised).after(guarantees.slack);
        if ended > by {
            verdict.complain(
                ViolationKind::FenceLate,
                format!(
                    "{subject:?}, revision {revision}: enforced {:?} after {from:?}, the later of \
                     its commit ({committed:?}), the latest leader ({led:?}) and its last try \
                     ({:?}); promised were {:?} and {:?} for measuring",
                    ended.since(from),
                    operation.asked,
                    promised,
                    guarantees.slack
                ),
            );
        }
    }
}

/// Pairs of a revision and the earliest time at which it or a higher one was acknowledged. With
/// [`Self::of_those`], only responses that report enforcement count.
struct Commits(Vec<(u64, Moment)>);

impl Commits {
    fn of(history: &History) -> Self {
        let acknowledged = history
            .operations
            .iter()
            .filter_map(Operation::acknowledged);
        Self::earliest(acknowledged.collect())
    }

    /// Builds the index from only those commands whose outcome satisfies `is_enforced`.
    fn of_those(history: &History, is_enforced: fn(Outcome) -> bool) -> Self {
        let enforced = history.operations.iter().filter(|operation| {
            let outcome = operation.deed.outcome();
            outcome.is_some_and(is_enforced)
        });
        Self::earliest(enforced.filter_map(Operation::acknowledged).collect())
    }

    fn earliest(mut known: Vec<(u64, Moment)>) -> Self {
        known.sort_unstable();
        let mut earliest = Moment(u64::MAX);
        for (_, ended) in known.iter_mut().rev() {
            earliest = earliest.min(*ended);
            *ended = earliest;
        }
        Self(known)
    }

    /// The earliest time at which `revision` or a higher one was acknowledged.
    fn at(&self, revision: u64) -> Option<Moment> {
        let same = self.0.partition_point(|(known, _)| *known < revision);
        self.0.get(same).map(|(_, ended)| *ended)
    }

    /// The earliest time at which a revision higher than `revision` was acknowledged.
    fn by(&self, revision: u64) -> Option<Moment> {
        let later = self.0.partition_point(|(known, _)| *known <= revision);
        self.0.get(later).map(|(_, ended)| *ended)
    }
}

/// When each term was first seen to have a leader, in order.
struct Leaders(Vec<Moment>);

impl Leaders {
    fn of(history: &History) -> Self {
        let mut first = std::collections::BTreeMap::new();
        for report in history.reports.iter().filter(|report| report.leader != 0) {
            let seen = first.entry(report.term).or_insert(report.seen);
            *seen = report.seen.min(*seen);
        }
        let mut moments: Vec<Moment> = first.into_values().collect();
        moments.sort_unstable();
        Self(moments)
    }

    fn latest(&self, by: Moment) -> Moment {
        let known = self.0.partition_point(|seen| *seen <= by);
        known.checked_sub(1).map_or(Moment(0), |last| self.0[last])
    }
}
