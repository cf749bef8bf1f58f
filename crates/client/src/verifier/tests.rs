//! Tests a verifier's decisions with fresh, lagging and stale views.

use chancery_credential::{Claims, ClusterId, Revision, SigningKeyNumber};
use chancery_revocation::{Change, Reason, View};
use futures::{FutureExt, future::join_all, poll};

use super::{
    fixture::{AUDIENCE, BOUND, Fixture, bound_to, claims, id, opening, token},
    *,
};

fn ledger() -> Expectations {
    Expectations::of(AUDIENCE.parse().unwrap())
}

fn bearer() -> Proof {
    Proof::default()
}

impl Fixture {
    fn now(&self, token: &str) -> Result<Accepted, Rejected> {
        self.verifier.verify_now(token, &ledger(), &bearer())
    }

    /// Verifies a token that must be refused, and returns the reason code.
    fn refused(&self, token: &str) -> &'static str {
        match self.now(token) {
            Err(Rejected::Refused(reason)) => reason.code(),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_valid_token_is_accepted_without_waiting() {
    let fixture = Fixture::strict();
    let token = token(&claims());
    for _ in 0..2 {
        let expected = ledger();
        let proof = bearer();
        let verifying = fixture.verifier.verify(&token, &expected, &proof);
        let accepted = verifying.now_or_never().expect("it waited").unwrap();
        assert_eq!(*accepted, claims());
        assert_eq!(accepted.standing().revision, Revision(20));
        assert_eq!(accepted.standing().age, Duration::from_millis(500));
        assert!(!accepted.is_outside_the_promise());
    }
    assert_eq!(fixture.verifier.0.signatures.len(), 1);
}

#[tokio::test]
async fn a_full_signature_cache_keeps_most_of_the_recently_verified_tokens() {
    let fixture = Fixture::strict();
    let tokens = (0..2_000).map(|number| {
        let scope = format!("ledger:{number}").parse().unwrap();
        token(&Claims { scope, ..claims() })
    });
    let tokens: Vec<_> = tokens.collect();
    assert!(tokens.iter().all(|token| fixture.now(token).is_ok()));
    let cache = &fixture.verifier.0.signatures;
    assert!(cache.len() < tokens.len());
    let recent = tokens.iter().rev().take(100).map(|token| cache.read(token));
    let kept = recent.filter(|it| matches!(it, Ok(chancery_revocation::Presented::Signed(_))));
    // Allow some misses: tokens are spread randomly over shards, which evict independently.
    assert!(kept.count() > 80);
}

/// A checked signature proves nothing else about a token.
#[tokio::test]
async fn a_token_with_a_cached_signature_is_revalidated_on_every_use() {
    type Change = chancery_revocation::Change;
    let refusal_after = |changes: &[Change]| {
        let fixture = Fixture::strict();
        let token = token(&claims());
        fixture.now(&token).unwrap();
        fixture.publish(21, changes);
        fixture.refused(&token)
    };
    let agent = "agent:spiffe://example.org/planner".parse().unwrap();
    let suspended = Change::Watermark {
        subject: agent,
        revision: Revision(21),
    };
    assert_eq!(
        refusal_after(&[Change::TokenRevoked(id(1, 1))]),
        "TOKEN_REVOKED"
    );
    assert_eq!(
        refusal_after(&[Change::SigningKeyRevoked(SigningKeyNumber(1))]),
        "ISSUER_REVOKED"
    );
    assert_eq!(
        refusal_after(&[Change::SigningKeyExpired(SigningKeyNumber(1))]),
        "ISSUER_EXPIRED"
    );
    assert_eq!(refusal_after(&[suspended]), "AGENT_REVOKED");

    let fixture = Fixture::strict();
    let token = token(&claims());
    fixture.now(&token).unwrap();
    let elsewhere = Expectations::of("https://other.example/v1".parse().unwrap());
    let other = fixture.verifier.verify_now(&token, &elsewhere, &bearer());
    assert!(matches!(
        other,
        Err(Rejected::Refused(Reason::WrongAudience { .. }))
    ));
    fixture.clock.pass(Duration::from_secs(290));
    assert_eq!(
        fixture.refused(&token),
        "EXPIRED",
        "however old the view is"
    );
}

#[tokio::test]
async fn a_token_that_differs_by_one_byte_is_not_accepted_from_the_cache() {
    let fixture = Fixture::strict();
    let genuine = token(&claims());
    fixture.now(&genuine).unwrap();
    let (signed, signature) = genuine.rsplit_once('.').unwrap();
    let other = Claims {
        jti: id(1, 2),
        ..claims()
    };
    let other = token(&other);
    let (_, foreign) = other.rsplit_once('.').unwrap();
    assert_ne!(signature, foreign);
    assert_eq!(
        fixture.refused(&format!("{signed}.{foreign}")),
        "BAD_SIGNATURE"
    );
    assert_eq!(fixture.refused(&format!("{genuine}A")), "MALFORMED");
    assert_eq!(
        fixture.verifier.0.signatures.len(),
        1,
        "only what verified is kept"
    );
}

/// The cache is keyed by signature, so a forged token that reuses one finds the genuine entry.
#[tokio::test]
async fn a_signature_that_verified_does_not_vouch_for_other_claims() {
    let fixture = Fixture::strict();
    let genuine = token(&claims());
    fixture.now(&genuine).unwrap();
    let (_, signature) = genuine.rsplit_once('.').unwrap();
    let other = token(&Claims {
        jti: id(1, 2),
        ..claims()
    });
    let (forged, _) = other.rsplit_once('.').unwrap();
    let forged = format!("{forged}.{signature}");
    assert_eq!(forged.len(), genuine.len());
    assert_eq!(fixture.refused(&forged), "BAD_SIGNATURE");
}

#[tokio::test]
async fn a_bound_token_is_accepted_only_with_its_certificate() {
    let fixture = Fixture::strict();
    let token = token(&bound_to(b"mine"));
    let with = |certificate: Option<&[u8]>| {
        let certificate =
            certificate.map(chancery_credential::CertificateThumbprint::of_certificate);
        let proof = Proof { certificate };
        fixture.verifier.verify_now(&token, &ledger(), &proof)
    };
    assert!(with(Some(b"mine")).is_ok());
    assert_eq!(
        with(None).unwrap_err(),
        Rejected::Refused(Reason::ProofMissing)
    );
    let other = with(Some(b"another")).unwrap_err();
    assert_eq!(other, Rejected::Refused(Reason::ProofMismatch));
}

#[tokio::test]
async fn a_token_must_have_all_required_scopes() {
    let fixture = Fixture::strict();
    let token = token(&claims());
    let verified_with = |scopes: &str| {
        let expected = Expectations {
            scopes: scopes.parse().unwrap(),
            ..ledger()
        };
        fixture.verifier.verify_now(&token, &expected, &bearer())
    };
    assert!(verified_with("ledger:read").is_ok());
    let missing = verified_with("ledger:read ledger:write").unwrap_err();
    let write = "ledger:write".parse().unwrap();
    assert_eq!(missing, Rejected::InsufficientScope(write));
}

#[tokio::test]
async fn a_stale_view_accepts_nothing_but_still_refuses_invalid_tokens() {
    let fixture = Fixture::strict();
    let (good, revoked) = (
        token(&claims()),
        Claims {
            jti: id(1, 3),
            ..claims()
        },
    );
    fixture.publish(21, &[Change::TokenRevoked(id(1, 3))]);
    fixture.clock.pass(BOUND - Duration::from_millis(501));
    assert!(fixture.now(&good).is_ok());
    fixture.clock.pass(Duration::from_millis(1));
    assert_eq!(fixture.now(&good).unwrap_err(), Rejected::Stale);
    assert_eq!(fixture.refused(&token(&revoked)), "TOKEN_REVOKED");
    assert_eq!(fixture.verifier.age(), None);
}

#[tokio::test]
async fn acceptance_with_a_stale_view_is_flagged_and_time_limited() {
    let at_most = Duration::from_secs(10);
    let stale = WhenStale::AcceptOutsideThePromise { at_most };
    let fixture = Fixture::new(stale, Duration::ZERO);
    let good = token(&claims());
    fixture.publish(21, &[Change::TokenRevoked(id(1, 3))]);
    assert!(!fixture.now(&good).unwrap().is_outside_the_promise());
    fixture.clock.pass(BOUND);
    let accepted = fixture.now(&good).unwrap();
    assert!(accepted.is_outside_the_promise());
    assert_eq!(accepted.standing().age, BOUND + Duration::from_millis(500));
    let revoked = Claims {
        jti: id(1, 3),
        ..claims()
    };
    assert_eq!(fixture.refused(&token(&revoked)), "TOKEN_REVOKED");
    fixture.clock.pass(at_most - Duration::from_millis(501));
    assert!(fixture.now(&good).is_ok());
    fixture.clock.pass(Duration::from_millis(1));
    assert_eq!(fixture.now(&good).unwrap_err(), Rejected::Stale);
}

#[tokio::test]
async fn a_token_from_before_a_restore_is_rejected_even_if_stale_views_are_allowed() {
    let at_most = Duration::from_secs(1_000);
    let stale = WhenStale::AcceptOutsideThePromise { at_most };
    let mut fixture = Fixture::new(stale, Duration::ZERO);
    let good = token(&claims());
    fixture.now(&good).unwrap();
    // A restored cluster has another cluster ID, so nothing that was known before counts.
    let restored = ClusterId {
        generation: 2,
        random: 9,
    };
    fixture.follow(Arc::new(View::new(restored)));
    assert_eq!(fixture.now(&good).unwrap_err(), Rejected::Unsure);
    fixture.publish(30, &[opening(2)]);
    assert_eq!(
        fixture.refused(&good),
        "ISSUER_EXPIRED",
        "an issuer with a lower number has expired"
    );
}

#[tokio::test]
async fn one_pong_completes_all_verifications_that_wait_for_a_newer_view() {
    let fixture = Fixture::strict();
    let young = Claims {
        rev: Revision(25),
        ..claims()
    };
    let young = token(&young);
    assert_eq!(fixture.now(&young).unwrap_err(), Rejected::Unsure);
    let (expected, proof) = (ledger(), bearer());
    let mut all = Box::pin(join_all(
        (0..100).map(|_| fixture.verifier.verify(&young, &expected, &proof)),
    ));
    assert!(poll!(&mut all).is_pending());
    fixture.publish(25, &[]);
    assert!(poll!(&mut all).is_pending(), "no node has answered");
    fixture.answer();
    for outcome in all.await {
        assert_eq!(outcome.unwrap().standing().revision, Revision(25));
    }
}

/// Another node minted the token, by a revision and with a key that the followed one does not have yet.
#[tokio::test]
async fn a_good_token_is_not_refused_because_the_followed_node_lags() {
    let fixture = Fixture::strict();
    let young = Claims {
        rev: Revision(25),
        jti: id(2, 1),
        ..claims()
    };
    let young = token(&young);
    let (expected, proof) = (ledger(), bearer());
    let mut verifying = Box::pin(fixture.verifier.verify(&young, &expected, &proof));
    assert!(poll!(&mut verifying).is_pending());
    fixture.answer_from_before();
    let early = poll!(&mut verifying);
    assert!(early.is_pending(), "its key is not known yet: {early:?}");
    fixture.publish(24, &[opening(2)]);
    fixture.answer_from_before();
    let early = poll!(&mut verifying);
    assert!(
        early.is_pending(),
        "its revision is not known yet: {early:?}"
    );
    fixture.publish(25, &[]);
    fixture.answer_from_before();
    assert_eq!(verifying.await.unwrap().standing().revision, Revision(25));
}

#[tokio::test]
async fn a_future_revision_is_refused_after_a_pong_and_unsure_without_one() {
    let beyond = Claims {
        rev: Revision(1_000),
        ..claims()
    };
    let beyond = token(&beyond);
    let (expected, proof) = (ledger(), bearer());
    let fixture = Fixture::strict();
    let mut verifying = Box::pin(fixture.verifier.verify(&beyond, &expected, &proof));
    assert!(poll!(&mut verifying).is_pending());
    fixture.answer();
    let refused = verifying.await.unwrap_err();
    let unknown = Reason::RevisionUnknown(Revision(1_000));
    assert_eq!(refused, Rejected::Refused(unknown));

    let impatient = Fixture::new(WhenStale::Refuse, Duration::ZERO);
    let unsure = impatient.verifier.verify(&beyond, &expected, &proof).await;
    assert_eq!(unsure.unwrap_err(), Rejected::Unsure);
}

#[tokio::test]
async fn a_verifier_that_reaches_no_node_reports_why_it_is_not_ready() {
    let fixture = Fixture::strict();
    let not_ready = fixture.verifier.ready(Duration::ZERO).await.unwrap_err();
    assert_eq!(not_ready.last, "no node was asked yet");
    fixture.answer();
    fixture.verifier.ready(Duration::ZERO).await.unwrap();
}
