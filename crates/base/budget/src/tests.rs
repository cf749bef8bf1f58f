use super::*;

const HOUR: u64 = 3_600;

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn lease(size: u64, unleased: u64, left: u64) -> SliceLease {
    SliceLease {
        size: Some(size),
        sequence: 0,
        unleased,
        left,
        resets_ms: HOUR * 1_000,
        resets_in: at(HOUR).try_into().ok(),
        overdraft: None,
    }
}

/// Responds to the latest report.
fn answer(account: &mut LocalBudget, lease: SliceLease) {
    let sequence = account.slice.sequence;
    account.leased(&SliceLease { sequence, ..lease });
}

/// An account that was granted `size` of `limit` at time 0.
fn holding(size: u64, limit: u64) -> LocalBudget {
    let mut account = LocalBudget::default();
    assert_eq!(account.reserve(1, at(0)).unwrap_err(), Shortage::Slice);
    account.start_waiting(1);
    let report = account.report(7, 42, at(0));
    assert!(report.is_new && report.needed == 1 && report.wanted < 10);
    answer(&mut account, lease(size, limit - size, limit));
    account.stop_waiting(1);
    account
}

/// Makes calls until one is refused, and returns how many succeeded.
fn drain(account: &mut LocalBudget, now: Duration) -> u64 {
    let mut calls = 0;
    while let Ok(reservation) = account.reserve(1, now) {
        account.settle(reservation, 1);
        calls += 1;
    }
    calls
}

#[test]
fn only_the_granted_slice_is_spent_and_it_grows_with_use() {
    let mut account = holding(9, 1_000);
    assert_eq!(drain(&mut account, at(1)), 9);
    assert_eq!(account.urgency(at(1)), Some(Urgency::Due));
    let report = account.report(7, 43, at(1));
    assert_eq!((report.slice, report.sequence, report.spent), (42, 2, 9));
    assert!(!report.is_new && report.wanted > 100);
    assert_eq!(drain(&mut account, at(1)), 0);
}

#[test]
fn a_returned_amount_is_not_spent_even_if_the_response_is_lost() {
    let mut account = holding(9, 1_000);
    let urgencies = [1, 2, 15].map(|it| account.urgency(at(it)));
    assert_eq!(
        urgencies,
        [None, Some(Urgency::Optional), Some(Urgency::Due)]
    );
    assert_eq!(account.report(7, 0, at(60)).wanted, 0);
    assert_eq!(drain(&mut account, at(60)), 0);
}

#[test]
fn a_response_with_an_old_sequence_number_is_ignored_and_the_report_is_due_again() {
    let mut account = holding(9, 1_000);
    account.report(7, 0, at(60));
    account.leased(&SliceLease {
        sequence: 1,
        ..lease(9, 991, 1_000)
    });
    assert_eq!(account.urgency(at(60)), Some(Urgency::Due));
    assert_eq!(drain(&mut account, at(60)), 0);
}

#[test]
fn an_idle_slice_of_a_nearly_exhausted_budget_is_returned_within_seconds() {
    let mut account = holding(9, 10);
    assert_eq!(account.urgency(at(2)), Some(Urgency::Due));
    assert_eq!(account.report(7, 0, at(2)).wanted, 0);
    answer(&mut account, lease(0, 10, 10));
    assert_eq!(account.urgency(at(30)), None);
}

#[test]
fn a_slice_expires_at_the_end_of_the_budget_period() {
    let mut account = holding(9, 1_000);
    let late = account.reserve(5, at(HOUR - 1)).unwrap();
    assert_eq!(drain(&mut account, at(HOUR)), 0);
    account.settle(late, 5);
    let report = account.report(7, 43, at(HOUR));
    assert_eq!((report.slice, report.spent, report.is_new), (43, 0, true));
}

#[test]
fn nothing_is_spent_from_a_slice_that_the_cluster_no_longer_recognizes() {
    let mut account = holding(9, 1_000);
    account.report(7, 0, at(1));
    answer(
        &mut account,
        SliceLease {
            size: None,
            ..lease(0, 0, 0)
        },
    );
    assert_eq!(drain(&mut account, at(1)), 0);
}

#[test]
fn an_amount_granted_during_a_recall_is_returned_unspent() {
    let mut account = holding(9, 1_000);
    account.report(7, 0, at(1));
    account.recall();
    answer(&mut account, lease(9, 991, 1_000));
    assert_eq!(drain(&mut account, at(1)), 0);
    assert_eq!(account.report(7, 0, at(2)).wanted, 0);
    answer(&mut account, lease(0, 3, 3));
    account.start_waiting(1);
    assert_eq!(account.report(7, 0, at(3)).needed, 1);
    answer(&mut account, lease(2, 1, 3));
    assert_eq!(drain(&mut account, at(3)), 2);
}

