mod scenarios;
mod verifiers;

use super::{
    super::leases::{GRAINS, MAX_GROUPS},
    *,
};

pub(super) const W: Duration = Duration::from_millis(2_445);
pub(super) const V: Duration = Duration::from_millis(6_112);
/// How long a gateway may rely on an answer.
pub(super) const G: Duration = Duration::from_millis(3_000);
pub(super) const VERIFIER_EXPIRY: VerifierExpiry = VerifierExpiry {
    verifiers: V,
    gateways: G,
};
pub(super) const R: Revision = Revision(10);

pub(super) fn at(ms: u64) -> BootTime {
    BootTime(ms * 1_000_000)
}

pub(super) fn node(number: u64) -> NodeNumber {
    NodeNumber(number)
}

/// The `start`th process of any node.
pub(super) fn process(start: u64) -> Process {
    Process {
        incarnation: 1,
        start,
        random: start * 7,
    }
}

pub(super) fn report(start: u64, applied: u64) -> Report {
    Report {
        process: process(start),
        applied: Revision(applied),
        verifiers: Some(Revision(applied)),
        gateways: Some(Revision(applied)),
    }
}

/// The lease ledger of a leader whose term began at `now`, in a cluster of three nodes.
pub(super) fn led_since(now: BootTime) -> LeaseLedger {
    let mut ledger = LeaseLedger::default();
    begin(&mut ledger, 1, now);
    ledger
}

pub(super) fn begin(ledger: &mut LeaseLedger, term: u64, now: BootTime) {
    let outlives = W;
    let beginning = LedgerStart {
        term,
        now,
        outlives,
    };
    ledger.begin(&beginning, (1..=3).map(|number| (node(number), true)));
}

/// A lease that is given at `now` by a leader that has applied `applied`.
pub(super) fn given(applied: Revision, now: BootTime, until: BootTime) -> PendingLease {
    PendingLease {
        applied,
        now,
        until,
        verifiers_outlive: V,
    }
}

pub(super) fn grant_lease(
    ledger: &mut LeaseLedger,
    number: u64,
    start: u64,
    now: BootTime,
) -> Result<(), LeaseDenied> {
    let given = given(Revision(0), now, now.plus(W));
    ledger.record(node(number), process(start), &given)
}

/// A ledger in which the leases of earlier leaders have expired, and all three nodes were granted
/// leases at `at(10_000)`.
pub(super) fn settled() -> LeaseLedger {
    let mut ledger = led_since(at(0));
    for number in 1..=3 {
        grant_lease(&mut ledger, number, 1, at(10_000)).unwrap();
    }
    ledger
}

pub(super) fn waiting(progress: &EnforcementProgress) -> Vec<u64> {
    progress
        .waiting_for
        .iter()
        .map(|(node, _)| node.0)
        .collect()
}

fn waited_out(progress: &EnforcementProgress) -> Vec<u64> {
    progress.waited_out.iter().map(|node| node.0).collect()
}

#[test]
fn a_change_is_enforced_once_every_lease_holder_reports_it() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    for number in 1..=3 {
        assert!(waiting(&ledger.progress(&change, at(10_101))).contains(&number));
        ledger.record_report(node(number), report(1, 9));
        assert!(waiting(&ledger.progress(&change, at(10_101))).contains(&number));
        ledger.record_report(node(number), report(1, 10));
    }
    let progress = ledger.progress(&change, at(10_102));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![], vec![])
    );
}

#[test]
fn a_silent_node_delays_enforcement_only_until_its_older_lease_expires() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    for number in 1..=2 {
        ledger.record_report(node(number), report(1, 10));
    }
    // A lease granted now has a read index of R or later.
    grant_lease(&mut ledger, 3, 1, at(12_000)).unwrap();
    assert_eq!(waiting(&ledger.progress(&change, at(12_444))), [3]);
    let progress = ledger.progress(&change, at(12_445));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![], vec![3])
    );
}

#[test]
fn a_repeated_query_ignores_leases_granted_after_the_change() {
    let mut ledger = settled();
    for number in 1..=2 {
        ledger.record_report(node(number), report(1, 10));
    }
    // Node 3 is given another lease when R is applied here, and then stays silent.
    let until = at(12_000).plus(W);
    let lease = given(R, at(12_000), until);
    ledger.record(node(3), process(1), &lease).unwrap();
    let again = ledger.outstanding(R, R, at(12_500), VERIFIER_EXPIRY);
    assert!(waiting(&ledger.progress(&again, at(12_500))).is_empty());
    let later = ledger.outstanding(
        Revision(R.0 + 1),
        Revision(R.0 + 1),
        at(12_500),
        VERIFIER_EXPIRY,
    );
    let progress = ledger.progress(&later, at(12_500));
    assert!(progress.waiting_for.contains(&(node(3), until)));
}

