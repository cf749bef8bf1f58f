use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{RngAlgorithm, TestRng, TestRunner},
};

use super::*;

const DAY_MS: u64 = 86_400_000;

fn ledger(limit: u64) -> BudgetLedger {
    BudgetLedger::new(BudgetPeriod::Day, limit)
}

fn report(slice: u64, sequence: u64, spent: u64, wanted: u64) -> SliceReport {
    SliceReport {
        person: None,
        budget: Revision(1),
        slice,
        sequence,
        spent,
        wanted,
        needed: 0,
        is_new: sequence == 1,
        overdraft: Default::default(),
    }
}

#[test]
fn a_slice_is_capped_at_a_fair_share_unless_a_call_needs_more_that_is_available() {
    let mut ledger = ledger(600);
    let mut size = |sequence, wanted, needed| {
        let report = SliceReport {
            needed,
            ..report(7, sequence, 0, wanted)
        };
        ledger.report(&report, 3, 0);
        ledger.lease(7, 0).size
    };
    assert_eq!(size(1, 1_000, 0), Some(100));
    assert_eq!(size(1, 1_000, 0), Some(100), "a repetition");
    assert_eq!(size(2, 1_000, 0), Some(100), "asking again gets no more");
    assert_eq!(size(3, 1_000, 601), Some(100));
    assert_eq!(size(4, 1_000, 540), Some(550));
    assert_eq!(size(6, 10, 0), Some(10));
    assert_eq!(size(5, 1_000, 0), Some(10), "a late report");
}

#[test]
fn a_slice_without_reports_is_shown_as_spent_and_then_settled() {
    let mut ledger = ledger(100);
    ledger.report(&report(1, 1, 5, 20), 1, 0);
    let shown = |ms| (ledger.usage(ms).spent, ledger.usage(ms).leased);
    assert_eq!([STALE_MS - 1, STALE_MS].map(shown), [(5, 15), (20, 0)]);
    ledger.report(&report(1, 2, 5, 5), 1, KEPT_MS);
    assert_eq!((ledger.settled, ledger.lease(1, KEPT_MS).size), (20, None));
}

#[test]
fn a_new_period_resets_usage_and_is_kept_if_the_clock_steps_back() {
    let mut ledger = ledger(100);
    ledger.report(&report(1, 1, 100, 0), 1, DAY_MS - 1);
    assert_eq!(
        (ledger.usage(DAY_MS).left, ledger.lease(1, DAY_MS).size),
        (100, None)
    );
    ledger.report(&report(2, 1, 30, 0), 1, DAY_MS);
    ledger.report(&report(3, 1, 30, 0), 1, 0);
    assert_eq!(
        (ledger.usage(0).left, ledger.usage(0).resets_ms),
        (40, 2 * DAY_MS)
    );
}

#[test]
fn correcting_a_clock_that_was_far_ahead_resets_the_period_end_and_keeps_charges() {
    let mut ledger = ledger(100);
    ledger.report(&report(1, 1, 10, 30), 1, 30 * DAY_MS);
    ledger.report(&report(1, 2, 10, 30), 1, 0);
    let lease = ledger.lease(1, 0);
    assert_eq!(
        (lease.size, lease.left, lease.resets_ms),
        (None, 70, DAY_MS)
    );
}

#[test]
fn a_ledger_with_too_many_slices_evicts_a_fully_spent_one_first() {
    let mut ledger = ledger(1 << 20);
    for slice in 0..=MAX_SLICES as u64 {
        ledger.report(&report(slice, 1, u64::from(slice == 9), 1), 1, slice);
    }
    assert_eq!((ledger.slices.len(), ledger.settled), (MAX_SLICES, 1));
    assert_eq!(
        [0, 9].map(|it| ledger.lease(it, 1_000).size),
        [Some(1), None]
    );
}

#[test]
fn ledger_amounts_saturate_instead_of_overflowing() {
    let mut ledger = ledger(100);
    for slice in 0..3 {
        ledger.report(&report(slice, 1, u64::MAX, u64::MAX), usize::MAX, 0);
    }
    assert_eq!(ledger.lease(0, 0).unleased, 0);
    ledger.settle_all();
    assert_eq!(ledger.usage(0).spent, u64::MAX);
}