#[test]
fn an_overshoot_is_reported_and_exhausts_the_budget_until_it_is_raised() {
    let mut account = holding(100, 150);
    let reservation = account.reserve(100, at(1)).unwrap();
    assert_eq!(account.reserve(1, at(1)).unwrap_err(), Shortage::Slice);
    account.settle(reservation, 170);
    let exhausted = Shortage::Exhausted {
        left: 0,
        resets_ms: HOUR * 1_000,
        resets_in: at(HOUR - 2),
    };
    assert_eq!(account.reserve(1, at(2)).unwrap_err(), exhausted);
    assert_eq!(account.report(7, 0, at(2)).spent, 170);
    account.raise(100);
    assert_eq!(account.reserve(1, at(2)).unwrap_err(), Shortage::Slice);
}

#[test]
fn a_slice_that_is_too_small_for_the_waiting_call_is_returned() {
    let mut account = holding(2_500, 2_500);
    account.start_waiting(4_000);
    assert_eq!(account.report(7, 0, at(1)).wanted, 0);
}

#[test]
fn a_refusal_is_reported_until_the_cluster_answers_and_then_rarely() {
    let mut account = holding(9, 100);
    assert!(account.reserve(150, at(1)).is_err());
    for _ in 0..2 {
        assert_eq!(account.urgency(at(1)), Some(Urgency::Due));
        let report = account.report(7, 42, at(1));
        assert_eq!((report.wanted, report.needed), (9, 159));
    }
    answer(&mut account, lease(9, 91, 100));
    assert!(account.reserve(150, at(2)).is_err());
    assert_eq!(account.refusal_to_report(at(2)), None);
    assert_eq!(account.refusal_to_report(at(16)), Some(150));
}

#[test]
fn a_slice_of_money_keeps_only_a_small_share_spare() {
    let mut account = holding(9, 3_200);
    account.set_limit(3_200);
    for (amount, spare) in [(50, 100), (300, 300), (3_000, 400)] {
        assert!(account.reserve(amount, at(1)).is_err());
        assert_eq!(account.report(7, 0, at(1)).wanted, spare);
    }
}

#[test]
fn a_stream_grows_before_a_new_call_and_pays_the_rest_in_the_next_period() {
    let mut account = holding(10, 1_000);
    let mut stream = account.reserve(4, at(1)).unwrap();
    assert!(!account.resize(&mut stream, 11, at(1)));
    account.start_waiting_to_grow(7);
    assert_eq!(account.reserve(1, at(1)).unwrap_err(), Shortage::Slice);
    account.stop_waiting_to_grow(7);
    assert!(account.resize(&mut stream, 10, at(1)));
    assert!(
        account.resize(&mut stream, 10, at(HOUR)) && !account.resize(&mut stream, 11, at(HOUR))
    );
    account.settle(stream, 13);
    assert_eq!(account.report(7, 0, at(HOUR)).spent, 3);
}

#[test]
fn each_grant_of_the_overdraft_admits_one_call() {
    let mut account = holding(9, 100);
    assert!(matches!(
        account.reserve_or_overdraw(101, at(1)),
        Err(Shortage::Exhausted { .. })
    ));
    account.raise(0);
    assert_eq!(
        account.reserve_or_overdraw(101, at(1)).unwrap_err(),
        Shortage::Overdraft
    );
    account.start_waiting_to_overdraw();
    assert_eq!(
        account.report(7, 0, at(1)).overdraft(),
        OverdraftClaim::Wanted
    );
    let granted = SliceLease {
        overdraft: Some(OverdraftState::Granted.into()),
        ..lease(9, 91, 100)
    };
    answer(&mut account, granted);
    let call = account.reserve_or_overdraw(101, at(1)).unwrap();
    assert_eq!(
        account.report(7, 0, at(2)).overdraft(),
        OverdraftClaim::InUse
    );
    account.settle(call, 5);
    answer(&mut account, granted);
    assert_eq!(
        account.reserve_or_overdraw(101, at(2)).unwrap_err(),
        Shortage::Overdraft
    );
    account.stop_waiting_to_overdraw();
    assert_eq!(account.urgency(at(2)), Some(Urgency::Due));
    assert_eq!(account.report(7, 0, at(3)).overdraft, None);
}
