//! Scenarios in which the leader answers requests but makes no progress. Within ten seconds of a
//! suspension, either another leader must enforce it, or all nodes must stop minting.

use std::time::Duration;

use chancery_authority::Command;
use chancery_credential::Subject;

use super::{ENFORCED_WITHIN, EVENTUALLY, command::log, ensure, slow_disks::HUNG_SYNC};
use crate::{
    cluster::{AGENTS, agent_spec},
    service::subject,
    world::{Checked, Script},
};

pub(super) fn a_suspension_succeeds_although_the_leaders_large_packets_are_lost(
    script: &mut Script,
) -> Checked {
    let nodes = script.nodes();
    let leader = script.leader(&nodes, EVENTUALLY)?;
    for follower in script.others(&[leader]) {
        script.network().narrow(leader, follower);
    }
    // The entry of this registration is larger than a packet, and all later entries wait for it.
    let large = Command::RegisterAgents((AGENTS..AGENTS + 40).map(agent_spec).collect());
    let registration = script.spawn(|mut client| async move {
        let proposal = client.proposal(large);
        let asked = client.board.ask(leader, |consensus| async move {
            consensus
                .propose(proposal, Duration::from_millis(100))
                .await
        });
        asked.await
    });
    let lost = script.finish("the registration times out", EVENTUALLY, registration)?;
    ensure(matches!(lost, Some(Err(_))), "the large entry is lost")?;
    let revision = script.suspend(&nodes, Subject::Everything, ENFORCED_WITHIN)?;
    // The former leader may serve nothing until then, because a large request can block the
    // connection on which it asks for read leases.
    for follower in script.others(&[leader]) {
        script.network().widen(leader, follower);
    }
    script.expect_no_mints(revision)?;
    let names_cause = log().contains("check the link's MTU");
    ensure(names_cause, "the leader logs the likely cause")
}

pub(super) fn a_suspension_succeeds_although_the_leaders_disk_hangs(
    script: &mut Script,
) -> Checked {
    let nodes = script.nodes();
    let leader = script.leader(&nodes, EVENTUALLY)?;
    script.slow_disks(&[leader], HUNG_SYNC);
    let revision = script.suspend(&nodes, Subject::Everything, ENFORCED_WITHIN)?;
    script.restore_disks();
    script.expect_no_mints(revision)
}

/// Each sync takes longer than an election may, so there is no leader, or only a slow one.
pub(super) fn minting_stops_within_ten_seconds_of_a_suspension_request_on_very_slow_disks(
    script: &mut Script,
) -> Checked {
    let nodes = script.nodes();
    script.slow_disks(&nodes, Duration::from_secs(6));
    // Send a revocation first, so that the suspension has to wait for that entry's disk sync.
    drop(script.begin_enforcing(&nodes, Command::RevokeTokens(subject(0))));
    script.pass(Duration::from_millis(100));
    let suspension = script.begin_enforcing(&nodes, Command::Suspend(Subject::Everything));
    script.pass(ENFORCED_WITHIN);
    let deadline = script.now();
    script.throughout("no node mints", ENFORCED_WITHIN, |script| {
        !nodes.iter().any(|node| script.has_minted(*node, deadline))
    })?;
    script.restore_disks();
    let revision = script.finish("the suspension is enforced", EVENTUALLY, suspension)??;
    script.expect_no_mints(revision)
}
