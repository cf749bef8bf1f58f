//! A suspension, and a mint or a check at the same time.

use std::sync::Arc;

use chancery_credential::{ClusterId, Revision};
use chancery_revocation::memory::{Weakness, weakened};
use chancery_revocation::{Delta, Serving, Snapshot, Stale, Verdict, View};
use loom::sync::atomic::{AtomicBool, Ordering};
use loom::thread;

use super::{R, clock, facts, opening, validated, view, watermark};

#[derive(Copy, Clone)]
enum Publication {
    /// The production order for log entries: the view's changes, the registry, then the revision.
    AsWritten,
    /// The suspension arrives in a snapshot, which is installed as on a node.
    Snapshot,
    /// As a verifier applies a delta, with the view as the only consumer.
    Delta,
    RevisionFirst,
    RevisionBeforeRegistry,
}

#[derive(Copy, Clone)]
enum Mint {
    AsWritten,
    StatusFirst,
}

/// Publishes a suspension. The `registry` flag stands in for a node's other consumers of the log.
fn suspend(view: &View, registry: &AtomicBool, publication: Publication) {
    match publication {
        Publication::AsWritten => {
            let changes = [watermark(R.0)];
            view.publish_entries([(R, &changes[..])], R, || {
                registry.store(true, Ordering::Release);
            });
        }
        Publication::Snapshot => {
            let snapshot = Snapshot {
                cluster_id: ClusterId::default(),
                revision: R,
                view_revision: R,
                changes: vec![opening(1, 1), watermark(R.0)],
            };
            let registry = || registry.store(true, Ordering::Release);
            view.install_with(&snapshot, registry).unwrap();
        }
        Publication::Delta => {
            let delta = Delta {
                previous: Revision(1),
                revision: R,
                changes: vec![watermark(R.0)],
            };
            view.apply(&delta).unwrap();
        }
        Publication::RevisionFirst => {
            view.publish_revision(R);
            view.publish_changes(R, &[watermark(R.0)]);
            registry.store(true, Ordering::Release);
        }
        Publication::RevisionBeforeRegistry => {
            view.publish_changes(R, &[watermark(R.0)]);
            view.publish_revision(R);
            registry.store(true, Ordering::Release);
        }
    }
}

/// Simulates a mint. Returns the token's `rev`, or `None` if the mint saw the agent as suspended.
fn mint(view: &View, registry: &AtomicBool, mint: Mint) -> Option<Revision> {
    let status = || registry.load(Ordering::Acquire);
    let (suspended, rev, seen) = match mint {
        Mint::AsWritten => {
            let read = |serving: &Serving| Ok::<_, Stale>((status(), serving.view_revision()));
            let ((suspended, rev), current) = view.answer(&clock(10), read).expect("fresh");
            (suspended, rev, current.revision)
        }
        Mint::StatusFirst => {
            let (suspended, serving) = (status(), view.begin());
            (suspended, serving.view_revision(), serving.revision())
        }
    };
    assert!(seen >= rev);
    (!suspended).then_some(rev)
}

fn a_mint_races_with_a_suspension(publication: Publication, order: Mint) {
    loom::model(move || {
        let view = view(&[], 1);
        let registry = Arc::new(AtomicBool::new(false));
        let minter = {
            let (view, registry) = (Arc::clone(&view), Arc::clone(&registry));
            thread::spawn(move || mint(&view, &registry, order))
        };
        suspend(&view, &registry, publication);
        if let Some(rev) = minter.join().unwrap() {
            let verdict = validated(&facts(1, rev.0), &view, 10);
            assert!(
                matches!(verdict, Verdict::Refused(_)),
                "outlives the suspension: {rev}"
            );
        }
    });
}

#[test]
fn a_token_minted_concurrently_with_a_suspension_is_revoked() {
    a_mint_races_with_a_suspension(Publication::AsWritten, Mint::AsWritten);
    a_mint_races_with_a_suspension(Publication::Snapshot, Mint::AsWritten);
}

#[test]
#[should_panic(expected = "outlives")]
fn loom_detects_publishing_the_revision_before_the_registry() {
    a_mint_races_with_a_suspension(Publication::RevisionBeforeRegistry, Mint::AsWritten);
}

#[test]
#[should_panic(expected = "outlives")]
fn loom_detects_a_mint_reading_the_revision_after_the_agents_status() {
    a_mint_races_with_a_suspension(Publication::AsWritten, Mint::StatusFirst);
}

#[test]
#[should_panic(expected = "outlives")]
fn loom_detects_relaxed_stores_during_a_mint() {
    weakened(Weakness::RelaxedPublication, || {
        a_mint_races_with_a_suspension(Publication::AsWritten, Mint::AsWritten);
    });
}

#[test]
#[should_panic(expected = "outlives")]
fn loom_detects_relaxed_loads_during_a_mint() {
    weakened(Weakness::RelaxedObservation, || {
        a_mint_races_with_a_suspension(Publication::AsWritten, Mint::AsWritten);
    });
}

fn a_check_races_with_a_suspension(publication: Publication) {
    loom::model(move || {
        let view = view(&[], 1);
        let registry = AtomicBool::new(false);
        let checker = {
            let view = Arc::clone(&view);
            thread::spawn(move || {
                let before = view.revision();
                (before, validated(&facts(1, 1), &view, 10))
            })
        };
        suspend(&view, &registry, publication);
        match checker.join().unwrap() {
            (before, Verdict::Valid((), standing)) => {
                assert!(before < R, "saw it and accepted: {before}");
                assert!(standing.revision < R, "saw it and accepted: {standing:?}");
            }
            (_, verdict) => assert!(matches!(verdict, Verdict::Refused(_)), "{verdict:?}"),
        }
    });
}

#[test]
fn a_reader_that_sees_a_revision_refuses_the_tokens_that_it_revoked() {
    a_check_races_with_a_suspension(Publication::AsWritten);
    a_check_races_with_a_suspension(Publication::Delta);
}

#[test]
#[should_panic(expected = "saw it and accepted")]
fn loom_detects_publishing_the_revision_before_the_changes() {
    a_check_races_with_a_suspension(Publication::RevisionFirst);
}

#[test]
#[should_panic(expected = "saw it and accepted")]
fn loom_detects_relaxed_stores_during_a_token_check() {
    weakened(Weakness::RelaxedPublication, || {
        a_check_races_with_a_suspension(Publication::AsWritten);
    });
}

#[test]
#[should_panic(expected = "saw it and accepted")]
fn loom_detects_relaxed_loads_during_a_token_check() {
    weakened(Weakness::RelaxedObservation, || {
        a_check_races_with_a_suspension(Publication::AsWritten);
    });
}

#[test]
fn a_new_tokens_rev_is_never_below_a_watermark_that_the_mint_saw() {
    loom::model(|| {
        let view = view(&[], 1);
        let minter = {
            let view = Arc::clone(&view);
            thread::spawn(move || view.begin())
        };
        view.publish_changes(R, &[watermark(R.0)]);
        view.publish_revision(R);
        let serving = minter.join().unwrap();
        assert_eq!(serving.revision() >= R, serving.view_revision() >= R);
    });
}
