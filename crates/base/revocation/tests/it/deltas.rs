//! How deltas and snapshots change a view, and how small it stays.

use crate::cluster::{
    CLUSTER_ID, Case, delta, opening, outcome, retirement, token_id, view, watermark,
};
use chancery_credential::{ClusterId, ConsistencyToken, Revision, SigningKeyNumber, Subject};
use chancery_revocation::{Change, Gap, InstallError, SigningKeyState, Stale, View};

#[test]
fn a_delta_after_a_revision_gap_is_rejected_and_changes_nothing() {
    let view = view();
    let before = view.snapshot();
    let gap = Gap {
        view: Revision(20),
        previous: Revision(21),
    };
    let missed = delta(21, 22, &[watermark("everything", 22)]);
    assert_eq!(view.apply(&missed), Err(gap));
    assert_eq!(view.snapshot(), before);
    assert!(gap.to_string().contains("install a snapshot"));

    view.apply(&delta(20, 21, &[])).unwrap();
    view.apply(&missed).unwrap();
    assert_eq!(view.revision(), Revision(22));
}

#[test]
fn a_delta_that_comes_twice_changes_nothing() {
    let view = view();
    let once = delta(20, 21, &[watermark("owner:alice", 21)]);
    view.apply(&once).unwrap();
    let before = view.snapshot();
    view.apply(&once).unwrap();
    assert_eq!(view.snapshot(), before);
}

#[test]
fn publishing_an_older_revision_does_not_lower_the_views_revision() {
    let view = view();
    view.publish_revision(Revision(7));
    assert_eq!(view.revision(), Revision(20));
}

#[test]
fn the_view_revision_is_the_last_that_changed_the_view() {
    let view = view();
    assert_eq!(view.view_revision(), Revision(20));
    view.apply(&delta(20, 25, &[])).unwrap();
    view.apply(&delta(25, 26, &[Change::Time(2_000_000)]))
        .unwrap();
    assert_eq!(view.revision(), Revision(26));
    assert_eq!(view.view_revision(), Revision(20), "neither is a change");

    for (at, change) in [
        (27, opening(4, 27)),
        (28, retirement(4, 28)),
        (29, Change::SigningKeyRevoked(SigningKeyNumber(4))),
        (30, Change::SigningKeyExpired(SigningKeyNumber(4))),
        (31, watermark("everything", 31)),
        (32, Change::TokenRevoked(token_id(1, 9))),
        (33, Change::GcHorizon(Revision(5))),
    ] {
        view.apply(&delta(at - 1, at, &[change])).unwrap();
        assert_eq!(view.view_revision(), Revision(at));
    }
}

#[test]
fn a_change_raises_the_rev_for_new_tokens_only_after_publish_revision() {
    let view = view();
    view.publish_changes(Revision(23), &[watermark("owner:alice", 23)]);
    assert_eq!(view.begin().view_revision(), Revision(20));
    // Entries that were applied together are published together, but the view revision is still
    // that of the change.
    view.publish_revision(Revision(25));
    let serving = view.begin();
    assert_eq!(serving.revision(), Revision(25));
    assert_eq!(serving.view_revision(), Revision(23));
}

#[test]
fn a_mint_finishes_only_with_a_valid_read_lease() {
    let (view, now) = (view(), Case::valid().now);
    let current = view.begin().finish(&now).unwrap();
    assert_eq!(current.revision, Revision(20));
    assert_eq!(current.age.as_millis(), 500);
    assert_eq!(current.time, now.wall);

    let unproved = View::new(CLUSTER_ID);
    assert_eq!(unproved.begin().finish(&now), Err(Stale));
}

#[test]
fn a_snapshot_with_another_cluster_id_or_an_older_revision_is_rejected() {
    let view = view();
    let before = view.snapshot();
    let mut other = before.clone();
    other.cluster_id = ClusterId {
        generation: 2,
        ..CLUSTER_ID
    };
    let refused = view.install(&other).unwrap_err();
    assert!(matches!(refused, InstallError::OtherClusterId { .. }));

    let mut older = before.clone();
    older.revision = Revision(19);
    let refused = view.install(&older).unwrap_err();
    assert!(matches!(refused, InstallError::Older { .. }));
    assert_eq!(view.snapshot(), before);
}

#[test]
fn installing_a_snapshot_keeps_signing_keys_registered_after_it() {
    let node = view();
    let view = View::new(CLUSTER_ID);
    let taken_before = node.snapshot();
    // A snapshot may hold more than its revision says.
    node.publish_changes(Revision(21), &[opening(4, 21)]);
    view.install(&node.snapshot()).unwrap();
    view.install(&taken_before).unwrap();
    assert!(view.signing_key(SigningKeyNumber(4)).is_some());
}

