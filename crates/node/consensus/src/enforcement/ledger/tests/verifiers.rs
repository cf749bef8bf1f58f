//! Tests of how long enforcement waits for verifiers and gateways.

use super::{
    G, R, V, VERIFIER_EXPIRY, W, at, given, grant_lease, led_since, node, process, report, settled,
    waiting,
};
use crate::enforcement::{leases::GRAINS, ledger::*};

#[test]
fn verifiers_are_awaited_after_their_node_releases_its_leases() {
    let mut ledger = settled();
    ledger.end(node(3), report(1, 5), 1, at(10_200));
    let change = ledger.outstanding(R, R, at(11_000), VERIFIER_EXPIRY);
    let progress = ledger.progress(&change, at(11_000));
    assert!(!waiting(&progress).contains(&3));
    let of_it = progress.verifiers.iter().find(|(of, _)| *of == node(3));
    assert_eq!(of_it, Some(&(node(3), at(10_200).plus(V))));
}

#[test]
fn the_wait_for_verifiers_ends_within_their_max_age_of_the_commit() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    for number in 1..=3 {
        let mut told = report(1, 10);
        if number == 2 {
            // This node has just started, so it does not know its verifiers' revision.
            told.verifiers = None;
        }
        ledger.record_report(node(number), told);
    }
    let nodes = |progress: &EnforcementProgress| -> Vec<u64> {
        progress.verifiers.iter().map(|(n, _)| n.0).collect()
    };
    assert_eq!(nodes(&ledger.progress(&change, at(16_211))), [2]);
    assert!(nodes(&ledger.progress(&change, at(16_212))).is_empty());
    ledger.record_report(node(2), report(1, 10));
    assert!(nodes(&ledger.progress(&change, at(10_200))).is_empty());
}

#[test]
fn verifiers_of_a_dead_node_expire_one_max_age_after_its_lease() {
    let mut ledger = settled();
    // Node 3's last lease expired at 12,445 ms.
    let change = ledger.outstanding(R, R, at(15_000), VERIFIER_EXPIRY);
    let until = |number: usize| change.verifiers[number].1;
    assert_eq!(until(2), at(12_445).plus(V));
    let long_dead = ledger.outstanding(R, R, at(12_445).plus(V), VERIFIER_EXPIRY);
    assert!(long_dead.verifiers.is_empty());
}

#[test]
fn a_repeated_query_does_not_extend_the_wait_for_verifiers() {
    let mut ledger = settled();
    let first = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    let until = |change: &Outstanding| change.verifiers[2].1;
    assert_eq!(until(&first), at(10_100).plus(V));
    // Node 3 starts again and again, and cannot tell what its verifiers know.
    for start in 2..6 {
        let now = at(10_100 + start * 1_000);
        grant_lease(&mut ledger, 3, start, now).unwrap();
        let later = Revision(10 + start);
        let again = ledger.outstanding(R, later, now, VERIFIER_EXPIRY);
        assert_eq!(until(&again), at(10_100).plus(V), "start {start}");
        let other = ledger.outstanding(later, later, now, VERIFIER_EXPIRY);
        assert_eq!(until(&other), now.plus(V), "of what was applied now");
    }
}

#[test]
fn the_return_of_a_silent_node_does_not_extend_the_wait_for_verifiers() {
    let mut ledger = settled();
    // The last lease of node 3 expired at 12,445, and the answers to its verifiers V later.
    let until = |change: &Outstanding| {
        let mut verifiers = change.verifiers.iter();
        verifiers.find(|(of, _)| *of == node(3)).map(|of| of.1)
    };
    let first = ledger.outstanding(R, R, at(15_000), VERIFIER_EXPIRY);
    assert_eq!(until(&first), Some(at(12_445).plus(V)));
    // The node gets a lease again, also after a restart: whatever it answers now includes R.
    for (start, now) in [(1, 15_500), (2, 16_000)] {
        let lease = given(R, at(now), at(now).plus(W));
        ledger.record(node(3), process(start), &lease).unwrap();
        let again = ledger.outstanding(R, R, at(now + 100), VERIFIER_EXPIRY);
        assert_eq!(until(&again), Some(at(12_445).plus(V)), "process {start}");
    }
    ledger.end(node(3), report(2, 10), 1, at(17_000));
    let again = ledger.outstanding(R, R, at(17_100), VERIFIER_EXPIRY);
    assert_eq!(until(&again), Some(at(12_445).plus(V)), "it has ended");
    let later = Revision(R.0 + 1);
    let other = ledger.outstanding(later, later, at(17_100), VERIFIER_EXPIRY);
    assert_eq!(until(&other), Some(at(17_000).plus(V)), "of what it lacked");
}

