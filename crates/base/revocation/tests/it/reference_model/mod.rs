//! The view agrees with a naive reference model on every log and token, whether it was built from
//! deltas or snapshots.

mod log;
mod naive;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use chancery_credential::{ClusterId, Revision};
use chancery_revocation::{
    BootTime, Change, Delta, Limits, Now, Reason, Verdict, View, validate_facts,
};
use log::{OwnedFacts, logs, statements};
use naive::{ModelVerdict, Naive};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

const WALL: u64 = 1_000_000;
const LIMITS: Limits = Limits {
    leeway: 2,
    ttl_cap: 900,
};
const NOW: Now = Now {
    wall: WALL,
    boot: BootTime(1_000_000_000),
};

fn view_of(deltas: &[Delta]) -> View {
    let view = View::new(ClusterId::default());
    for delta in deltas {
        view.apply(delta).unwrap();
    }
    view
}

fn prove(view: &View) {
    view.prove_fresh(NOW.boot, Duration::from_secs(2));
}

fn validated(stated: &OwnedFacts, view: &View) -> Verdict<()> {
    validate_facts(&stated.facts(), LIMITS, view, &NOW)
}

fn possible<'a>(
    statements: &'a [OwnedFacts],
    twin: &Naive,
) -> impl Iterator<Item = &'a OwnedFacts> {
    (statements.iter()).filter(|stated| twin.could_exist(&stated.facts()))
}

fn opinion(verdict: &Verdict<()>) -> ModelVerdict {
    match verdict {
        Verdict::Valid(..) => ModelVerdict::Valid,
        Verdict::Refused(_) => ModelVerdict::Refused,
        Verdict::Behind(_) => ModelVerdict::Behind,
        _ => ModelVerdict::Stale,
    }
}

#[test]
fn verdicts_match_the_reference_model() {
    let seen = RefCell::new(BTreeMap::new());
    let cases = (logs(), vec(statements(), 30), any::<bool>());
    let agree = |(deltas, statements, fresh): (Vec<Delta>, Vec<OwnedFacts>, bool)| {
        let view = view_of(&deltas);
        let twin = Naive::after(&deltas);
        if fresh {
            prove(&view);
        }
        prop_assert_eq!(view.revision(), twin.revision);
        prop_assert_eq!(view.view_revision(), twin.view_revision);
        for stated in possible(&statements, &twin) {
            let verdict = validated(stated, &view);
            let expected = twin.validate(&stated.facts(), LIMITS, NOW.wall, fresh);
            prop_assert_eq!(opinion(&verdict), expected, "{:?}: {:?}", stated, verdict);
            *seen.borrow_mut().entry(expected).or_insert(0_u32) += 1;
        }
        Ok(())
    };
    // Agreeing only on refusals would prove little, so run until every verdict has occurred often.
    // 1,500 cases are nearly always enough.
    let often = |seen: &RefCell<BTreeMap<ModelVerdict, u32>>| {
        let seen = seen.borrow();
        [
            ModelVerdict::Valid,
            ModelVerdict::Refused,
            ModelVerdict::Behind,
            ModelVerdict::Stale,
        ]
        .iter()
        .all(|opinion| seen.get(opinion).is_some_and(|n| *n > 500))
    };
    for _ in 0..10 {
        TestRunner::new(Config::with_cases(1500))
            .run(&cases, agree)
            .unwrap();
        if often(&seen) {
            return;
        }
    }
    panic!("{:?}", seen.into_inner());
}

