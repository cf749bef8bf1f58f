//! Checks that a healthy majority of the voters serves requests, and that a quarantined node does
//! not remain its leader.

use super::World;

/// The longest that a healthy majority may take to serve, or to replace a quarantined leader, in
/// microseconds.
const LIMIT_US: u64 = 10_000_000;
/// On slow disks, the time limit grows by the duration of this many disk syncs.
const LIMIT_SYNCS: u64 = 20;

#[derive(Default)]
pub(super) struct Availability {
    /// When a majority of the voters last served at the same time.
    served_us: u64,
    /// The time limit for replacing a quarantined leader counts from this time. It is reset to the
    /// current time while the leader is not quarantined. It is also reset while any voter's clock
    /// is wrong, because that can prevent the replacement.
    led_by_member_us: u64,
}

impl World {
    /// Reports a violation if no majority has served for too long, although a majority has been
    /// running and connected since `healthy_us`.
    pub(super) fn check_majority_serves(&mut self, healthy_us: u64) {
        let voters = 1..=self.plan.voters as u64;
        let available = voters.filter(|node| self.is_available(*node)).count();
        if available * 2 > self.plan.voters {
            self.availability.served_us = self.now_us;
        }
        let since_us = healthy_us.max(self.availability.served_us);
        let waited_us = self.now_us.saturating_sub(since_us);
        {
            let counts = &mut self.oracle.lock().counts;
            counts.unserved_ms = counts.unserved_ms.max(waited_us / 1_000);
        }
        if waited_us > self.availability_limit_us() {
            self.violated(&format!(
                "a healthy majority has not served for {waited_us} us"
            ));
        }
    }

    /// Reports a violation if a quarantined node has remained the leader for too long, although a
    /// majority of healthy, unquarantined voters could replace it.
    pub(super) fn check_quarantined_leader(&mut self) {
        let leader = self.oracle.lock().leader().unwrap_or(0);
        let quarantined = self.board.consensus(leader).map(|consensus| {
            consensus.read_state(|state| {
                let quarantined = state.nodes().filter(|node| node.quarantined);
                Vec::from_iter(quarantined.map(|node| node.number.0))
            })
        });
        let quarantined = quarantined.unwrap_or_default();
        let voters = self.plan.voters as u64;
        // A voter whose clock is wrong cannot take over, so restart the time limit while any clock
        // is wrong.
        let has_wrong_clock = || (1..=voters).any(|node| self.has_wrong_clock(node));
        if !quarantined.contains(&leader) || has_wrong_clock() {
            self.availability.led_by_member_us = self.now_us;
            return;
        }
        let healthy_us = self.health.majority_since(voters, &quarantined);
        let since_us = healthy_us.max(self.availability.led_by_member_us);
        let waited_us = self.now_us.saturating_sub(since_us);
        if waited_us > self.availability_limit_us() {
            self.violated(&format!(
                "node {leader} has led a healthy majority in quarantine for {waited_us} us"
            ));
        }
    }

    fn availability_limit_us(&self) -> u64 {
        LIMIT_US * self.plan.pace + LIMIT_SYNCS * self.plan.slow_sync_us.unwrap_or(0)
    }

    /// Whether `node` has a valid read lease, or is correctly refused one because its clock is
    /// wrong.
    fn is_available(&self, node: u64) -> bool {
        let (consensus, machine) = (self.board.consensus(node), self.machines.get(&node));
        let machine = machine.filter(|machine| !machine.is_stopped(self.now_us));
        let serves = consensus.zip(machine).and_then(|(consensus, machine)| {
            machine.within(|| consensus.view().begin().finish(&*machine.clock).is_ok())
        });
        serves.is_some_and(|serves| serves || self.has_wrong_clock(node))
    }

    fn has_wrong_clock(&self, node: u64) -> bool {
        let (consensus, machine) = (self.board.consensus(node), self.machines.get(&node));
        let refusal = consensus
            .zip(machine)
            .and_then(|(consensus, machine)| machine.within(|| consensus.status())?.unproved);
        refusal.is_some_and(|why| why.contains("differs from the clocks"))
    }
}
