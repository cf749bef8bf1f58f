//! Tests when `Verifier::ended` tells a service to stop the work that a token authorized.

use std::task::Poll;

use chancery_credential::{ClusterId, Revision, SigningKeyNumber};
use chancery_revocation::Change;
use futures::{FutureExt, poll};

use super::*;
use crate::verifier::{
    fixture::{AUDIENCE, BOUND, Fixture, claims, id, opening, token},
    followed::Affected,
    *,
};

impl Fixture {
    pub(in crate::verifier) fn accepted(&self, claims: &Claims) -> Accepted {
        let expected = Expectations::of(AUDIENCE.parse().unwrap());
        let accepted = self
            .verifier
            .verify_now(&token(claims), &expected, &Proof::default());
        accepted.unwrap()
    }

    /// Applies these changes to the view, as if a node had sent them.
    pub(in crate::verifier) fn take(&self, revision: u64, changes: &[Change]) {
        self.publish(revision, changes);
        self.examine(&Affected::by(changes));
    }

    pub(in crate::verifier) fn examine(&self, affected: &Affected) {
        self.verifier
            .0
            .shared
            .followed
            .examine(&self.view, affected);
    }
}

fn watermark(subject: &str, revision: u64) -> Change {
    Change::Watermark {
        subject: subject.parse().unwrap(),
        revision: Revision(revision),
    }
}

/// The claims of a delegated token whose parent token was signed with key 2.
fn delegated() -> Claims {
    Claims {
        client_id: "spiffe://example.org/searcher".parse().unwrap(),
        act: vec!["spiffe://example.org/searcher".parse().unwrap()],
        set: vec!["readers".parse().unwrap()],
        anc: vec![id(2, 9)],
        ..claims()
    }
}

#[tokio::test]
async fn only_revocations_that_cover_a_token_or_its_ancestors_end_its_work() {
    for (change, code) in [
        (
            watermark("agent:spiffe://example.org/planner", 21),
            "AGENT_REVOKED",
        ),
        (
            watermark("agent:spiffe://example.org/searcher", 21),
            "AGENT_REVOKED",
        ),
        (watermark("owner:payments", 21), "OWNER_REVOKED"),
        (watermark("grant-set:readers", 21), "GRANT_SET_REVOKED"),
        (watermark("everything", 21), "EVERYTHING_REVOKED"),
        (Change::TokenRevoked(id(1, 1)), "TOKEN_REVOKED"),
        (Change::TokenRevoked(id(2, 9)), "ANCESTOR_REVOKED"),
        (
            Change::SigningKeyRevoked(SigningKeyNumber(1)),
            "ISSUER_REVOKED",
        ),
        (
            Change::SigningKeyRevoked(SigningKeyNumber(2)),
            "ANCESTOR_ISSUER_REVOKED",
        ),
    ] {
        let fixture = Fixture::strict();
        fixture.take(20, &[opening(2)]);
        let accepted = fixture.accepted(&delegated());
        let mut ended = Box::pin(fixture.verifier.ended(&accepted));
        assert!(poll!(&mut ended).is_pending());
        let others = [
            watermark("agent:spiffe://example.org/other", 21),
            watermark("owner:others", 21),
            Change::TokenRevoked(id(1, 2)),
            opening(3),
            Change::SigningKeyRevoked(SigningKeyNumber(3)),
        ];
        fixture.take(21, &others);
        assert!(poll!(&mut ended).is_pending(), "{change:?}");
        fixture.take(22, std::slice::from_ref(&change));
        let Poll::Ready(ended) = poll!(&mut ended) else {
            panic!("{change:?} ended nothing");
        };
        assert_eq!(ended.code(), code);
        assert!(fixture.verifier.0.shared.followed.is_empty());
    }
}

#[tokio::test]
async fn token_expiry_does_not_end_work_but_a_later_revocation_does() {
    let fixture = Fixture::strict();
    let accepted = fixture.accepted(&claims());
    let mut ended = Box::pin(fixture.verifier.ended(&accepted));
    assert!(poll!(&mut ended).is_pending());
    // The token and its signing key expire, and the garbage-collection horizon rises above both.
    let expired = [
        Change::Time(claims().exp + 60),
        Change::SigningKeyRetired {
            number: SigningKeyNumber(1),
            retired_at: Revision(30),
        },
        Change::SigningKeyExpired(SigningKeyNumber(1)),
    ];
    fixture.take(40, &expired);
    fixture.take(41, &[Change::GcHorizon(Revision(35))]);
    fixture.examine(&Affected::AllUnseen);
    assert!(poll!(&mut ended).is_pending());
    // A caller that starts waiting this late may have missed a revocation.
    let mut late = Box::pin(fixture.verifier.ended(&accepted));
    assert_eq!(poll!(&mut late), Poll::Ready(Ended::Stale));
    fixture.take(42, &[watermark("owner:payments", 42)]);
    assert_eq!(ended.await.code(), "OWNER_REVOKED");
}

#[tokio::test]
async fn ended_returns_immediately_for_an_already_revoked_token() {
    let fixture = Fixture::strict();
    let accepted = fixture.accepted(&claims());
    fixture.take(21, &[Change::TokenRevoked(id(1, 1))]);
    let ended = fixture.verifier.ended(&accepted).now_or_never();
    assert_eq!(ended, Some(Ended::Revoked(crate::Reason::TokenRevoked)));
}