#[test]
fn leases_beyond_the_group_limit_merge_into_the_earliest_group() {
    let mut ledger = settled();
    for applied in 1..=5_000 {
        // Each lease is shorter than the previous one.
        let lease = given(Revision(applied), at(10_000), at(60_000 - applied));
        ledger.record(node(3), process(1), &lease).unwrap();
    }
    let newest = ledger.rows[&node(3)].newest.as_ref().unwrap();
    assert_eq!(newest.leases.len(), MAX_GROUPS);
    let change = ledger.outstanding(Revision(1), Revision(5_000), at(10_100), VERIFIER_EXPIRY);
    let progress = ledger.progress(&change, at(59_998));
    assert_eq!(progress.waiting_for, [(node(3), at(59_999))]);
}

#[test]
fn nodes_with_expired_leases_do_not_delay_enforcement() {
    let mut ledger = settled();
    // Check just after the last leases have expired, and long after.
    for now in [at(12_445), at(20_000)] {
        let change = ledger.outstanding(R, R, now, VERIFIER_EXPIRY);
        let progress = ledger.progress(&change, now);
        assert_eq!(
            (waiting(&progress), waited_out(&progress)),
            (vec![], vec![])
        );
    }
    let mut ledger = led_since(at(0));
    let change = ledger.outstanding(R, R, at(2_445), VERIFIER_EXPIRY);
    let progress = ledger.progress(&change, at(2_445));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![], vec![])
    );
}

#[test]
fn a_report_from_a_newer_process_ends_the_wait_for_its_predecessor() {
    let mut ledger = settled();
    ledger.record_report(node(3), report(1, 5));
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    ledger.record_report(node(3), report(2, 0));
    assert_eq!(waiting(&ledger.progress(&change, at(10_101))), [1, 2]);
    // A delayed report of the process that has ended changes nothing.
    assert!(!ledger.record_report(node(3), report(1, 10)));
    let refused = grant_lease(&mut ledger, 3, 1, at(10_102));
    assert_eq!(refused, Err(LeaseDenied::Earlier(process(1))));
}

#[test]
fn enforcement_waits_for_a_restarted_nodes_own_lease() {
    let mut ledger = settled();
    grant_lease(&mut ledger, 3, 2, at(10_050)).unwrap();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    ledger.record_report(node(3), report(2, 9));
    assert!(waiting(&ledger.progress(&change, at(10_101))).contains(&3));
}

#[test]
fn a_new_leader_waits_for_a_report_from_any_process_of_each_node() {
    let mut ledger = settled();
    begin(&mut ledger, 2, at(10_050));
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    assert_eq!(waiting(&ledger.progress(&change, at(10_100))), [1, 2, 3]);
    ledger.record_report(node(1), report(1, 10));
    // Node 2 has restarted, and has applied the change since.
    ledger.record_report(node(2), report(5, 10));
    ledger.record_report(node(3), report(5, 9));
    assert_eq!(waiting(&ledger.progress(&change, at(10_101))), [3]);
    let progress = ledger.progress(&change, at(12_495));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![], vec![3])
    );
}

#[test]
fn beginning_the_same_term_again_keeps_the_ledger() {
    let mut ledger = settled();
    begin(&mut ledger, 1, at(50_000));
    let change = ledger.outstanding(R, R, at(50_000), VERIFIER_EXPIRY);
    assert!(waiting(&ledger.progress(&change, at(50_000))).is_empty());
}

#[test]
fn two_processes_on_copies_of_one_directory_do_not_both_serve() {
    let mut ledger = settled();
    let copy = Process {
        random: 99,
        ..process(1)
    };
    let refused = ledger.record(
        node(3),
        copy,
        &given(Revision(0), at(10_100), at(10_100).plus(W)),
    );
    assert_eq!(refused, Err(LeaseDenied::Copy(copy)));
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    let of_copy = Report {
        process: copy,
        ..report(1, 10)
    };
    assert!(
        !ledger.record_report(node(3), of_copy)
            || !waiting(&ledger.progress(&change, at(10_101))).is_empty()
    );
    assert!(waiting(&ledger.progress(&change, at(10_101))).contains(&3));
}