#[test]
fn enforcement_skips_a_removed_node_but_waits_for_its_verifiers() {
    let mut ledger = LeaseLedger::default();
    let beginning = LedgerStart {
        term: 4,
        now: at(1_000),
        outlives: W,
    };
    ledger.begin(&beginning, [(node(9), false)].into_iter());
    let change = ledger.outstanding(R, R, at(1_100), VERIFIER_EXPIRY);
    let progress = ledger.progress(&change, at(1_100));
    assert!(progress.waiting_for.is_empty());
    assert_eq!(progress.verifiers, [(node(9), at(1_000).plus(V))]);
}

#[test]
fn raising_the_verifier_max_age_does_not_delay_earlier_changes() {
    let mut ledger = settled();
    let first = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    // The next revision raises V_max. A node that has not applied R does not know of that.
    let again = ledger.outstanding(
        R,
        Revision(R.0 + 1),
        at(10_200),
        VerifierExpiry {
            verifiers: V * 4,
            ..VERIFIER_EXPIRY
        },
    );
    assert_eq!(first.verifiers, again.verifiers);
}

#[test]
fn reported_verifier_progress_survives_a_node_restart() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    for number in 1..=3 {
        ledger.record_report(node(number), report(1, 10));
    }
    let mut young = report(2, 10);
    young.verifiers = None;
    ledger.record_report(node(3), young);
    assert!(
        ledger
            .present_progress(&change, at(10_200))
            .verifiers
            .is_empty()
    );
}

#[test]
fn many_expired_leases_do_not_delay_a_repeated_query() {
    let verifiers_outlive = Duration::from_secs(1_000);
    let mut ledger = led_since(at(0));
    let prove = |ledger: &mut LeaseLedger, applied: u64, now: u64| {
        let lease = given(Revision(applied), at(now), at(now).plus(W));
        let lease = PendingLease {
            verifiers_outlive,
            ..lease
        };
        ledger.record(node(3), process(1), &lease).unwrap();
    };
    let asks = |ledger: &mut LeaseLedger, applied: u64, now: u64| {
        let change = ledger.outstanding(
            R,
            Revision(applied),
            at(now),
            VerifierExpiry {
                verifiers: verifiers_outlive,
                ..VERIFIER_EXPIRY
            },
        );
        change.verifiers.iter().map(|(_, until)| *until).max()
    };
    prove(&mut ledger, 9, 10_000);
    let first = asks(&mut ledger, 10, 200_000);
    for tick in 0..8_000 {
        prove(&mut ledger, 10 + tick, 200_000 + tick * 50);
    }
    let again = asks(&mut ledger, 8_010, 600_000);
    let grain = (verifiers_outlive + W) / GRAINS;
    assert!(
        again <= first.map(|first| first.plus(grain)),
        "{first:?}, then {again:?}"
    );
}

#[test]
fn gateways_are_awaited_independently_of_other_verifiers() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    let slow_verifiers = Report {
        verifiers: Some(Revision(9)),
        ..report(1, 10)
    };
    let slow_gateways = Report {
        gateways: Some(Revision(9)),
        ..slow_verifiers
    };
    ledger.record_report(node(1), slow_verifiers);
    ledger.record_report(node(2), slow_verifiers);
    ledger.record_report(node(3), slow_gateways);
    let progress = ledger.progress(&change, at(10_200));
    assert_eq!(progress.gateways, [(node(3), at(10_100).plus(G))]);
    assert!(ledger.record_report(node(3), slow_verifiers));
    let progress = ledger.progress(&change, at(10_300));
    assert_eq!((progress.gateways.len(), progress.verifiers.len()), (0, 3));
}

#[test]
fn a_dead_node_delays_gateways_by_their_own_max_age_and_then_no_more() {
    let mut ledger = settled();
    // The last leases expired at 12,445.
    let change = ledger.outstanding(R, R, at(13_000), VERIFIER_EXPIRY);
    assert_eq!(change.gateways[2], (node(3), at(12_445).plus(G)));
    let later = Revision(R.0 + 1);
    let change = ledger.outstanding(later, later, at(12_445).plus(G), VERIFIER_EXPIRY);
    assert_eq!((change.gateways.len(), change.verifiers.len()), (0, 3));
}