/// A gateway's view of its slice.
#[derive(Clone, Copy, Default)]
struct Holder {
    slice: u64,
    sequence: u64,
    spent: u64,
    size: u64,
    is_confirmed: bool,
}

/// Every report that was ever sent can be applied at any time, any number of times, or never.
#[test]
fn gateways_never_hold_more_than_the_limit_whatever_happens_to_their_reports() {
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let config = ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let steps = vec((0..12_u8, 0..4_usize, 0..400_u64), 0..400);
    let outcome =
        TestRunner::new_with_rng(config, rng).run(&(0..1_000_u64, steps), |(limit, steps)| {
            let mut ledger = ledger(limit);
            let mut holders = [0, 1, 2, 3].map(|slice| Holder {
                slice,
                ..Holder::default()
            });
            let (mut sent, mut abandoned, mut now_ms) = (Vec::new(), 0, 0);
            for (kind, index, number) in steps {
                let holder = &mut holders[index];
                match kind {
                    0..3 => holder.spent = holder.size.min(holder.spent + number),
                    3..8 => {
                        let wanted = holder.spent + number;
                        holder.size = holder.size.min(wanted);
                        holder.sequence += 1;
                        let next = SliceReport {
                            needed: wanted * (number % 2),
                            is_new: !holder.is_confirmed,
                            overdraft: Default::default(),
                            ..report(holder.slice, holder.sequence, holder.spent, wanted)
                        };
                        sent.push(next.clone());
                        if kind > 3 {
                            ledger.report(&next, 2, now_ms);
                        }
                        if let Some(size) =
                            ledger.lease(holder.slice, now_ms).size.filter(|_| kind > 4)
                        {
                            (holder.size, holder.is_confirmed) = (size.max(holder.spent), true);
                        }
                    }
                    8 | 9 if !sent.is_empty() => {
                        ledger.report(&sent[number as usize % sent.len()], 2, now_ms)
                    }
                    10 => now_ms += number * 500,
                    _ => {
                        abandoned += holder.size;
                        *holder = Holder {
                            slice: holder.slice + 4,
                            ..Holder::default()
                        };
                    }
                }
                let held = abandoned + holders.iter().map(|it| it.size).sum::<u64>();
                prop_assert!(held <= limit, "{held} of {limit}: {ledger:?}");
            }
            Ok(())
        });
    outcome.unwrap();
}

#[test]
fn one_slice_at_a_time_has_the_overdraft_until_it_is_drawn_or_lost() {
    use {
        OverdraftClaim::{InUse, None, Wanted},
        OverdraftState::{Available, Granted, Unavailable},
    };
    let claim = |ledger: &mut BudgetLedger, slice, spent, overdraft, now_ms| {
        let sequence = ledger.lease(slice, now_ms).sequence + 1;
        ledger.report(
            &SliceReport {
                overdraft,
                ..report(slice, sequence, spent, spent + 1)
            },
            2,
            now_ms,
        );
        ledger.lease(slice, now_ms).overdraft
    };
    assert_eq!(claim(&mut ledger(100), 1, 0, Wanted, 0), Unavailable);
    let mut ledger = BudgetLedger {
        reservation: ReservationRule::Incremental,
        ..ledger(100)
    };
    for (slice, spent, overdraft, expected) in [
        (1, 0, Wanted, Granted),
        (2, 0, Wanted, Available),
        (1, 0, InUse, Granted),
        (1, 30, None, Available),
        (2, 0, Wanted, Granted),
    ] {
        assert_eq!(claim(&mut ledger, slice, spent, overdraft, 0), expected);
    }
    assert_eq!(claim(&mut ledger.clone(), 2, 60, Wanted, 0), Unavailable);
    assert_eq!(claim(&mut ledger, 1, 30, Wanted, STALE_MS), Unavailable);
    assert_eq!(claim(&mut ledger, 3, 0, Wanted, 86_400_000), Granted);
}
