//! What follows from a seed: the size of the cluster, the speed of the network, and how often
//! faults happen.

use std::ops::Range;

use chancery_consensus::{Compaction, Timing};

use crate::{
    faults::FaultRates,
    oracle::{FRESHNESS_MS, V_MS},
    pools::Churn,
};

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// By which factor all durations are longer than the defaults, except those of messages and
    /// disks: F, V, elections, lifetimes, faults, and the pauses of clients.
    pub pace: u64,
    pub voters: usize,
    /// The length of the fault phase, in microseconds of true time.
    pub trial_us: u64,
    /// The length of one simulation step, in microseconds of true time.
    pub step_us: u64,
    pub tick_ms: u64,
    pub latency_us: Range<u64>,
    pub flush_us: Range<u64>,
    /// The longest disk sync in microseconds, in runs whose disks stay slow; otherwise `None`.
    pub slow_sync_us: Option<u64>,
    /// Whether every node is replaced, instead of random changes of the membership.
    pub replaces_all: bool,
    /// How many pool replicas join and leave. `None` if the run has no pool.
    pub churn: Option<Churn>,
    pub compaction: Compaction,
    pub clients: usize,
    /// The max age (V) that each verifier asks for, milliseconds; none: the cluster's default.
    pub verifiers: Vec<Option<u64>>,
    pub has_membership: bool,
    /// Whether an operator quarantines the leader at some moment.
    pub quarantines_leader: bool,
    /// Whether the cluster version is raised at some moment.
    pub is_upgraded: bool,
    /// Whether the cluster version is raised before the faults begin, so that a short run has time
    /// to exhaust a budget.
    pub begins_upgraded: bool,
    pub service_pause_us: u64,
    /// Whether each machine's clock starts at the fastest or the slowest permitted rate.
    pub has_extreme_clocks: bool,
    /// Whether some majority of voters is always spared crashes, pauses, slow disks, and cut or
    /// impaired links among themselves. Clock faults and connection resets can still hit it.
    pub spares_a_majority: bool,
    pub fault_rates: FaultRates,
}

impl Plan {
    pub fn of(seed: u64, trial_s: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let voters = random.choice([1, 2, 3, 3, 3, 3, 4, 5, 5]).unwrap_or(3);
        // With a higher latency, more happens during one round trip.
        let is_far = random.u8(0..3) == 0;
        let slowest = random.u64(if is_far { 20_000..60_000 } else { 600..6_000 });
        // Most clusters use the default durations; the others have longer ones.
        let pace = random.choice([1, 1, 1, 3, 5]).unwrap_or(1);
        let entries = random.choice([16, 40, 100, 100_000]).unwrap_or(100);
        // Derived from the seed's value rather than randomly, so that any five consecutive seeds
        // include one run of each kind.
        let (is_slow, replaces_all) = (seed % 5 == 2, seed % 5 == 3);
        let mut plan = Self {
            seed,
            slow_sync_us: None,
            replaces_all,
            churn: None,
            pace,
            voters,
            trial_us: trial_s * 1_000_000 * pace,
            step_us: random.choice([1_000, 1_000, 2_000]).unwrap_or(1_000) * pace.min(2),
            tick_ms: random.choice([50, 100, 100]).unwrap_or(100) * pace,
            latency_us: 100..slowest,
            flush_us: 100..random.u64(400..6_000),
            compaction: Compaction {
                entries_per_snapshot: entries,
                entries_kept: entries / 4,
                min_entries_purged: 4,
                lag_for_snapshot: entries,
            },
            clients: random.usize(2..=8),
            verifiers: (0..random.usize(0..=3))
                .map(|_| random.bool().then(|| random.u64(1_000..V_MS) * pace))
                .collect(),
            has_membership: random.u8(0..3) == 0 || replaces_all,
            service_pause_us: random.u64(20_000..80_000) * pace,
            has_extreme_clocks: random.bool(),
            spares_a_majority: random.bool(),
            fault_rates: FaultRates::draw(&mut random),
            is_upgraded: random.bool(),
            quarantines_leader: false,
            // Derived from the seed's value rather than randomly, so that any three consecutive
            // seeds include such a run.
            begins_upgraded: seed % 3 == 1,
        };
        plan.quarantines_leader = voters >= 3 && !plan.has_membership && random.bool();
        if is_slow {
            plan.slow_sync_us = random.choice([200_000, 400_000, 700_000, 1_000_000, 1_000_000]);
            // Leaves time for elections between the faults.
            plan.fault_rates.pause_ms *= 3;
        }
        plan
    }

    /// The plan for a scripted scenario: a local cluster with the default timers, and no random
    /// faults.
    pub fn scripted(seed: u64, voters: usize) -> Self {
        Self {
            pace: 1,
            voters,
            step_us: 1_000,
            tick_ms: Timing::default().tick_ms,
            latency_us: 100..1_000,
            flush_us: 100..2_000,
            slow_sync_us: None,
            compaction: Compaction::default(),
            verifiers: Vec::new(),
            has_membership: false,
            service_pause_us: 40_000,
            has_extreme_clocks: false,
            ..Self::of(seed, 0)
        }
    }

    /// The plan of a run with a pool. Its fault phase lasts until all replicas have joined and left.
    pub fn with_pool(seed: u64, churn: Churn) -> Self {
        let mut plan = Self {
            churn: Some(churn),
            trial_us: (60 + churn.joins * 10) * 1_000_000,
            step_us: 2_000,
            compaction: Compaction {
                entries_per_snapshot: 400,
                entries_kept: 100,
                min_entries_purged: 4,
                lag_for_snapshot: 400,
            },
            verifiers: vec![None],
            service_pause_us: 300_000,
            replaces_all: false,
            quarantines_leader: false,
            ..Self::scripted(seed, if seed.is_multiple_of(2) { 5 } else { 3 })
        };
        plan.fault_rates.pause_ms = 1_500;
        plan
    }

    /// The write latency of a node's disk once the cluster exists, unless a fault changes it. In
    /// half of the runs with slow disks, every third disk is fast.
    pub fn flush_us_of(&self, node: u64) -> Range<u64> {
        match self.slow_sync_us {
            // A simulated sync is reported a quarter of the latency after the write.
            Some(us) if self.seed.is_multiple_of(2) || node % 3 != self.seed % 3 => {
                us / 2..us * 4 / 5
            }
            _ => self.flush_us.clone(),
        }
    }

    pub const fn freshness_ms(&self) -> u64 {
        FRESHNESS_MS * self.pace
    }

    /// The timing of the settings, for nodes that do not know the settings yet.
    pub fn timing(&self) -> Timing {
        let default = Timing::default();
        Timing {
            heartbeat_ms: default.heartbeat_ms * self.pace,
            election_min_ms: default.election_min_ms * self.pace,
            election_max_ms: default.election_max_ms * self.pace,
            tick_ms: self.tick_ms,
        }
    }

    pub const fn v_ms(&self) -> u64 {
        V_MS * self.pace
    }
}
