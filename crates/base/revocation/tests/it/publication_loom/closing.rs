//! A refused token stays refused while the view garbage-collects the reason for refusing it.

use std::sync::Arc;

use chancery_credential::{ClusterId, Revision, SigningKeyNumber, Subject, TokenId};
use chancery_revocation::{Change, Facts, Snapshot, Verdict, View};
use loom::thread;

use super::{derived, facts, names, opening, token_id, validated, view, watermark};

/// Checks that a token revoked by `revoked_by` is refused in every interleaving with `meanwhile`.
fn stays_refused(
    facts: Facts<'static>,
    revoked_by: &[Change],
    meanwhile: impl Fn(&View) + Send + Sync + 'static,
) {
    let revoked_by = revoked_by.to_vec();
    loom::model(move || {
        let view = view(&revoked_by, 3);
        let checker = {
            let view = Arc::clone(&view);
            thread::spawn(move || validated(&facts, &view, 10))
        };
        meanwhile(&view);
        let verdict = checker.join().unwrap();
        assert!(matches!(verdict, Verdict::Refused(_)), "{verdict:?}");
    });
}

fn publish(view: &View, changes: &[Change]) {
    view.publish_changes(Revision(4), changes);
    view.publish_revision(Revision(4));
}

#[test]
fn a_token_stays_refused_while_its_watermark_is_garbage_collected() {
    stays_refused(facts(1, 1), &[watermark(2)], |view| {
        publish(view, &[Change::GcHorizon(Revision(2))])
    });
}

#[test]
#[should_panic(expected = "neither refuses it")]
fn loom_detects_reading_the_gc_horizon_before_the_watermarks() {
    loom::model(|| {
        let view = view(&[watermark(2)], 3);
        let checker = {
            let view = Arc::clone(&view);
            thread::spawn(move || {
                let gc_horizon = view.gc_horizon();
                let mark = view.watermark(&Subject::Agent(names().agent.clone()));
                assert!(gc_horizon.max(mark) > Revision(1), "neither refuses it");
            })
        };
        publish(&view, &[Change::GcHorizon(Revision(2))]);
        checker.join().unwrap();
    });
}

#[test]
fn a_revoked_token_stays_refused_while_its_signing_key_is_deactivated() {
    let revoked = [Change::TokenRevoked(token_id(1))];
    let number = SigningKeyNumber(1);
    stays_refused(facts(1, 1), &revoked, move |view| {
        let retired_at = Revision(4);
        publish(view, &[Change::SigningKeyRetired { number, retired_at }]);
    });
    stays_refused(facts(1, 1), &revoked, move |view| {
        publish(view, &[Change::SigningKeyRevoked(number)])
    });
    stays_refused(facts(1, 1), &revoked, move |view| {
        publish(view, &[Change::SigningKeyExpired(number)])
    });
}

/// In a model, a set has a slot for one id at first, so the second makes it grow.
#[test]
fn no_revoked_token_is_missed_while_the_set_of_them_grows() {
    fn id(last: u8) -> TokenId {
        let mut random = [7; 12];
        random[11] = last;
        TokenId::new(SigningKeyNumber(1), random)
    }
    loom::model(|| {
        let view = view(&[Change::TokenRevoked(id(2))], 2);
        let checker = {
            let view = Arc::clone(&view);
            thread::spawn(move || {
                let seen = view.revision();
                (seen, [2, 3].map(|at| view.is_token_revoked(&id(at))))
            })
        };
        view.publish_changes(Revision(3), &[Change::TokenRevoked(id(3))]);
        view.publish_revision(Revision(3));
        let (seen, [second, third]) = checker.join().unwrap();
        assert!(second, "it was revoked before, and is missed");
        assert!(third || seen < Revision(3), "missed as of {seen}");
    });
}

#[test]
fn a_token_stays_refused_while_its_revoked_ancestors_key_is_revoked_or_expires() {
    let revoked = [opening(2, 2), Change::TokenRevoked(token_id(2))];
    let number = SigningKeyNumber(2);
    stays_refused(derived(), &revoked, move |view| {
        publish(view, &[Change::SigningKeyRevoked(number)])
    });
    stays_refused(derived(), &revoked, move |view| {
        publish(view, &[Change::SigningKeyExpired(number)])
    });
}

#[test]
fn a_revoked_token_stays_refused_while_a_snapshot_is_installed() {
    fn snapshot(changes: Vec<Change>) -> Snapshot {
        Snapshot {
            cluster_id: ClusterId::default(),
            revision: Revision(9),
            view_revision: Revision(9),
            changes,
        }
    }
    // The garbage-collection horizon has passed the watermark.
    stays_refused(facts(1, 1), &[watermark(2)], |view| {
        let changes = vec![Change::GcHorizon(Revision(3)), opening(1, 1)];
        view.install(&snapshot(changes)).unwrap();
    });
    // The signing key of the ancestor expired.
    stays_refused(
        derived(),
        &[opening(2, 2), Change::TokenRevoked(token_id(2))],
        |view| {
            let changes = vec![
                opening(1, 1),
                Change::SigningKeyExpired(SigningKeyNumber(2)),
            ];
            view.install(&snapshot(changes)).unwrap();
        },
    );
}

#[test]
fn a_snapshot_taken_while_the_gc_horizon_advances_still_refuses_revoked_tokens() {
    loom::model(|| {
        let view = view(&[watermark(2)], 3);
        let taker = {
            let view = Arc::clone(&view);
            thread::spawn(move || view.snapshot())
        };
        publish(&view, &[Change::GcHorizon(Revision(2))]);
        let copy = View::new(ClusterId::default());
        copy.install(&taker.join().unwrap()).unwrap();
        let verdict = validated(&facts(1, 1), &copy, 10);
        assert!(matches!(verdict, Verdict::Refused(_)), "{verdict:?}");
    });
}

#[test]
fn a_snapshot_taken_during_key_registration_never_marks_the_key_expired() {
    loom::model(|| {
        let view = view(&[], 3);
        let taker = {
            let view = Arc::clone(&view);
            thread::spawn(move || view.snapshot())
        };
        publish(&view, &[opening(2, 4)]);
        let copy = View::new(ClusterId::default());
        copy.install(&taker.join().unwrap()).unwrap();
        let verdict = validated(&facts(2, 4), &copy, 10);
        assert!(
            matches!(verdict, Verdict::Behind(_) | Verdict::Stale),
            "{verdict:?}"
        );
    });
}