#[test]
fn a_process_that_released_its_leases_is_not_awaited_and_gets_no_new_lease() {
    let mut ledger = settled();
    let before = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    ledger.end(node(3), report(1, 5), 1, at(10_200));
    let after = ledger.outstanding(R, R, at(10_200), VERIFIER_EXPIRY);
    for change in [&before, &after] {
        let progress = ledger.progress(change, at(10_201));
        assert_eq!(
            (waiting(&progress), waited_out(&progress)),
            (vec![1, 2], vec![])
        );
    }
    // A lease request that was still in flight is refused.
    let refused = grant_lease(&mut ledger, 3, 1, at(10_202));
    assert_eq!(refused, Err(LeaseDenied::Ended(process(1))));
    grant_lease(&mut ledger, 3, 2, at(10_300)).unwrap();
    let change = ledger.outstanding(R, R, at(10_400), VERIFIER_EXPIRY);
    assert!(waiting(&ledger.progress(&change, at(10_400))).contains(&3));
}

#[test]
fn an_older_process_cannot_release_the_leases_of_a_newer_one() {
    let mut ledger = settled();
    grant_lease(&mut ledger, 3, 2, at(10_050)).unwrap();
    ledger.record_report(node(3), report(2, 5));
    ledger.end(node(3), report(1, 5), 1, at(10_060));
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    assert!(waiting(&ledger.progress(&change, at(10_100))).contains(&3));
}

#[test]
fn changing_a_nodes_peer_key_discards_its_earlier_reports() {
    let mut ledger = settled();
    let key = |byte: u8| KeyThumbprint::of_spki(&[byte]);
    ledger.set_key(node(3), key(1));
    ledger.record_report(node(3), report(u64::MAX / 8, 9));
    ledger.set_key(node(3), key(1));
    assert!(grant_lease(&mut ledger, 3, 2, at(10_100)).is_err());
    ledger.set_key(node(3), key(2));
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    assert!(waiting(&ledger.progress(&change, at(10_100))).contains(&3));
    grant_lease(&mut ledger, 3, 2, at(10_200)).unwrap();
    ledger.record_report(node(3), report(2, 10));
    // Reports with the previous key no longer count, and its holder may serve on its lease.
    assert!(waiting(&ledger.progress(&change, at(12_444))).contains(&3));
    assert!(!waiting(&ledger.progress(&change, at(12_445))).contains(&3));
}

#[test]
fn a_shorter_new_lease_does_not_shorten_the_wait_for_an_older_one() {
    let mut ledger = settled();
    let longer = at(10_050).plus(2 * W);
    ledger
        .record(node(3), process(1), &given(Revision(0), at(10_050), longer))
        .unwrap();
    grant_lease(&mut ledger, 3, 1, at(10_060)).unwrap();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    let until = ledger
        .progress(&change, at(10_100))
        .waiting_for
        .last()
        .copied();
    assert_eq!(until, Some((node(3), longer)));
}

#[test]
fn lease_renewals_of_a_stuck_node_do_not_extend_the_wait() {
    let mut ledger = led_since(at(0));
    // With a long lease or a short tick, more leases are valid at once than the ledger tracks
    // separately.
    let lasts = W * 40;
    for ms in 0..100_000 {
        let now = at(10_000 + ms);
        let applied = Revision(100 + ms);
        let lease = given(applied, now, now.plus(lasts));
        ledger.record(node(3), process(1), &lease).unwrap();
    }
    let newest = ledger.rows[&node(3)].newest.as_ref().unwrap();
    assert!(newest.leases.len() <= MAX_GROUPS);
    let change = ledger.outstanding(
        Revision(101),
        Revision(200_000),
        at(110_000),
        VERIFIER_EXPIRY,
    );
    // The wait ends at most one grouping interval after the first lease expires.
    let until = change.holders.iter().map(|(_, _, until)| *until).max();
    assert!(
        until <= Some(at(10_000).plus(lasts).plus(lasts / GRAINS)),
        "{until:?}"
    );
}

#[test]
fn an_enforced_change_stays_enforced_across_restarts_and_terms() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    for number in 1..=3 {
        ledger.record_report(node(number), report(1, 10));
    }
    assert_eq!(
        ledger.progress(&change, at(10_101)),
        EnforcementProgress::default()
    );
    // Node 3 restarts and reports an older revision, and then a new term begins.
    ledger.record_report(node(3), report(2, 9));
    begin(&mut ledger, 2, at(10_200));
    let again = ledger.outstanding(R, R, at(10_201), VERIFIER_EXPIRY);
    assert_eq!(
        ledger.progress(&again, at(10_201)),
        EnforcementProgress::default()
    );
    let next = Revision(11);
    let next = ledger.outstanding(next, next, at(10_201), VERIFIER_EXPIRY);
    assert_eq!(waiting(&ledger.progress(&next, at(10_201))), [1, 2, 3]);
}

