//! The faults, chosen at random from the seed.

use chancery_storage::simulated::{Crash, Moment};

use crate::{
    machine::Stopped,
    network::{Impairment, OpenConnections},
};

/// A fault to inject. In most variants, the first number is the affected node and the last is the
/// duration in microseconds.
#[derive(Clone, Debug)]
#[allow(dead_code, reason = "some of it is only shown")]
pub enum Fault {
    /// A process ends, or a machine loses power. It starts again later.
    Crash(u64, Crash, u64),
    /// A process ends, and after its restart all links to its node are slow.
    RestartWithSlowLinks(u64, u64, Impairment),
    /// A machine loses power the next time that this event occurs on its disk.
    CrashAtDiskEvent(u64, Moment, u64),
    /// All machines crash at the same time.
    Blackout(Crash, u64),
    /// A process drains, ends and starts again.
    Drain(u64, u64),
    /// A process or a machine is stopped, while its boot clock continues.
    Stop(u64, Stopped, u64),
    /// The leader is paused at a moment when its log has entries that are not committed yet.
    StopWhileReplicating(Stopped, u64),
    /// A node is cut off from all others.
    Isolate(u64, u64),
    /// `(from, to, duration)`: one direction of one link is cut.
    CutOneWay(u64, u64, u64),
    /// The nodes are cut into two halves, which both reach one more node.
    Bridge(Vec<u64>, u64, Vec<u64>, u64),
    /// The nodes are cut into two halves.
    Split(Vec<u64>, Vec<u64>, u64),
    /// One direction of a link is slow or loses segments.
    Impair(u64, u64, Impairment, u64),
    /// All connections between two nodes are closed.
    Reset(u64, u64),
    /// `(node, latency, duration)`, both in microseconds: the node's disk syncs are slow.
    SlowDisk(u64, u64, u64),
    /// `(node, rate)`: the node's boot clock runs at this rate from now on; 1,000,000 is exact.
    Rate(u64, u64),
    /// `(node, offset in milliseconds, duration)`: the node's wall clock is wrong.
    Wall(u64, i64, u64),
    /// Several wall clocks are wrong by the same time. The duration does not depend on the plan's
    /// pace, since the time after which the product trusts a clock does not either.
    Step(Vec<u64>, i64, u64),
    /// Large packets from a node to some others are lost, and later data on the same connections
    /// does not arrive.
    Narrow(u64, Vec<u64>, u64),
    /// `(node, direction, effect on open connections, duration)`: a firewall drops new connections
    /// between the node and the other nodes.
    Firewall(u64, Blocked, OpenConnections, u64),
    /// `(node, kilobits a second, duration)`: the links to and from the node are slow.
    Bandwidth(u64, u64, u64),
}

/// Which of a node's connections a firewall drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocked {
    Incoming,
    Outgoing,
    Both,
}

/// The speeds at which a simulated clock may run, in parts per million of true time: ±10%.
pub const RATES: std::ops::RangeInclusive<u64> = 900_000..=1_100_000;

const HOUR_MS: i64 = 3_600_000;

/// The relative weight of each kind of fault in a run, and the average time between faults.
#[derive(Clone, Copy, Debug)]
pub struct FaultRates {
    pub crashes: u32,
    pub pauses: u32,
    pub cuts: u32,
    pub slowness: u32,
    pub clocks: u32,
    /// The average time between two faults, milliseconds.
    pub pause_ms: u64,
}

impl FaultRates {
    pub fn draw(random: &mut fastrand::Rng) -> Self {
        let mut share = || random.u32(0..5);
        let (crashes, pauses, cuts, slowness, clocks) =
            (share(), share(), share(), share(), share());
        Self {
            crashes: crashes + 1,
            pauses,
            cuts: cuts + 1,
            slowness,
            clocks,
            pause_ms: random.u64(150..2_500),
        }
    }
}

