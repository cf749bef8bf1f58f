mod stories;
mod verifiers;

use super::{
    super::proofs::{GRAINS, MAX_GROUPS},
    *,
};

pub(super) const W: Duration = Duration::from_millis(2_445);
pub(super) const V: Duration = Duration::from_millis(6_112);
/// As V, for gateways.
pub(super) const G: Duration = Duration::from_millis(3_000);
pub(super) const OUTLIVE: Outlive = Outlive {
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

/// The ledger of a leader that began at `now` among three nodes.
pub(super) fn led_since(now: BootTime) -> ProofLedger {
    let mut ledger = ProofLedger::default();
    begin(&mut ledger, 1, now);
    ledger
}

pub(super) fn begin(ledger: &mut ProofLedger, term: u64, now: BootTime) {
    let outlives = W;
    let beginning = LedgerStart {
        term,
        now,
        outlives,
    };
    ledger.begin(&beginning, (1..=3).map(|number| (node(number), true)));
}

/// A proof that is given at `now` by a leader that has applied `applied`.
pub(super) fn given(applied: Revision, now: BootTime, until: BootTime) -> PendingProof {
    PendingProof {
        applied,
        now,
        until,
        verifiers_outlive: V,
    }
}

pub(super) fn proved(
    ledger: &mut ProofLedger,
    number: u64,
    start: u64,
    now: BootTime,
) -> Result<(), NoProof> {
    let given = given(Revision(0), now, now.plus(W));
    ledger.record(node(number), process(start), &given)
}

/// A ledger whose first rows have expired, and whose three nodes were given proofs at
/// `at(10_000)`.
pub(super) fn settled() -> ProofLedger {
    let mut ledger = led_since(at(0));
    for number in 1..=3 {
        proved(&mut ledger, number, 1, at(10_000)).unwrap();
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
fn a_change_is_in_force_when_every_holder_has_reported_it() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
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
fn a_holder_that_is_silent_is_waited_out_and_a_proof_that_came_later_is_not() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    for number in 1..=2 {
        ledger.record_report(node(number), report(1, 10));
    }
    // What it is given now has a read index of R or later.
    proved(&mut ledger, 3, 1, at(12_000)).unwrap();
    assert_eq!(waiting(&ledger.progress(&change, at(12_444))), [3]);
    let progress = ledger.progress(&change, at(12_445));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![], vec![3])
    );
}

#[test]
fn who_asks_again_does_not_wait_for_a_proof_that_came_after_the_change() {
    let mut ledger = settled();
    for number in 1..=2 {
        ledger.record_report(node(number), report(1, 10));
    }
    // Node 3 is given another proof when R is applied here, and then stays silent.
    let until = at(12_000).plus(W);
    let proof = given(R, at(12_000), until);
    ledger.record(node(3), process(1), &proof).unwrap();
    let again = ledger.outstanding(R, R, at(12_500), OUTLIVE);
    assert!(waiting(&ledger.progress(&again, at(12_500))).is_empty());
    let later = ledger.outstanding(Revision(R.0 + 1), Revision(R.0 + 1), at(12_500), OUTLIVE);
    let progress = ledger.progress(&later, at(12_500));
    assert!(progress.waiting_for.contains(&(node(3), until)));
}

#[test]
fn proofs_that_are_too_many_to_be_told_apart_are_waited_for_as_the_earliest() {
    let mut ledger = settled();
    for applied in 1..=5_000 {
        // Each of a shorter F than the one before.
        let proof = given(Revision(applied), at(10_000), at(60_000 - applied));
        ledger.record(node(3), process(1), &proof).unwrap();
    }
    let newest = ledger.rows[&node(3)].newest.as_ref().unwrap();
    assert_eq!(newest.proofs.len(), MAX_GROUPS);
    let change = ledger.outstanding(Revision(1), Revision(5_000), at(10_100), OUTLIVE);
    let progress = ledger.progress(&change, at(59_998));
    assert_eq!(progress.waiting_for, [(node(3), at(59_999))]);
}

#[test]
fn who_was_dead_for_long_is_not_waited_for() {
    let mut ledger = settled();
    // The last proofs have just expired; later all have for long.
    for now in [at(12_445), at(20_000)] {
        let change = ledger.outstanding(R, R, now, OUTLIVE);
        let progress = ledger.progress(&change, now);
        assert_eq!(
            (waiting(&progress), waited_out(&progress)),
            (vec![], vec![])
        );
    }
    let mut ledger = led_since(at(0));
    let change = ledger.outstanding(R, R, at(2_445), OUTLIVE);
    let progress = ledger.progress(&change, at(2_445));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![], vec![])
    );
}

