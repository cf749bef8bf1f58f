//! Starts from a valid token, violates each validation rule in turn, and checks the exact verdict.

mod rows;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::{CLUSTER_ID, Case, LIMITS, agent, key, outcome, token_id, watermark};
use chancery_credential::Revision;
use chancery_revocation::{
    Behind, Change, Clock, Facts, Now, Reason, Verdict, View, check, validate_facts,
};
use rows::{Mutation, rows, stall};

fn mutated(mutation: Mutation) -> Case {
    let mut case = Case::valid();
    mutation(&mut case);
    case
}

#[test]
fn violating_each_validation_rule_gives_the_expected_verdict() {
    for (what, expected, mutation) in rows() {
        let verdict = mutated(*mutation).validate();
        assert_eq!(outcome(&verdict), *expected, "{what}: {verdict:?}");
    }
}

#[test]
fn a_refusal_takes_precedence_over_behind_and_stale_verdicts() {
    for (what, expected, mutation) in rows() {
        let mut case = mutated(*mutation);
        stall(&mut case);
        let expected = if *expected == "VALID" {
            "STALE"
        } else {
            expected
        };
        assert_eq!(outcome(&case.validate()), expected, "{what}");
        let never_proved = View::new(CLUSTER_ID);
        never_proved.install(&case.view().snapshot()).unwrap();
        assert_eq!(
            outcome(&case.validate_on(&never_proved)),
            expected,
            "{what}"
        );
    }
    // Combine an unknown signing key, a future `rev`, a stale view and, last, an expired token.
    let mut case = Case::valid();
    case.signed_by = 9;
    case.claims.jti = token_id(9, 1);
    case.claims.rev = Revision(22);
    stall(&mut case);
    assert_eq!(outcome(&case.validate()), "BEHIND");
    case.now.wall = case.claims.exp;
    assert_eq!(outcome(&case.validate()), "EXPIRED");
}

#[test]
fn validating_extracted_claims_gives_the_same_verdict_as_the_token() {
    let by_the_text = [
        "MALFORMED",
        "WRONG_ISSUER",
        "WRONG_AUDIENCE",
        "BAD_SIGNATURE",
        "PROOF_MISSING",
        "PROOF_MISMATCH",
        "KEY_PROOF_MISSING",
        "KEY_PROOF_MISMATCH",
        "FOR_ONE_REQUEST",
        "OTHER_REQUEST",
        "NOT_FOR_ONE_REQUEST",
        "FOR_ONE_USE",
        "OTHER_KIND",
    ];
    for (what, expected, mutation) in rows() {
        if by_the_text.contains(expected) {
            continue;
        }
        let case = mutated(*mutation);
        let facts = Facts::of(key(case.signed_by).public().key_id(), &case.claims);
        let verdict = validate_facts(&facts, case.expected.limits, &case.view(), &case.now);
        assert_eq!(outcome(&verdict), *expected, "{what}");
    }
}

#[test]
fn facts_with_missing_or_oversized_claims_are_refused() {
    let claims = Case::valid().claims;
    let complete = Facts::of(key(1).public().key_id(), &claims);
    let many_ids = [token_id(2, 2); 9];
    let many_agents = [(); 9].map(|()| agent("courier"));
    let cases = [
        Facts {
            owners: &[],
            ..complete
        },
        Facts {
            ancestors: &many_ids,
            ..complete
        },
        Facts {
            actors: &many_agents,
            ..complete
        },
        Facts {
            expires_at: complete.issued_at,
            ..complete
        },
    ];
    let (view, now) = (crate::cluster::view(), Case::valid().now);
    assert_eq!(
        outcome(&validate_facts(&complete, LIMITS, &view, &now)),
        "VALID"
    );
    for facts in cases {
        let verdict = validate_facts(&facts, LIMITS, &view, &now);
        assert_eq!(outcome(&verdict), "MALFORMED", "{facts:?}");
    }
}

#[test]
fn a_third_party_check_needs_no_proof_of_possession() {
    for (what, expected, mutation) in rows() {
        let case = mutated(*mutation);
        let verdict = check(&case.token(), &case.expected, &case.view(), &case.now);
        let is_about_bearer = |part| expected.contains(part);
        let expected = if ["PROOF_", "_REQUEST", "_USE", "_KIND"]
            .into_iter()
            .any(is_about_bearer)
        {
            "VALID"
        } else {
            expected
        };
        assert_eq!(outcome(&verdict), expected, "{what}");
    }
}

#[test]
fn a_valid_verdict_reports_the_views_revision_and_age() {
    let case = Case::valid();
    let Verdict::Valid(claims, standing) = case.validate() else {
        panic!("not in force");
    };
    assert_eq!(claims, case.claims);
    assert_eq!(standing.revision, Revision(21));
    assert_eq!(standing.age, Duration::from_millis(500));
}

#[test]
fn a_behind_verdict_names_the_unknown_revision_or_key_and_maps_to_a_refusal() {
    let mut case = Case::valid();
    case.claims.rev = Revision(22);
    let behind = Behind::Revision(Revision(22));
    assert_eq!(case.validate(), Verdict::Behind(behind));
    assert_eq!(behind.refused().code(), "REVISION_UNKNOWN");

    case.signed_by = 9;
    case.claims.jti = token_id(9, 1);
    let behind = Behind::Issuer(key(9).public().key_id());
    assert_eq!(case.validate(), Verdict::Behind(behind));
    assert_eq!(behind.refused().code(), "ISSUER_UNKNOWN");
}

#[test]
fn the_clock_is_read_once_and_after_everything_else() {
    /// Revokes the token while the clock is read.
    struct Late<'a>(&'a View, Now, Cell<u32>);
    impl Clock for Late<'_> {
        fn now(&self) -> Now {
            self.2.set(self.2.get() + 1);
            let changes = [watermark("everything", 22), Change::GcHorizon(Revision(21))];
            self.0.publish_changes(Revision(22), &changes);
            self.0.publish_revision(Revision(22));
            self.1
        }
    }
    let case = Case::valid();
    let view = case.view();
    let facts = Facts::of(key(1).public().key_id(), &case.claims);
    let clock = Late(&view, case.now, Cell::new(0));
    assert_eq!(
        outcome(&validate_facts(&facts, LIMITS, &view, &clock)),
        "VALID"
    );
    assert_eq!(clock.2.get(), 1);
    assert_eq!(
        outcome(&validate_facts(&facts, LIMITS, &view, &clock)),
        "EVERYTHING_REVOKED"
    );
    assert_eq!(clock.2.get(), 1, "a refusal needs no clock");
}

#[test]
fn every_refusal_reason_has_a_code_and_a_remedy() {
    let mut codes = BTreeSet::new();
    for (_, expected, mutation) in rows() {
        if let Verdict::Refused(reason) = mutated(*mutation).validate() {
            assert_eq!(reason.code(), *expected);
            codes.insert(reason.code());
            let text = reason.to_string();
            assert!(
                [
                    "mint", "discard", "repeat", "revoke", "send", "call", "clock"
                ]
                .iter()
                .any(|word| text.contains(word)),
                "{text}"
            );
        }
    }
    let snake = |code: &&str| {
        code.bytes()
            .all(|byte| byte.is_ascii_uppercase() || byte == b'_')
    };
    assert!(codes.iter().all(snake));
    // Every reason except `IssuerUnknown` and `RevisionUnknown`, which occur only after waiting for
    // a new read lease.
    assert_eq!(codes.len(), 31, "{codes:?}");
    assert_eq!(
        Reason::TokenRevoked.to_string(),
        "this token was revoked: mint a new one"
    );
}
