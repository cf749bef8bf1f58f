//! A signing key that is new to a view is never taken for an expired one.

use std::sync::Arc;

use chancery_credential::Revision;
use chancery_revocation::{Facts, Verdict};
use loom::thread;

use super::{derived, facts, opening, validated, view};

/// Asserts that a token validated while signing key 2 is being published is `Valid` or `Behind`,
/// and never refused as if the key had expired.
fn is_never_refused(facts: Facts<'static>) {
    loom::model(move || {
        let view = view(&[], 1);
        let checker = {
            let view = Arc::clone(&view);
            thread::spawn(move || validated(&facts, &view, 10))
        };
        view.publish_changes(Revision(3), &[opening(2, 3)]);
        view.publish_revision(Revision(3));
        match checker.join().unwrap() {
            Verdict::Valid((), standing) => assert_eq!(standing.revision, Revision(3)),
            verdict => assert!(matches!(verdict, Verdict::Behind(_)), "{verdict:?}"),
        }
    });
}

#[test]
fn a_token_is_never_refused_while_its_signing_key_is_being_published() {
    is_never_refused(facts(2, 3));
}

#[test]
fn a_token_is_never_refused_while_its_ancestors_signing_key_is_being_published() {
    is_never_refused(derived());
}
