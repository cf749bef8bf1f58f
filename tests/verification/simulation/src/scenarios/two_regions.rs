//! Scenarios that test availability, and how long enforcement takes, during network partitions. The
//! cluster has two regions with two voters each, and a third site with one voter.

use std::time::Duration;

use chancery_authority::{Command, Promotion};
use chancery_consensus::MembershipChange;
use chancery_credential::NodeNumber;

use super::{ENFORCED_WITHIN, EVENTUALLY, STALE_WITHIN, ensure};
use crate::{
    network::Impairment,
    service::subject,
    world::{Checked, Script},
};

const WEST: [u64; 2] = [1, 2];
const EAST: [u64; 2] = [3, 4];
const REGIONS: [u64; 4] = [1, 2, 3, 4];
const THIRD: [u64; 1] = [5];
/// The one-way latency between the regions, in microseconds.
const BETWEEN_REGIONS_US: u64 = 35_000;
const TO_THE_THIRD_US: u64 = 15_000;
/// How long a state must last to count as stable; longer than several elections.
const QUIET_PERIOD: Duration = Duration::from_secs(4);

fn separate(script: &Script, some: &[u64], others: &[u64], latency_us: u64) {
    let distance = Impairment {
        latency_us: latency_us..latency_us + 1_000,
        lost: 0,
        spares_a_path: false,
    };
    for one in some {
        for other in others {
            script.network().impair(*one, *other, distance.clone());
            script.network().impair(*other, *one, distance.clone());
        }
    }
}

fn lead_from_the_west(script: &mut Script) -> Checked {
    let (node, promotion) = (NodeNumber(WEST[0]), Promotion::Leader);
    script.command(&WEST, Command::PromoteNode { node, promotion })?;
    let transfer = script.spawn(|mut client| async move {
        client
            .change(MembershipChange::Transfer(Some(node)), 3)
            .await
    });
    script.finish("the transfer ends", EVENTUALLY, transfer)?;
    script.leader(&WEST, EVENTUALLY).map(drop)
}

/// Checks that the western region, which was just cut off, stops minting when its read leases
/// expire.
fn expect_the_west_to_stop(script: &mut Script) -> Checked {
    script.pass(STALE_WITHIN);
    let deadline = script.now();
    script.throughout("the west refuses", STALE_WITHIN, |script| {
        let refuses = |node: &u64| !script.serves(*node) && !script.has_minted(*node, deadline);
        WEST.iter().all(refuses)
    })
}

pub(super) fn a_partitioned_region_stops_serving_and_the_others_continue(
    script: &mut Script,
) -> Checked {
    separate(script, &WEST, &EAST, BETWEEN_REGIONS_US);
    separate(script, &REGIONS, &THIRD, TO_THE_THIRD_US);
    lead_from_the_west(script)?;
    script.suspend(&WEST, subject(0), ENFORCED_WITHIN)?;

    // Partition the leader's region: the other two sites elect a new leader.
    script.cut_off(&WEST);
    let deadline = script.now() + ENFORCED_WITHIN;
    let suspension = script.begin_enforcing(&EAST, Command::Suspend(subject(1)));
    expect_the_west_to_stop(script)?;
    let left = deadline.saturating_sub(script.now());
    script.finish("the east enforces a suspension", left, suspension)??;
    script.suspend(&EAST, subject(2), ENFORCED_WITHIN)?;
    script.mint_at(&EAST, EVENTUALLY)?;
    script.reconnect();
    script.mint_at(&WEST, EVENTUALLY)?;

    // Partition the third site: both regions keep serving.
    script.cut_off(&THIRD);
    script.suspend(&WEST, subject(3), ENFORCED_WITHIN)?;
    script.mint_at(&REGIONS, EVENTUALLY)?;
    // Now every majority has voters in both regions.
    let leader = script.leader(&REGIONS, EVENTUALLY)?;
    let term = |script: &Script| script.status(leader).map(|status| status.term);
    let before = term(script);
    script.pass(QUIET_PERIOD);
    ensure(term(script) == before, "no election while nothing fails")?;

    // Partition the east as well: the two remaining voters have no quorum.
    script.cut_off(&EAST);
    expect_the_west_to_stop(script)?;
    script.reconnect();
    let nodes = script.nodes();
    script.mint_at(&nodes, EVENTUALLY)?;
    script.add_owner(&nodes, "after").map(drop)
}