impl Fault {
    /// Chooses a fault of the nodes. The leader is hit more often than others.
    pub fn draw(
        random: &mut fastrand::Rng,
        fault_rates: &FaultRates,
        nodes: &[u64],
        leader: Option<u64>,
    ) -> Option<Self> {
        let leader = leader.filter(|leader| nodes.contains(leader) && random.u8(0..5) < 2);
        let one = leader.or_else(|| random.choice(nodes).copied())?;
        let FaultRates {
            crashes,
            pauses,
            cuts,
            slowness,
            clocks,
            ..
        } = *fault_rates;
        let mut left = random.u32(0..crashes + pauses + cuts + slowness + clocks);
        for (share, draw) in [
            (crashes, Self::crash as Draw),
            (pauses, Self::pause),
            (cuts, Self::cut),
            (slowness, Self::slow),
            (clocks, Self::clock),
        ] {
            if left < share {
                return Some(draw(random, one, nodes));
            }
            left -= share;
        }
        None
    }

    /// Chooses a fault of a verifier, which has no disk.
    pub fn draw_of_verifier(
        random: &mut fastrand::Rng,
        verifier: u64,
        nodes: &[u64],
    ) -> Option<Self> {
        let node = random.choice(nodes).copied()?;
        let span = random.u64(100_000..6_000_000);
        let (from, to) = if random.bool() {
            (verifier, node)
        } else {
            (node, verifier)
        };
        Some(match random.u8(0..10) {
            0 => Self::Crash(verifier, Crash::Process, span),
            1 => Self::Stop(verifier, stopped(random), span),
            2 => Self::Isolate(verifier, span),
            3 => Self::CutOneWay(from, to, span),
            4 => Self::Impair(from, to, impairment(random, 400_000), span),
            5 => Self::Reset(verifier, node),
            // Isolate the verifier for about as long as it may rely on its last answer.
            6 | 7 => Self::Isolate(verifier, random.u64(2_000_000..4_500_000)),
            _ => Self::clock(random, verifier, nodes),
        })
    }

    fn crash(random: &mut fastrand::Rng, one: u64, _: &[u64]) -> Self {
        let how = if random.bool() {
            Crash::Process
        } else {
            Crash::Power
        };
        let away = random.u64(1_000..4_000_000);
        match random.u8(0..12) {
            0 => Self::Blackout(how, away),
            1 | 2 => Self::Drain(one, away),
            3..6 => {
                let moments = [Moment::Vote, Moment::Vote, Moment::Purge, Moment::Install];
                let moment = random.choice(moments).unwrap_or(Moment::Vote);
                Self::CrashAtDiskEvent(one, moment, away)
            }
            6..9 => {
                let latest_us = if random.bool() { 5_000 } else { 220_000 };
                Self::RestartWithSlowLinks(one, away, impairment(random, latest_us))
            }
            _ => Self::Crash(one, how, away),
        }
    }

    fn pause(random: &mut fastrand::Rng, one: u64, _: &[u64]) -> Self {
        match random.bool() {
            // Pause the leader long enough for an election, but not so long that its connections
            // close.
            true => Self::StopWhileReplicating(stopped(random), random.u64(700_000..2_800_000)),
            false => Self::Stop(one, stopped(random), random.u64(100_000..6_000_000)),
        }
    }

    fn cut(random: &mut fastrand::Rng, one: u64, nodes: &[u64]) -> Self {
        let span = random.u64(100_000..6_000_000);
        let other = random.choice(nodes).copied().unwrap_or(one);
        match random.u8(0..7) {
            5 | 6 => Self::firewall(random, one),
            0 | 1 => Self::Isolate(one, span),
            2 => Self::CutOneWay(one, other, span),
            3 => {
                let others: Vec<u64> = nodes.iter().copied().filter(|node| *node != one).collect();
                let (mut half, mut rest) = halves(random, &others);
                if half.len() > rest.len() {
                    std::mem::swap(&mut half, &mut rest);
                }
                half.push(one);
                Self::Split(half, rest, span)
            }
            _ => {
                let others: Vec<u64> = nodes.iter().copied().filter(|node| *node != one).collect();
                let (half, rest) = halves(random, &others);
                Self::Bridge(half, one, rest, span)
            }
        }
    }

