//! Scenarios with voters behind low-bandwidth or high-latency links.

use std::time::Duration;

use chancery_authority::Command;

use super::EVENTUALLY;
use crate::{
    cluster::{AGENTS, agent_spec},
    faults::Fault,
    network::Impairment,
    world::{Checked, Script},
};

/// The bandwidth of the slow link, in kilobits a second.
const KILOBITS: u64 = 256;
/// The voter misses `BATCHES` batches of `BATCH` registrations. Sending them takes about ten
/// seconds at `KILOBITS`.
const BATCHES: usize = 10;
const BATCH: usize = 200;
/// The one-way latency to a distant voter, in microseconds.
const FAR_US: u64 = 400_000;

fn kill_a_follower(script: &mut Script) -> Checked<u64> {
    let leader = script.leader(&script.nodes(), EVENTUALLY)?;
    let follower = script.others(&[leader])[0];
    script.kill(follower);
    Ok(follower)
}

/// Kills a follower, makes it miss many registrations, and slows down its links. Returns its node
/// number.
fn leave_behind(script: &mut Script) -> Checked<u64> {
    let behind = kill_a_follower(script)?;
    let running = script.nodes();
    for first in (AGENTS..).step_by(BATCH).take(BATCHES) {
        let agents = (first..first + BATCH).map(agent_spec).collect();
        script.command(&running, Command::RegisterAgents(agents))?;
    }
    let lasts = EVENTUALLY + Duration::from_secs(1);
    script.inflict(Fault::Bandwidth(behind, KILOBITS, lasts.as_micros() as u64));
    Ok(behind)
}

pub(super) fn a_voter_catches_up_over_a_slow_link(script: &mut Script) -> Checked {
    let behind = leave_behind(script)?;
    script.restart(behind);
    script.mint_at(&[behind], EVENTUALLY)
}

/// One voter lags behind on a slow link, and another follower is killed. The leader therefore
/// cannot commit, and appears stalled, until the lagging voter has caught up. The apparent stall
/// must not prevent that voter from catching up.
pub(super) fn a_voter_that_the_quorum_needs_catches_up_over_a_slow_link(
    script: &mut Script,
) -> Checked {
    let behind = leave_behind(script)?;
    kill_a_follower(script)?;
    script.restart(behind);
    script.mint_at(&[behind], EVENTUALLY)
}

pub(super) fn a_distant_voter_rejoins_after_a_restart(script: &mut Script) -> Checked {
    let far = kill_a_follower(script)?;
    let distance = Impairment {
        latency_us: FAR_US - 1_000..FAR_US,
        lost: 0,
        spares_a_path: false,
    };
    for other in script.nodes() {
        script.network().impair(far, other, distance.clone());
        script.network().impair(other, far, distance.clone());
    }
    script.restart(far);
    script.mint_at(&[far], EVENTUALLY)
}
