//! Checks the loom tests' guarantees with real threads and tables, to show that the real tables
//! provide the ordering that the model assumes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::cluster::{BOUND, CLUSTER_ID, Case, LIMITS, PROVED, key, opening, outcome, watermark};
use chancery_credential::Revision;
use chancery_revocation::{Change, Facts, Verdict, View, validate_facts};

const ROUNDS: u64 = 20_000;

fn facts_at(case: &Case, revision: Revision) -> Facts<'_> {
    Facts {
        revision,
        ancestors: &[],
        ..Facts::of(key(1).public().key_id(), &case.claims)
    }
}

/// Every round revokes the agent's tokens. A validation or a mint meanwhile sees the round before
/// or the round after, never parts of both.
#[test]
fn concurrent_readers_see_each_revocation_atomically() {
    let case = Case::valid();
    let view = View::new(CLUSTER_ID);
    view.publish_changes(Revision(1), &[opening(1, 1)]);
    view.publish_revision(Revision(1));
    view.prove_fresh(PROVED, BOUND);
    // Another consumer of the log: the last revision that revoked the agent's tokens.
    let registry = AtomicU64::new(1);
    let is_done = AtomicBool::new(false);

    let validate = || {
        while !is_done.load(Ordering::Relaxed) {
            let rev = view.begin().view_revision();
            match validate_facts(&facts_at(&case, rev), LIMITS, &view, &case.now) {
                Verdict::Valid((), standing) => assert_eq!(standing.revision, rev),
                verdict => assert_eq!(outcome(&verdict), "AGENT_REVOKED"),
            }
        }
    };
    let mint = || {
        while !is_done.load(Ordering::Relaxed) {
            let serving = view.begin();
            let revoked_at = Revision(registry.load(Ordering::Acquire));
            assert!(
                revoked_at >= serving.view_revision(),
                "a mint missed a change"
            );
        }
    };
    thread::scope(|scope| {
        scope.spawn(validate);
        scope.spawn(mint);
        for at in 2..ROUNDS {
            let change = watermark("agent:spiffe://example.org/planner", at);
            view.publish_changes(Revision(at), &[change]);
            registry.store(at, Ordering::Release);
            view.publish_revision(Revision(at));
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

/// Every round raises a watermark, then advances the garbage-collection horizon past it. Older
/// tokens must be refused throughout.
#[test]
fn revoked_tokens_stay_refused_during_concurrent_garbage_collection() {
    let case = Case::valid();
    let view = View::new(CLUSTER_ID);
    let mark = |at: u64| watermark("agent:spiffe://example.org/planner", at);
    view.publish_changes(Revision(2), &[opening(1, 1), mark(2)]);
    view.publish_revision(Revision(2));
    view.prove_fresh(PROVED, BOUND);
    let revoked_rev = AtomicU64::new(1);
    let is_done = AtomicBool::new(false);

    let validate = || {
        while !is_done.load(Ordering::Relaxed) {
            let rev = Revision(revoked_rev.load(Ordering::Acquire));
            let verdict = validate_facts(&facts_at(&case, rev), LIMITS, &view, &case.now);
            assert!(matches!(verdict, Verdict::Refused(_)), "{rev}: {verdict:?}");
        }
    };
    thread::scope(|scope| {
        scope.spawn(validate);
        scope.spawn(validate);
        for at in (3..ROUNDS).step_by(2) {
            view.publish_changes(Revision(at), &[mark(at)]);
            view.publish_revision(Revision(at));
            revoked_rev.store(at - 1, Ordering::Release);
            view.publish_changes(Revision(at + 1), &[Change::GcHorizon(Revision(at))]);
            view.publish_revision(Revision(at + 1));
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!(
        view.begin().finish(&case.now).unwrap().age,
        Duration::from_millis(500)
    );
}
