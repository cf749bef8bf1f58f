//! A reader that sees a read lease also sees every change that the lease covers.

use std::sync::Arc;

use chancery_revocation::Verdict;
use chancery_revocation::memory::{Weakness, weakened};
use loom::thread;

use super::{BOUND, R, clock, facts, validated, view, watermark};

#[derive(Copy, Clone)]
enum Proving {
    AsWritten,
    BeforeApplying,
}

#[derive(Copy, Clone)]
enum Reading {
    /// The reader builds a response with `begin` and `finish`, and checks the revision in it.
    Answer,
    Judgement,
    ReadLeaseLast,
}

/// At 120 ms only the lease from 100 ms is valid, so a reader that uses it must see the watermark
/// published before it.
fn lease_renewal_races_with_a_read(proving: Proving, reading: Reading) {
    const NOW: u64 = 120;
    loom::model(move || {
        let view = view(&[], 1);
        let prover = {
            let view = Arc::clone(&view);
            thread::spawn(move || {
                if matches!(proving, Proving::BeforeApplying) || view.revision() >= R {
                    view.prove_fresh(clock(100).boot, BOUND);
                }
            })
        };
        let checker = {
            let view = Arc::clone(&view);
            thread::spawn(move || match reading {
                Reading::Answer => {
                    if let Ok(current) = view.begin().finish(&clock(NOW)) {
                        let seen = current.revision;
                        assert!(seen >= R, "new freshness, old revision: {seen}");
                    }
                }
                Reading::Judgement => {
                    let verdict = validated(&facts(1, 1), &view, NOW);
                    let accepted = matches!(verdict, Verdict::Valid(..));
                    assert!(!accepted, "new freshness, old revision: {verdict:?}");
                }
                Reading::ReadLeaseLast => {
                    let revision = view.revision();
                    let fresh = view.freshness().unwrap().age(clock(NOW).boot).is_ok();
                    assert!(!fresh || revision >= R, "new freshness, old revision");
                }
            })
        };
        view.publish_changes(R, &[watermark(R.0)]);
        view.publish_revision(R);
        prover.join().unwrap();
        checker.join().unwrap();
    });
}

#[test]
fn a_new_read_lease_is_never_combined_with_an_old_revision() {
    lease_renewal_races_with_a_read(Proving::AsWritten, Reading::Answer);
    lease_renewal_races_with_a_read(Proving::AsWritten, Reading::Judgement);
}

#[test]
#[should_panic(expected = "new freshness, old revision")]
fn loom_detects_publishing_a_lease_before_the_changes_that_it_covers() {
    lease_renewal_races_with_a_read(Proving::BeforeApplying, Reading::Judgement);
}

#[test]
#[should_panic(expected = "new freshness, old revision")]
fn loom_detects_reading_the_lease_after_the_revision() {
    lease_renewal_races_with_a_read(Proving::AsWritten, Reading::ReadLeaseLast);
}

#[test]
#[should_panic(expected = "new freshness, old revision")]
fn loom_detects_relaxed_stores_during_lease_renewal() {
    weakened(Weakness::RelaxedPublication, || {
        lease_renewal_races_with_a_read(Proving::AsWritten, Reading::Judgement);
    });
}

#[test]
#[should_panic(expected = "new freshness, old revision")]
fn loom_detects_relaxed_loads_during_lease_renewal() {
    weakened(Weakness::RelaxedObservation, || {
        lease_renewal_races_with_a_read(Proving::AsWritten, Reading::Judgement);
    });
}

#[test]
fn the_later_requested_of_two_concurrent_leases_wins() {
    loom::model(|| {
        let view = view(&[], 1);
        let other = {
            let view = Arc::clone(&view);
            thread::spawn(move || view.prove_fresh(clock(100).boot, BOUND))
        };
        view.prove_fresh(clock(200).boot, BOUND);
        other.join().unwrap();
        assert_eq!(view.freshness().unwrap().as_of, clock(200).boot);
    });
}

#[test]
fn a_concurrent_lease_renewal_does_not_undo_a_withdrawal() {
    loom::model(|| {
        let view = view(&[], 1);
        let prover = {
            let view = Arc::clone(&view);
            thread::spawn(move || view.prove_fresh(clock(100).boot, BOUND))
        };
        view.withdraw();
        prover.join().unwrap();
        let answer = view.begin().finish(&clock(110));
        assert!(answer.is_err(), "fresh again: {answer:?}");
    });
}
