//! Scenarios in which the nodes' wall clocks disagree.

use std::time::Duration;

use chancery_authority::Command;
use chancery_machine::SteadyClock;

use super::{ENFORCED_WITHIN, EVENTUALLY};
use crate::{
    service::subject,
    world::{Checked, Script},
};

/// How far each clock is from the next, in milliseconds: more than the permitted skew.
const APART_MS: i64 = 3_000;

/// Revokes a new token, and suspends `agent`.
fn revoke_and_suspend(script: &mut Script, agent: usize) -> Checked {
    let nodes = script.nodes();
    // Mint at node 2, whose clock is between the other two. The other nodes may be refused read
    // leases because of their clock skew.
    script.mint_at(&[2], EVENTUALLY)?;
    let token = script.newest_token().ok_or("no token was minted")?;
    let revocation = script.begin_enforcing(&nodes, Command::RevokeToken { token, agent: None });
    script.finish("the revocation is enforced", ENFORCED_WITHIN, revocation)??;
    script.suspend(&nodes, subject(agent), ENFORCED_WITHIN)?;
    Ok(())
}

/// Sets the three nodes' wall clocks a few seconds apart. A node ignores such a jump of its clock
/// for a minute, and then accepts the new time. The scenario revokes and suspends both during and
/// after that minute.
pub(super) fn suspensions_and_revocations_succeed_while_all_three_clocks_differ(
    script: &mut Script,
) -> Checked {
    for (node, ahead_ms) in [(1, APART_MS), (2, 0), (3, -APART_MS)] {
        script.set_wall_clock(node, ahead_ms);
    }
    revoke_and_suspend(script, 0)?;
    script.pass(SteadyClock::ACCEPTED_AFTER);
    for agent in 1..=3 {
        revoke_and_suspend(script, agent)?;
        script.pass(Duration::from_secs(1));
    }
    Ok(())
}