    /// Chooses a random firewall rule for the node `one`. The rule often outlasts the time limit
    /// for recovery, so the cluster cannot pass by waiting for the rule to expire.
    fn firewall(random: &mut fastrand::Rng, one: u64) -> Self {
        let blocked = [Blocked::Incoming, Blocked::Outgoing, Blocked::Both][random.usize(0..3)];
        let open = [
            OpenConnections::Spared,
            OpenConnections::Dropped,
            OpenConnections::Reset,
        ][random.usize(0..3)];
        Self::Firewall(one, blocked, open, random.u64(1_000_000..25_000_000))
    }

    fn slow(random: &mut fastrand::Rng, one: u64, nodes: &[u64]) -> Self {
        let span = random.u64(200_000..5_000_000);
        let other = random.choice(nodes).copied().unwrap_or(one);
        match random.u8(0..9) {
            8 => Self::Bandwidth(one, random.u64(100..4_000), span * 4),
            0 => Self::Reset(one, other),
            1 => Self::SlowDisk(one, random.u64(2_000..200_000), span),
            // Each sync takes between half and all of the drawn latency.
            2 => Self::SlowDisk(one, random.u64(1_000_000..4_000_000), span),
            3 => Self::SlowDisk(one, random.u64(10_000_000..20_000_000), span),
            4 => {
                let mut others = nodes.to_vec();
                others.retain(|node| *node != one);
                if random.u8(0..3) == 0 {
                    others.truncate(1);
                }
                Self::Narrow(one, others, random.u64(1_000_000..25_000_000))
            }
            _ => Self::Impair(one, other, impairment(random, 400_000), span),
        }
    }

    fn clock(random: &mut fastrand::Rng, one: u64, nodes: &[u64]) -> Self {
        if random.u8(0..4) == 0 {
            Self::step(random, one, nodes)
        } else if random.bool() {
            // The greatest and the smallest rate matter most.
            let rate = match random.u8(0..4) {
                0 => *RATES.start(),
                1 => *RATES.end(),
                _ => random.u64(RATES),
            };
            Self::Rate(one, rate)
        } else {
            let by = random.i64(-12_000..12_000);
            Self::Wall(one, by, random.u64(500_000..8_000_000))
        }
    }

    /// Chooses a wall clock jump, for node `one` alone or for a majority that includes it.
    fn step(random: &mut fastrand::Rng, one: u64, nodes: &[u64]) -> Self {
        let mut hit = vec![one];
        if random.bool() {
            let mut others = nodes.to_vec();
            others.retain(|node| *node != one);
            random.shuffle(&mut others);
            others.truncate(nodes.len() / 2);
            hit.extend(others);
        }
        let by = if random.bool() {
            random.i64(1_500..60_000)
        } else {
            HOUR_MS
        };
        let by = if random.bool() { by } else { -by };
        // The step may or may not be corrected before the nodes accept the wrong time.
        let span = if random.bool() {
            100_000..5_000_000
        } else {
            60_000_000..180_000_000
        };
        Self::Step(hit, by, random.u64(span))
    }
}

fn impairment(random: &mut fastrand::Rng, latest_us: u64) -> Impairment {
    let late_us = random.u64(500..latest_us);
    Impairment {
        latency_us: late_us / 2..late_us + 1,
        lost: if random.bool() { random.u8(0..40) } else { 0 },
        spares_a_path: random.bool(),
    }
}

fn stopped(random: &mut fastrand::Rng) -> Stopped {
    if random.bool() {
        Stopped::Process
    } else {
        Stopped::Machine
    }
}

type Draw = fn(&mut fastrand::Rng, u64, &[u64]) -> Fault;

fn halves(random: &mut fastrand::Rng, nodes: &[u64]) -> (Vec<u64>, Vec<u64>) {
    let mut nodes = nodes.to_vec();
    random.shuffle(&mut nodes);
    let half = random.usize(0..=nodes.len());
    let rest = nodes.split_off(half);
    (nodes, rest)
}
