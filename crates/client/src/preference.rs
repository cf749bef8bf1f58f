//! Which of several nodes a client prefers.

use std::time::Duration;

use chancery_revocation::BootTime;

/// How long a node's problem is remembered.
pub(crate) const PROBLEM_LIFETIME: Duration = Duration::from_secs(30);

/// A reason to avoid a node, in increasing order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Problem {
    /// Verifiers with a cached JWKS may not know the node's signing key yet.
    Settling,
    /// The node gave no usable response.
    Failed,
}

/// One node is preferred until it has a problem. Then the next node with the smallest problem is
/// preferred, in the order given. So one node is preferred at any time, even when all have
/// problems.
pub(crate) struct Preference {
    preferred: usize,
    /// For each node, by its index in the endpoint list: its latest problem, and when that
    /// occurred.
    problems: Vec<Option<(Problem, BootTime)>>,
}

impl Preference {
    /// Creates the preference for `count` nodes, starting with the first.
    pub(crate) fn over(count: usize) -> Self {
        Self {
            preferred: 0,
            problems: vec![None; count],
        }
    }

    /// The position of the preferred node.
    pub(crate) const fn position(&self) -> usize {
        self.preferred
    }

    pub(crate) const fn prefer(&mut self, position: usize) {
        self.preferred = position;
    }

    /// Adapts to a new list of nodes. `previous` has the previous position of each, unless it is
    /// new. If the preferred node is gone, the first one with the smallest problem is preferred.
    pub(crate) fn rearrange(&mut self, previous: &[Option<usize>], now: BootTime) {
        let problem = |position: &Option<usize>| *self.problems.get((*position)?)?;
        self.problems = previous.iter().map(problem).collect();
        let kept = previous
            .iter()
            .position(|old_position| *old_position == Some(self.preferred));
        let best = || (0..previous.len()).min_by_key(|candidate| self.problem(*candidate, now));
        self.preferred = kept.or_else(best).unwrap_or_default();
    }

    /// The recent problem of the node at `position`.
    pub(crate) fn problem(&self, position: usize, now: BootTime) -> Option<Problem> {
        let (problem, since) = (*self.problems.get(position)?)?;
        let ago = now.since(since).unwrap_or_default();
        (ago < PROBLEM_LIFETIME).then_some(problem)
    }

    /// Moves away from the node at `position`, unless another call already did. A node with a new
    /// signing key is left only for a healthy one, so that calls neither alternate between such
    /// nodes nor keep retrying a failed node.
    pub(crate) fn avoid(&mut self, position: usize, problem: Problem, now: BootTime) {
        if let Some(newest) = self.problems.get_mut(position) {
            *newest = Some((problem, now));
        }
        if self.position() != position {
            return;
        }
        let count = self.problems.len();
        // Ties go to the first candidate. Start at this node if it only has a new signing key, so
        // it stays preferred, and after it if it failed.
        let first = match problem {
            Problem::Settling => 0,
            Problem::Failed => 1,
        };
        let next = (first..first + count)
            .map(|step| (position + step) % count)
            .min_by_key(|candidate| self.problem(*candidate, now));
        if let Some(next) = next {
            self.preferred = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Problem::{Failed, Settling};

    /// The preferred node after each of these problems, which occur one second apart.
    fn walk(count: usize, answers: &[Problem]) -> Vec<usize> {
        let mut preference = Preference::over(count);
        let start = BootTime(7);
        let step = |(second, problem): (u64, &Problem)| {
            let now = start.plus(Duration::from_secs(second));
            preference.avoid(preference.position(), *problem, now);
            preference.position()
        };
        (0..).zip(answers).map(step).collect()
    }

    #[test]
    fn a_node_with_a_new_signing_key_is_left_for_a_healthy_node() {
        assert_eq!(walk(3, &[Settling]), [1]);
        assert_eq!(walk(3, &[Settling, Settling]), [1, 2]);
    }

    #[test]
    fn the_last_node_stays_preferred_when_all_have_new_signing_keys() {
        assert_eq!(walk(1, &[Settling, Settling]), [0, 0]);
        assert_eq!(walk(3, &[Settling; 6]), [1, 2, 2, 2, 2, 2]);
    }

    #[test]
    fn failures_rotate_through_all_nodes() {
        assert_eq!(walk(3, &[Failed; 6]), [1, 2, 0, 1, 2, 0]);
        assert_eq!(walk(1, &[Failed]), [0]);
    }

    #[test]
    fn a_node_with_a_new_signing_key_is_not_left_for_a_failed_node() {
        // The first node has a new signing key, and the second has failed.
        assert_eq!(
            walk(2, &[Settling, Failed, Settling, Settling]),
            [1, 0, 0, 0]
        );
    }

    #[test]
    fn a_node_with_a_new_signing_key_ranks_between_healthy_and_failed_nodes() {
        // The first node has a new signing key; the second and third fail.
        assert_eq!(walk(3, &[Settling, Failed, Failed]), [1, 2, 0]);
        // The first and third nodes fail; the second has a new signing key.
        assert_eq!(walk(3, &[Failed, Settling, Failed]), [1, 2, 1]);
    }

    #[test]
    fn a_nodes_recorded_problem_expires() {
        let mut preference = Preference::over(2);
        let start = BootTime(7);
        preference.avoid(0, Settling, start);
        preference.avoid(1, Settling, start.plus(PROBLEM_LIFETIME / 2));
        assert_eq!(preference.position(), 1);
        preference.avoid(1, Settling, start.plus(PROBLEM_LIFETIME));
        assert_eq!(preference.position(), 0);
    }

    #[test]
    fn a_new_list_of_nodes_keeps_the_preference_and_the_problems() {
        let (mut preference, now) = (Preference::over(3), BootTime(7));
        preference.avoid(0, Failed, now);
        preference.rearrange(&[Some(0), None, Some(1)], now);
        assert_eq!(preference.position(), 2);
        preference.rearrange(&[Some(0), Some(1)], now);
        assert_eq!(preference.position(), 1, "not the node that failed");
    }

    #[test]
    fn repeated_problems_at_one_node_switch_the_preference_only_once() {
        let mut preference = Preference::over(3);
        for _ in 0..3 {
            preference.avoid(0, Settling, BootTime(7));
        }
        assert_eq!(preference.position(), 1);
    }
}
