//! Tests the history checker in `tests/harness/rust/history`. Each invariant has histories that violate only
//! that invariant, and valid borderline histories.

mod bad;
mod good;
mod story;

use std::collections::BTreeSet;

use bad::bad;
use chancery_tests::history::{
    Outcome,
    ViolationKind::{self, *},
};
use good::good;
use story::{GUARANTEES, HistoryBuilder};

#[test]
fn each_invalid_history_has_exactly_the_expected_violations() {
    for (what, story, expected) in bad() {
        let expected: BTreeSet<ViolationKind> = expected.iter().copied().collect();
        assert_eq!(story.complaints(), expected, "{what}");
    }
}

#[test]
fn every_kind_of_violation_has_an_example_history() {
    let covered: BTreeSet<ViolationKind> = bad()
        .iter()
        .flat_map(|(.., it)| it.iter().copied())
        .collect();
    let all = [
        AcceptedAfterEnforced,
        AcceptedBeyondF,
        AcceptedBeyondV,
        AcceptedAgainstState,
        MintedAfterEnforced,
        MintedBeyondF,
        OlderThanSaid,
        ServedStale,
        SessionWentBack,
        LostWrite,
        RevisionTwice,
        FenceLate,
        StopRefused,
        IssuedBeforeLateStop,
        LeaderWentBack,
        TermWentBack,
        StatesDiffer,
    ];
    assert_eq!(covered, BTreeSet::from(all));
}

#[test]
fn valid_histories_have_no_violations() {
    for (what, story) in good() {
        assert_eq!(story.0.validate(&GUARANTEES), [], "{what}");
    }
}

/// A violation is also found among many correct operations.
#[test]
fn a_violation_is_found_among_many_valid_operations() {
    for (what, story, expected) in bad() {
        let mut all = HistoryBuilder::default();
        for number in 0..20_000_u64 {
            let (session, begun) = (100 + u32::try_from(number % 50).unwrap(), 20_000 + number);
            let name = format!("other-{number}");
            let outcome = Outcome::Committed(1_000_000 + number);
            all = all.register(session, (begun, begun + 1), &name, outcome);
        }
        all.0.append(story.0);
        let found = all.complaints();
        assert!(
            expected.iter().all(|it| found.contains(it)),
            "{what}: {found:?}"
        );
    }
}