#[test]
fn changing_a_nodes_peer_key_does_not_extend_the_wait() {
    let mut ledger = settled();
    let key = |byte: u8| KeyThumbprint::of_spki(&[byte]);
    ledger.set_key(node(3), key(1));
    let first = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    // The holder of the previous key may serve on this lease, too, and it includes R.
    let lease = given(R, at(12_000), at(12_000).plus(W));
    ledger.record(node(3), process(1), &lease).unwrap();
    ledger.set_key(node(3), key(2));
    let again = ledger.outstanding(R, R, at(12_100), VERIFIER_EXPIRY);
    let until = |change: &Outstanding| change.holders.iter().map(|(.., until)| *until).max();
    assert_eq!(until(&again), until(&first));
    // A new term begins. No later report comes from the process with the previous key.
    begin(&mut ledger, 2, at(12_200));
    let later = Revision(R.0 + 1);
    let change = ledger.outstanding(later, later, at(12_300), VERIFIER_EXPIRY);
    for number in 1..=3 {
        ledger.record_report(node(number), report(2, later.0));
    }
    let progress = ledger.progress(&change, at(12_301));
    assert_eq!(progress.waiting_for, [(node(3), at(12_000).plus(W))]);
}

#[test]
fn the_lease_of_a_dead_process_is_ignored_once_its_successor_has_the_change() {
    let mut ledger = settled();
    let lease = given(R, at(10_500), at(10_500).plus(W));
    ledger.record(node(3), process(2), &lease).unwrap();
    let change = ledger.outstanding(R, R, at(10_600), VERIFIER_EXPIRY);
    assert_eq!(waiting(&ledger.progress(&change, at(10_600))), [1, 2]);
}

#[test]
fn a_lease_refusal_names_the_process() {
    let refusal = LeaseDenied::Ended(process(3)).to_string();
    assert_eq!(
        refusal,
        "process 3 of data directory generation 1 has released its read leases"
    );
}

#[test]
fn a_delayed_report_does_not_undo_progress() {
    let mut ledger = settled();
    assert!(ledger.record_report(node(3), report(1, 9)));
    assert!(ledger.record_report(node(3), report(1, 10)));
    assert!(
        !ledger.record_report(node(3), report(1, 9)),
        "it says nothing new"
    );
    let change = ledger.outstanding(R, R, at(10_100), VERIFIER_EXPIRY);
    assert_eq!(waiting(&ledger.progress(&change, at(10_100))), [1, 2]);
    ledger.end(node(3), report(1, 10), 1, at(10_200));
    ledger.record_report(node(3), report(1, 10));
    let refused = grant_lease(&mut ledger, 3, 1, at(10_201));
    assert_eq!(refused, Err(LeaseDenied::Ended(process(1))));
}

#[test]
fn a_node_with_one_unexpired_lease_is_not_listed_as_expired() {
    let mut ledger = led_since(at(0));
    grant_lease(&mut ledger, 3, 1, at(2_000)).unwrap();
    let change = ledger.outstanding(R, R, at(2_100), VERIFIER_EXPIRY);
    // The lease that the previous leader gave node 3 has expired, and the one of this leader has
    // not.
    let progress = ledger.progress(&change, at(3_000));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![3], vec![1, 2])
    );
}

#[test]
fn a_lagging_node_gets_no_read_lease_and_does_not_delay_the_enforcement_of_later_changes() {
    let mut ledger = led_since(at(0));
    let ask = |ledger: &mut LeaseLedger, reported, applied, ms| {
        ledger.record_report(node(2), report(1, reported));
        let lease = given(Revision(applied), at(ms), at(ms).plus(W));
        ledger.record(node(2), process(1), &lease)
    };
    // A node that is always one change behind keeps its leases.
    for step in 1..=9 {
        ask(&mut ledger, step - 1, step, step * 1_000).unwrap();
    }
    ask(&mut ledger, 8, 9, 10_499).unwrap();
    // The node stops applying changes, and later resumes without catching up. It gets no lease in
    // either phase.
    for (reported, applied, ms) in [
        (8, 9, 10_500),
        (8, 9, 50_000),
        (9, 10, 55_000),
        (10, 11, 60_000),
    ] {
        let refused = Err(LeaseDenied::Behind);
        assert_eq!(ask(&mut ledger, reported, applied, ms), refused, "{ms}");
    }
    let outstanding = ledger.outstanding(Revision(12), Revision(12), at(60_001), VERIFIER_EXPIRY);
    let progress = ledger.progress(&outstanding, at(60_001));
    assert_eq!(progress, EnforcementProgress::default());
    ask(&mut ledger, 11, 12, 60_002).unwrap();
}
