//! Scenarios with an unfit leader: one that still makes progress but should not lead, for example
//! because it is unreachable or quarantined. It must transfer leadership if a fit voter can win an
//! election, and must otherwise remain the leader.

use std::time::Duration;

use chancery_authority::Command;
use chancery_credential::NodeNumber;

use super::{ENFORCED_WITHIN, EVENTUALLY, STALE_WITHIN, command::log, ensure};
use crate::{
    faults::{Blocked, Fault},
    network::OpenConnections,
    service::subject,
    world::{Checked, Script},
};

/// How long each firewall rule lasts. The rule outlasts the time limit for recovery, so the cluster
/// cannot pass by waiting for the rule to expire.
const RULE_LASTS: Duration = Duration::from_secs(12);
/// How long a leader must keep its term to count as stable. Several leadership transfers would fit
/// into this time.
const QUIET_PERIOD: Duration = Duration::from_secs(20);

/// Call this right after a fault begins. Checks that the nodes in `majority` enforce a suspension
/// and mint tokens within ten seconds.
fn expect_to_serve(script: &mut Script, majority: &[u64]) -> Checked {
    let deadline = script.now() + ENFORCED_WITHIN;
    script.suspend(majority, subject(0), ENFORCED_WITHIN)?;
    // Let the read leases from before the fault expire, so that a mint below proves that the
    // majority has recovered.
    script.pass(STALE_WITHIN);
    script.mint_at(majority, deadline.saturating_sub(script.now()))?;
    script.command(majority, Command::Resume(subject(0)))?;
    Ok(())
}

/// Checks that `leader` keeps its term and serves without a pause, and that its log says why it
/// stays the leader.
fn expect_to_stay(script: &mut Script, leader: u64) -> Checked {
    let term = |script: &Script| script.status(leader).map(|status| status.term);
    let before = term(script);
    script.throughout("the leader stays and serves", QUIET_PERIOD, |script| {
        term(script) == before && script.serves(leader)
    })?;
    ensure(log().contains("stays the leader"), "the leader logs why")
}

pub(super) fn a_majority_serves_whichever_connections_of_the_leader_are_blocked(
    script: &mut Script,
) -> Checked {
    use OpenConnections::{Dropped, Reset, Spared};
    let nodes = script.nodes();
    for blocked in [Blocked::Incoming, Blocked::Outgoing, Blocked::Both] {
        for open in [Spared, Dropped, Reset] {
            let leader = script.leader(&nodes, EVENTUALLY)?;
            let ends = script.now() + RULE_LASTS;
            let lasts_us = RULE_LASTS.as_micros() as u64;
            script.inflict(Fault::Firewall(leader, blocked, open, lasts_us));
            let served = expect_to_serve(script, &script.others(&[leader]));
            // Wait until the firewall rule expires before returning an error. That gives the oracle
            // (the simulator's invariant checker) time to detect and report the outage too.
            script.pass(ends.saturating_sub(script.now()));
            served.map_err(|why| format!("{why} ({blocked:?}, {open:?})"))?;
            script.mint_at(&nodes, EVENTUALLY)?;
        }
    }
    Ok(())
}

/// The leader can connect to only one of the two followers, which is enough for a quorum, and
/// neither follower can connect to the leader. Both followers must still serve.
pub(super) fn a_majority_serves_although_the_leader_cannot_reach_all_of_it(
    script: &mut Script,
) -> Checked {
    let leader = script.leader(&script.nodes(), EVENTUALLY)?;
    let others = script.others(&[leader]);
    for (from, to) in [
        (others[0], leader),
        (others[1], leader),
        (leader, others[1]),
    ] {
        script.network().block(from, to, OpenConnections::Dropped);
    }
    expect_to_serve(script, &others)
}

/// A firewall blocks the followers' outgoing connections, so neither follower could win an
/// election. The leader's own connections still work, so it must remain the leader.
pub(super) fn the_leader_stays_if_no_voter_is_reachable(script: &mut Script) -> Checked {
    let nodes = script.nodes();
    let leader = script.leader(&nodes, EVENTUALLY)?;
    let followers = script.others(&[leader]);
    for follower in &followers {
        let forever_us = EVENTUALLY.as_micros() as u64 * 100;
        let (blocked, open) = (Blocked::Outgoing, OpenConnections::Dropped);
        script.inflict(Fault::Firewall(*follower, blocked, open, forever_us));
    }
    expect_to_stay(script, leader)?;
    // Let the followers connect to each other. One of them must then take over and serve.
    script.network().unblock(followers[0], followers[1]);
    script.network().unblock(followers[1], followers[0]);
    script.mint_at(&followers, ENFORCED_WITHIN)
}

/// Only a learner is cut off from the leader, so no voter has a reason to hold an election. Then the
/// learner dies, which no other leader can help.
pub(super) fn the_leader_hands_over_once_to_a_voter_that_reaches_the_learner(
    script: &mut Script,
) -> Checked {
    let voters = script.nodes();
    let joining = script.spawn(|mut client| async move { client.join(40).await });
    let learner = script.finish("a learner joins", EVENTUALLY, joining)?;
    let learner = learner.ok_or("the learner was refused")?;
    script.mint_at(&[learner], EVENTUALLY)?;
    let first = script.leader(&voters, EVENTUALLY)?;
    script.network().cut(first, learner);
    script.network().cut(learner, first);
    script.pass(STALE_WITHIN);
    script.mint_at(&[learner], QUIET_PERIOD)?;
    let second = script.leader(&voters, EVENTUALLY)?;
    let leads = |script: &Script| {
        let leader = script.status(second).and_then(|status| status.leader);
        leader == Some(NodeNumber(second))
    };
    script.throughout("the new leader stays", QUIET_PERIOD, leads)?;
    script.kill(learner);
    script.throughout("a dead learner moves no leader", QUIET_PERIOD, leads)
}

pub(super) fn a_quarantined_leader_hands_over_until_no_other_voter_is_fit(
    script: &mut Script,
) -> Checked {
    let mut fit = script.nodes();
    loop {
        let leader = script.leader(&fit, ENFORCED_WITHIN)?;
        script.command(&fit, Command::RevokeNode(NodeNumber(leader)))?;
        fit.retain(|node| *node != leader);
        if fit.is_empty() {
            return expect_to_stay(script, leader);
        }
    }
}
