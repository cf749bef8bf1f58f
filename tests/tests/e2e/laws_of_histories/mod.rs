//! Tests the laws in `tests/src/history`: each has histories that break only this law, and
//! histories that nearly break it.

mod bad;
mod good;
mod story;

use std::collections::BTreeSet;

use bad::bad;
use chancery_tests::history::{
    Complaint::{self, *},
    Outcome,
};
use good::good;
use story::{PROMISES, Story};

#[test]
fn each_bad_history_has_exactly_the_expected_complaints() {
    for (what, story, expected) in bad() {
        let expected: BTreeSet<Complaint> = expected.iter().copied().collect();
        assert_eq!(story.complaints(), expected, "{what}");
    }
}

#[test]
fn every_complaint_has_a_bad_history() {
    let covered: BTreeSet<Complaint> = bad()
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
fn good_histories_have_no_complaints() {
    for (what, story) in good() {
        assert_eq!(story.0.judge(&PROMISES), [], "{what}");
    }
}

/// A violation is also found among many correct operations.
#[test]
fn a_bad_history_within_a_good_one_is_found() {
    for (what, story, expected) in bad() {
        let mut all = Story::default();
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