#[test]
fn a_later_process_says_that_the_one_before_it_is_dead() {
    let mut ledger = settled();
    ledger.record_report(node(3), report(1, 5));
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    ledger.record_report(node(3), report(2, 0));
    assert_eq!(waiting(&ledger.progress(&change, at(10_101))), [1, 2]);
    // A delayed report of the process that has ended changes nothing.
    assert!(!ledger.record_report(node(3), report(1, 10)));
    let refused = proved(&mut ledger, 3, 1, at(10_102));
    assert_eq!(refused, Err(NoProof::Earlier(process(1))));
}

#[test]
fn what_a_later_process_holds_itself_is_waited_for() {
    let mut ledger = settled();
    proved(&mut ledger, 3, 2, at(10_050)).unwrap();
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    ledger.record_report(node(3), report(2, 9));
    assert!(waiting(&ledger.progress(&change, at(10_101))).contains(&3));
}

#[test]
fn a_new_leader_waits_for_every_node_and_any_process_of_it_will_do() {
    let mut ledger = settled();
    begin(&mut ledger, 2, at(10_050));
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    assert_eq!(waiting(&ledger.progress(&change, at(10_100))), [1, 2, 3]);
    ledger.record_report(node(1), report(1, 10));
    // It was started again, and applied it since.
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
fn the_same_term_begins_once() {
    let mut ledger = settled();
    begin(&mut ledger, 1, at(50_000));
    let change = ledger.outstanding(R, R, at(50_000), OUTLIVE);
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
    assert_eq!(refused, Err(NoProof::Copy(copy)));
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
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
fn who_gave_its_proofs_back_is_waited_for_no_more_and_gets_none() {
    let mut ledger = settled();
    let before = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    ledger.end(node(3), report(1, 5), 1, at(10_200));
    let after = ledger.outstanding(R, R, at(10_200), OUTLIVE);
    for change in [&before, &after] {
        let progress = ledger.progress(change, at(10_201));
        assert_eq!(
            (waiting(&progress), waited_out(&progress)),
            (vec![1, 2], vec![])
        );
    }
    // This request was under way.
    let refused = proved(&mut ledger, 3, 1, at(10_202));
    assert_eq!(refused, Err(NoProof::Ended(process(1))));
    proved(&mut ledger, 3, 2, at(10_300)).unwrap();
    let change = ledger.outstanding(R, R, at(10_400), OUTLIVE);
    assert!(waiting(&ledger.progress(&change, at(10_400))).contains(&3));
}

#[test]
fn an_earlier_process_gives_nothing_back_for_a_later_one() {
    let mut ledger = settled();
    proved(&mut ledger, 3, 2, at(10_050)).unwrap();
    ledger.record_report(node(3), report(2, 5));
    ledger.end(node(3), report(1, 5), 1, at(10_060));
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    assert!(waiting(&ledger.progress(&change, at(10_100))).contains(&3));
}

#[test]
fn a_node_with_another_key_begins_anew_whatever_was_said_with_the_former() {
    let mut ledger = settled();
    let key = |byte: u8| KeyThumbprint::of_spki(&[byte]);
    ledger.set_key(node(3), key(1));
    ledger.record_report(node(3), report(u64::MAX / 8, 9));
    ledger.set_key(node(3), key(1));
    assert!(proved(&mut ledger, 3, 2, at(10_100)).is_err());
    ledger.set_key(node(3), key(2));
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    assert!(waiting(&ledger.progress(&change, at(10_100))).contains(&3));
    proved(&mut ledger, 3, 2, at(10_200)).unwrap();
    ledger.record_report(node(3), report(2, 10));
    // Reports with the former key no longer count, and its holder may serve on its proof.
    assert!(waiting(&ledger.progress(&change, at(12_444))).contains(&3));
    assert!(!waiting(&ledger.progress(&change, at(12_445))).contains(&3));
}

#[test]
fn a_proof_that_lasted_longer_is_waited_for_though_a_shorter_one_came_after() {
    let mut ledger = settled();
    let longer = at(10_050).plus(2 * W);
    ledger
        .record(node(3), process(1), &given(Revision(0), at(10_050), longer))
        .unwrap();
    proved(&mut ledger, 3, 1, at(10_060)).unwrap();
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    let until = ledger
        .progress(&change, at(10_100))
        .waiting_for
        .last()
        .copied();
    assert_eq!(until, Some((node(3), longer)));
}

#[test]
fn proofs_of_a_node_that_applies_nothing_do_not_hold_up_who_asks_later() {
    let mut ledger = led_since(at(0));
    // F is long, or the tick short: more proofs within W than are kept apart.
    let lasts = W * 40;
    for ms in 0..100_000 {
        let now = at(10_000 + ms);
        let applied = Revision(100 + ms);
        let proof = given(applied, now, now.plus(lasts));
        ledger.record(node(3), process(1), &proof).unwrap();
    }
    let newest = ledger.rows[&node(3)].newest.as_ref().unwrap();
    assert!(newest.proofs.len() <= MAX_GROUPS);
    let change = ledger.outstanding(Revision(101), Revision(200_000), at(110_000), OUTLIVE);
    // The expiry of the first proof, and of what is grouped with it.
    let until = change.holders.iter().map(|(_, _, until)| *until).max();
    assert!(
        until <= Some(at(10_000).plus(lasts).plus(lasts / GRAINS)),
        "{until:?}"
    );
}

#[test]
fn what_was_in_force_stays_so_whoever_asks_and_whoever_leads() {
    let mut ledger = settled();
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    for number in 1..=3 {
        ledger.record_report(node(number), report(1, 10));
    }
    assert_eq!(
        ledger.progress(&change, at(10_101)),
        EnforcementProgress::default()
    );
    // Another process of node 3 has lost what was not on its disk; and another term begins.
    ledger.record_report(node(3), report(2, 9));
    begin(&mut ledger, 2, at(10_200));
    let again = ledger.outstanding(R, R, at(10_201), OUTLIVE);
    assert_eq!(
        ledger.progress(&again, at(10_201)),
        EnforcementProgress::default()
    );
    let next = Revision(11);
    let next = ledger.outstanding(next, next, at(10_201), OUTLIVE);
    assert_eq!(waiting(&ledger.progress(&next, at(10_201))), [1, 2, 3]);
}

#[test]
fn a_node_with_another_key_is_waited_for_no_longer_than_was_said() {
    let mut ledger = settled();
    let key = |byte: u8| KeyThumbprint::of_spki(&[byte]);
    ledger.set_key(node(3), key(1));
    let first = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    // The holder of the former key may serve on this proof, too, and it includes R.
    let proof = given(R, at(12_000), at(12_000).plus(W));
    ledger.record(node(3), process(1), &proof).unwrap();
    ledger.set_key(node(3), key(2));
    let again = ledger.outstanding(R, R, at(12_100), OUTLIVE);
    let until = |change: &Outstanding| change.holders.iter().map(|(.., until)| *until).max();
    assert_eq!(until(&again), until(&first));
    // Another term begins: no report that comes now is of that process.
    begin(&mut ledger, 2, at(12_200));
    let later = Revision(R.0 + 1);
    let change = ledger.outstanding(later, later, at(12_300), OUTLIVE);
    for number in 1..=3 {
        ledger.record_report(node(number), report(2, later.0));
    }
    let progress = ledger.progress(&change, at(12_301));
    assert_eq!(progress.waiting_for, [(node(3), at(12_000).plus(W))]);
}

#[test]
fn what_a_dead_process_held_is_not_waited_for_when_its_successor_has_the_change() {
    let mut ledger = settled();
    let proof = given(R, at(10_500), at(10_500).plus(W));
    ledger.record(node(3), process(2), &proof).unwrap();
    let change = ledger.outstanding(R, R, at(10_600), OUTLIVE);
    assert_eq!(waiting(&ledger.progress(&change, at(10_600))), [1, 2]);
}

#[test]
fn whoever_gets_no_proof_is_told_which_process_it_is() {
    let refusal = NoProof::Ended(process(3)).to_string();
    assert_eq!(
        refusal,
        "process 3 of data directory generation 1 has released its read leases"
    );
}

#[test]
fn a_report_that_comes_late_takes_nothing_back() {
    let mut ledger = settled();
    assert!(ledger.record_report(node(3), report(1, 9)));
    assert!(ledger.record_report(node(3), report(1, 10)));
    assert!(
        !ledger.record_report(node(3), report(1, 9)),
        "it says nothing new"
    );
    let change = ledger.outstanding(R, R, at(10_100), OUTLIVE);
    assert_eq!(waiting(&ledger.progress(&change, at(10_100))), [1, 2]);
    ledger.end(node(3), report(1, 10), 1, at(10_200));
    ledger.record_report(node(3), report(1, 10));
    let refused = proved(&mut ledger, 3, 1, at(10_201));
    assert_eq!(refused, Err(NoProof::Ended(process(1))));
}

#[test]
fn who_is_still_waited_for_was_not_waited_out() {
    let mut ledger = led_since(at(0));
    proved(&mut ledger, 3, 1, at(2_000)).unwrap();
    let change = ledger.outstanding(R, R, at(2_100), OUTLIVE);
    // The proof that the former leader gave node 3 has expired, and the one of this leader has
    // not.
    let progress = ledger.progress(&change, at(3_000));
    assert_eq!(
        (waiting(&progress), waited_out(&progress)),
        (vec![3], vec![1, 2])
    );
}