#[tokio::test]
async fn a_revoked_token_does_not_become_valid_when_its_signing_key_expires() {
    let fixture = Fixture::strict();
    let retired = Change::SigningKeyRetired {
        number: SigningKeyNumber(1),
        retired_at: Revision(21),
    };
    fixture.take(21, &[retired]);
    let accepted = fixture.accepted(&claims());
    fixture.take(22, &[Change::TokenRevoked(id(1, 1))]);
    // Dropping the signing key also drops its revoked token IDs.
    fixture.take(23, &[Change::SigningKeyExpired(SigningKeyNumber(1))]);
    let ended = fixture.verifier.ended(&accepted).now_or_never();
    assert_eq!(ended, Some(Ended::Stale));
}

#[tokio::test]
async fn dropping_the_ended_future_unregisters_its_token() {
    let fixture = Fixture::strict();
    let accepted = fixture.accepted(&claims());
    let mut waiting: Vec<_> = (0..100)
        .map(|_| Box::pin(fixture.verifier.ended(&accepted)))
        .collect();
    for ended in &mut waiting {
        assert!(poll!(ended).is_pending());
    }
    waiting.truncate(1);
    fixture.take(21, &[watermark("everything", 21)]);
    assert_eq!(waiting.remove(0).await.code(), "EVERYTHING_REVOKED");
    assert!(fixture.verifier.0.shared.followed.is_empty());
}

#[tokio::test]
async fn a_restore_of_the_cluster_ends_all_work() {
    let mut fixture = Fixture::strict();
    fixture.take(21, &[]);
    let accepted = fixture.accepted(&claims());
    let verifier = fixture.verifier.clone();
    let mut ended = Box::pin(verifier.ended(&accepted));
    assert!(poll!(&mut ended).is_pending());
    let restored = ClusterId {
        generation: 2,
        random: 8,
    };
    fixture.follow(Arc::new(View::new(restored)));
    fixture.examine(&Affected::Causes(Vec::new()));
    assert_eq!(poll!(&mut ended), Poll::Ready(Ended::Restored));
    // Start waiting only now, for a token that was accepted before the restore.
    assert_eq!(verifier.ended(&accepted).now_or_never(), Some(Ended::Stale));
}

/// A snapshot has no revocations from below its garbage-collection horizon.
#[tokio::test]
async fn work_ends_as_stale_when_a_snapshot_may_omit_revocations() {
    let fixture = Fixture::strict();
    fixture.take(21, &[]);
    let accepted = fixture.accepted(&claims());
    let mut ended = Box::pin(fixture.verifier.ended(&accepted));
    assert!(poll!(&mut ended).is_pending());
    fixture.publish(50, &[Change::GcHorizon(Revision(21))]);
    fixture.examine(&Affected::AllUnseen);
    assert!(
        poll!(&mut ended).is_pending(),
        "everything up to the floor was seen"
    );
    fixture.publish(90, &[Change::GcHorizon(Revision(60))]);
    fixture.examine(&Affected::AllUnseen);
    assert_eq!(poll!(&mut ended), Poll::Ready(Ended::Stale));
}

#[tokio::test]
async fn work_ends_when_its_signing_key_expired_during_a_feed_gap() {
    let fixture = Fixture::strict();
    let retired = Change::SigningKeyRetired {
        number: SigningKeyNumber(1),
        retired_at: Revision(21),
    };
    fixture.take(21, &[retired]);
    let accepted = fixture.accepted(&claims());
    let mut ended = Box::pin(fixture.verifier.ended(&accepted));
    assert!(poll!(&mut ended).is_pending());
    let missed = [
        Change::TokenRevoked(id(1, 1)),
        Change::SigningKeyExpired(SigningKeyNumber(1)),
    ];
    fixture.publish(40, &missed);
    fixture.examine(&Affected::AllUnseen);
    assert_eq!(poll!(&mut ended), Poll::Ready(Ended::Stale));
}

#[tokio::test]
async fn work_ends_when_the_view_becomes_stale() {
    for (when_stale, grace) in [
        (WhenStale::Refuse, Duration::ZERO),
        (
            WhenStale::AcceptOutsideThePromise {
                at_most: Duration::from_secs(60),
            },
            Duration::from_secs(60),
        ),
    ] {
        let fixture = Fixture::new(when_stale, Duration::from_secs(60));
        let shared = fixture.verifier.0.shared.clone();
        let clock: SharedClock = Arc::new(fixture.clock.clone());
        let mut watching = Box::pin(end_when_stale(&shared, when_stale, clock));
        let accepted = fixture.accepted(&claims());
        let mut ended = Box::pin(fixture.verifier.ended(&accepted));
        assert!(poll!(&mut ended).is_pending());
        assert!(poll!(&mut watching).is_pending());
        fixture.clock.pass(grace + BOUND - Duration::from_secs(1));
        assert!(poll!(&mut watching).is_pending());
        assert!(
            poll!(&mut ended).is_pending(),
            "the view can be used for half a second more"
        );
        fixture.clock.pass(Duration::from_secs(1));
        tokio::select! {
            ended = &mut ended => assert_eq!(ended, Ended::Stale),
            () = &mut watching => panic!("it watches for ever"),
        }
    }
}