#[test]
fn garbage_collection_keeps_only_the_highest_expired_key_number() {
    let view = view();
    let changes = [
        watermark("agent:spiffe://example.org/planner", 21),
        watermark("owner:alice", 21),
        watermark("grant-set:readers", 21),
        watermark("everything", 21),
        Change::TokenRevoked(token_id(1, 1)),
        Change::TokenRevoked(token_id(2, 2)),
        Change::SigningKeyExpired(SigningKeyNumber(1)),
        Change::SigningKeyExpired(SigningKeyNumber(2)),
        Change::GcHorizon(Revision(21)),
    ];
    view.apply(&delta(20, 22, &changes)).unwrap();
    let left = [
        Change::SigningKeyExpired(SigningKeyNumber(3)),
        Change::GcHorizon(Revision(21)),
        Change::Time(crate::cluster::WALL - 1),
    ];
    assert_eq!(view.snapshot().changes, left);
    for id in [token_id(1, 1), token_id(1, 9), token_id(3, 1)] {
        assert!(view.is_token_revoked(&id), "its issuer has expired");
    }
    assert!(
        !view.is_token_revoked(&token_id(4, 1)),
        "it has no issuer yet"
    );
}

#[test]
fn the_gc_horizon_drops_only_watermarks_at_or_below_it() {
    let view = view();
    let changes = [watermark("owner:alice", 10), watermark("owner:bob", 11)];
    view.apply(&delta(20, 21, &changes)).unwrap();
    view.apply(&delta(21, 22, &[Change::GcHorizon(Revision(10))]))
        .unwrap();
    let mark = |subject: &str| view.watermark(&subject.parse::<Subject>().unwrap());
    assert_eq!(mark("owner:alice"), Revision(0));
    assert_eq!(mark("owner:bob"), Revision(11));
    view.apply(&delta(22, 23, &[Change::GcHorizon(Revision(9))]))
        .unwrap();
    assert_eq!(view.gc_horizon(), Revision(10), "it never falls");
}

#[test]
fn a_retired_or_expired_signing_key_never_becomes_active_again() {
    let view = View::new(CLUSTER_ID);
    let number = SigningKeyNumber(1);
    let state = |view: &View| {
        view.signing_key(number)
            .map(|signing_key| signing_key.state)
    };
    view.apply(&delta(0, 1, &[opening(1, 1)])).unwrap();
    let signing_key = view.signing_key(number).unwrap();
    assert_eq!(
        view.signing_key_with(&signing_key.keys.ed25519.key_id()),
        Some(signing_key.clone())
    );
    assert_eq!(view.signing_keys(), std::slice::from_ref(&signing_key));

    view.apply(&delta(1, 2, &[retirement(1, 2)])).unwrap();
    assert_eq!(state(&view), Some(SigningKeyState::Retired(Revision(2))));
    view.apply(&delta(2, 3, &[retirement(1, 3)])).unwrap();
    assert_eq!(state(&view), Some(SigningKeyState::Retired(Revision(2))));
    view.apply(&delta(
        3,
        4,
        &[Change::SigningKeyExpired(number), opening(1, 4)],
    ))
    .unwrap();
    assert_eq!(state(&view), None);
    assert_eq!(
        view.signing_key_with(&signing_key.keys.ed25519.key_id()),
        None
    );
}

#[test]
fn revoking_a_signing_key_drops_its_revoked_ids_but_they_stay_invalid() {
    let view = view();
    let changes = [
        Change::TokenRevoked(token_id(2, 2)),
        Change::SigningKeyRevoked(SigningKeyNumber(2)),
        Change::TokenRevoked(token_id(2, 3)),
    ];
    view.apply(&delta(20, 21, &changes)).unwrap();
    let kept = |change: &&Change| matches!(change, Change::TokenRevoked(_));
    assert_eq!(view.snapshot().changes.iter().filter(kept).count(), 0);
    assert_eq!(
        outcome(&Case::valid().validate_on(&view)),
        "ANCESTOR_ISSUER_REVOKED"
    );
    assert!(!view.signing_key(SigningKeyNumber(2)).unwrap().verifies());
}

#[test]
fn an_empty_view_has_no_signing_keys_and_no_read_lease() {
    let view = View::new(CLUSTER_ID);
    assert_eq!(outcome(&Case::valid().validate_on(&view)), "BEHIND");
    assert_eq!(view.freshness(), None);
    let consistency = ConsistencyToken {
        lineage: CLUSTER_ID,
        revision: Revision(0),
    };
    assert_eq!(view.consistency_token(), consistency);
    assert!(view.snapshot().changes.is_empty());
}
