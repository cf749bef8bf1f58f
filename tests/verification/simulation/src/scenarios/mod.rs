//! Scripted scenarios: named tests of elections and read leases in simulated time, so that their
//! deadlines do not depend on the machine's speed. Each scenario lists the mutations (injected
//! bugs) that it must detect.

mod command;
mod leases;
mod operator;
mod reverts;
mod slow_disks;
mod slow_links;
mod stalled_leaders;
mod two_regions;
mod unfit_leaders;
mod wrong_clocks;

use std::time::Duration;

use chancery_mutation::Mutation;

pub use self::command::{Single, Suite};
use crate::world::{Checked, Script};

/// The time limit for a step whose duration Chancery does not guarantee.
const EVENTUALLY: Duration = Duration::from_secs(30);
/// The time limit for enforcing a suspension while a majority of voters runs.
const ENFORCED_WITHIN: Duration = Duration::from_secs(10);
/// A node that loses its quorum stops serving within this time. It is the duration of a read lease,
/// plus a margin for a renewal that is in progress.
const STALE_WITHIN: Duration = Duration::from_millis(2_200);

struct Scenario {
    /// The path of the scenario's function.
    name: &'static str,
    voters: usize,
    /// The scenario's script. It starts when the cluster has been created and every node mints.
    play: fn(&mut Script) -> Checked,
    /// The mutations (injected bugs) that this scenario must detect. Each must fail one of the
    /// checks in `play`. It is not enough that it violates one of the simulator's general
    /// invariants.
    detects: &'static [Mutation],
}

macro_rules! scenarios {
    ($($module:ident::$play:ident, voters: $voters:literal, detects: $($mutation:ident),*;)+) => {
        const SCENARIOS: &[Scenario] = &[$(Scenario {
            name: concat!(stringify!($module), "::", stringify!($play)),
            voters: $voters,
            play: $module::$play,
            detects: &[$(Mutation::$mutation),*],
        },)+];
    };
}

scenarios! {
    wrong_clocks::suspensions_and_revocations_succeed_while_all_three_clocks_differ,
        voters: 3, detects: ClocksMustAgree;
    two_regions::a_partitioned_region_stops_serving_and_the_others_continue,
        voters: 5, detects: NoQuorum;
    slow_disks::a_failed_leader_is_replaced_on_slow_disks,
        voters: 3, detects: VoteTimeout;
    slow_disks::a_transfer_to_a_node_whose_disk_hangs_is_refused,
        voters: 3, detects: TransferUnchecked;
    stalled_leaders::a_suspension_succeeds_although_the_leaders_large_packets_are_lost,
        voters: 3, detects: StallUnseen;
    stalled_leaders::a_suspension_succeeds_although_the_leaders_disk_hangs,
        voters: 3, detects: StallUnseen;
    stalled_leaders::minting_stops_within_ten_seconds_of_a_suspension_request_on_very_slow_disks,
        voters: 3, detects: NoQuorum;
    unfit_leaders::a_majority_serves_whichever_connections_of_the_leader_are_blocked,
        voters: 3, detects: UnfitLeads;
    unfit_leaders::a_majority_serves_although_the_leader_cannot_reach_all_of_it,
        voters: 3, detects: UnfitLeads;
    unfit_leaders::the_leader_stays_if_no_voter_is_reachable,
        voters: 3, detects: SuccessorUnprobed;
    unfit_leaders::the_leader_hands_over_once_to_a_voter_that_reaches_the_learner,
        voters: 3, detects: UnfitLeads;
    unfit_leaders::a_quarantined_leader_hands_over_until_no_other_voter_is_fit,
        voters: 3, detects: UnfitLeads;
    slow_links::a_voter_catches_up_over_a_slow_link,
        voters: 3, detects: BulkTimeout;
    // No planted bug keeps this voter from catching up.
    slow_links::a_voter_that_the_quorum_needs_catches_up_over_a_slow_link,
        voters: 3, detects: ;
    slow_links::a_distant_voter_rejoins_after_a_restart,
        voters: 3, detects: ConnectTimeout;
    reverts::no_node_serves_without_a_suspension_after_a_revert,
        voters: 3, detects: HistoryUnchecked;
    leases::voters_and_learners_obtain_read_leases,
        voters: 1, detects: LearnerRefused;
    leases::a_node_that_is_cut_off_goes_stale_and_is_fresh_again_when_healed,
        voters: 3, detects: ServeStale;
    leases::a_leader_without_a_quorum_gets_no_read_lease,
        voters: 3, detects: NoQuorum;
    leases::a_requested_lease_starts_after_the_request,
        voters: 3, detects: LeaseReused;
    leases::a_node_with_a_new_lease_sees_all_acknowledged_writes,
        voters: 3, detects: NotApplied;
    leases::a_shortened_renewal_interval_takes_effect_immediately,
        voters: 1, detects: TickKept;
}

fn ensure(holds: bool, what: impl std::fmt::Display) -> Checked {
    if holds {
        return Ok(());
    }
    Err(format!("expected: {what}"))
}