proptest! {
    #![proptest_config(Config::with_cases(400))]

    #[test]
    fn deltas_and_snapshots_build_the_same_view(
        deltas in logs(),
        cuts in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
        statements in vec(statements(), 10),
    ) {
        let mut cuts = [cuts.0.index(deltas.len() + 1), cuts.1.index(deltas.len() + 1)];
        cuts.sort_unstable();
        let [early, late] = cuts;
        let from_the_start = view_of(&deltas);
        let (twin, twin_at_snapshot) = (Naive::after(&deltas), Naive::after(&deltas[..late]));
        let snapshot = view_of(&deltas[..late]).snapshot();

        let from_nothing = View::new(ClusterId::default());
        from_nothing.install(&snapshot).unwrap();
        let from_an_older = view_of(&deltas[..early]);
        from_an_older.install(&snapshot).unwrap();
        let in_one_delta = View::new(ClusterId::default());
        in_one_delta.apply(&coalesced(&deltas)).unwrap();
        for view in [&from_nothing, &from_an_older] {
            prop_assert_eq!(
                twin_at_snapshot.essential(view.snapshot()),
                twin_at_snapshot.essential(snapshot.clone())
            );
            // Deltas that overlap the snapshot add nothing new.
            deltas[early..].iter().for_each(|delta| view.apply(delta).unwrap());
        }
        for view in [&from_nothing, &from_an_older, &in_one_delta] {
            prove(view);
            let mut snapshot = view.snapshot();
            if std::ptr::eq(view, &in_one_delta) {
                // A coalesced delta carries only its last revision, so the view revision may
                // differ.
                snapshot.view_revision = from_the_start.view_revision();
            }
            prop_assert_eq!(twin.essential(snapshot), twin.essential(from_the_start.snapshot()));
        }
        prove(&from_the_start);
        for stated in possible(&statements, &twin) {
            let expected = validated(stated, &from_the_start);
            for view in [&from_nothing, &from_an_older] {
                let verdict = validated(stated, view);
                // A view that has dropped a revoked id refuses the token for another reason.
                if stated.facts().revision < twin.gc_horizon {
                    prop_assert_eq!(opinion(&verdict), opinion(&expected));
                } else {
                    prop_assert_eq!(&verdict, &expected);
                }
            }
        }
    }

    #[test]
    fn reapplying_changes_has_no_effect(deltas in logs()) {
        let view = view_of(&deltas);
        let before = view.snapshot();
        for delta in &deltas {
            view.publish_changes(delta.revision, &delta.changes);
            view.publish_revision(delta.revision);
        }
        let twin = Naive::after(&deltas);
        prop_assert_eq!(twin.essential(view.snapshot()), twin.essential(before));
    }

    #[test]
    fn the_order_of_a_snapshots_changes_does_not_matter(deltas in logs(), seed in any::<u64>()) {
        let snapshot = view_of(&deltas).snapshot();
        let mut shuffled = snapshot.clone();
        shuffle(&mut shuffled.changes, seed);
        let view = View::new(ClusterId::default());
        view.install(&shuffled).unwrap();
        let twin = Naive::after(&deltas);
        prop_assert_eq!(twin.essential(view.snapshot()), twin.essential(snapshot));
    }

    #[test]
    fn a_refused_token_is_never_accepted_by_a_later_view(
        deltas in logs(),
        cut in any::<prop::sample::Index>(),
        statements in vec(statements(), 30),
    ) {
        let earlier = view_of(&deltas[..cut.index(deltas.len())]);
        let later = view_of(&deltas);
        prove(&earlier);
        prove(&later);
        for stated in possible(&statements, &Naive::after(&deltas)) {
            let before = validated(stated, &earlier);
            // Only a token that is not yet valid can become valid, as time advances.
            let for_good = matches!(&before, Verdict::Refused(reason)
                if !matches!(reason, Reason::NotYetValid { .. }));
            if for_good {
                let after = validated(stated, &later);
                // The later view may have dropped the reason and answer `Behind`, which also ends
                // in a refusal.
                prop_assert!(!matches!(after, Verdict::Valid(..)), "{:?} then {:?}", before, after);
            }
        }
    }
}

fn coalesced(deltas: &[Delta]) -> Delta {
    Delta {
        previous: Revision(0),
        revision: deltas.last().map_or(Revision(0), |delta| delta.revision),
        changes: deltas
            .iter()
            .flat_map(|delta| delta.changes.clone())
            .collect(),
    }
}

/// Shuffles `changes` deterministically from `seed`, with the Fisher-Yates algorithm.
fn shuffle(changes: &mut [Change], mut seed: u64) {
    for last in (1..changes.len()).rev() {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        changes.swap(last, (seed >> 33) as usize % (last + 1));
    }
}
