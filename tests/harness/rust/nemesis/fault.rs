//! The kinds of fault to inject, and a schedule of them that depends only on the round's seed.

use std::{fmt, time::Duration};

use fastrand::Rng;

/// A kind of fault. The affected nodes are chosen when it happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The leader is cut off from all other nodes.
    LeaderCutOff,
    /// A node is cut off from all other nodes.
    NodeCutOff,
    /// A node receives nothing from its peers, but can send to them.
    NodeDeaf,
    /// A node cannot send to its peers, but receives from them.
    NodeMute,
    /// Two nodes are cut off from each other, while a third reaches both.
    LinkCut,
    /// A node is killed with SIGKILL.
    NodeKilled,
    /// SIGKILL of the leader.
    LeaderKilled,
    /// SIGKILL of all nodes.
    AllKilled,
    /// A node is paused with SIGSTOP for longer than its read lease.
    NodePaused,
    /// The leader is paused with SIGSTOP for longer than its read lease.
    LeaderPaused,
    /// SIGTERM and a restart of each node in turn.
    RollingRestart,
    /// A node's disk is full.
    DiskFull,
    /// The wall clock of a node is stepped.
    ClockStepped,
    /// SIGKILL of the leader while keys are rotated.
    LeaderKilledInRotation,
    /// SIGKILL of the leader while a learner becomes a voter, or a voter a learner.
    LeaderKilledInMembershipChange,
    /// SIGKILL of the leader while it sends a snapshot.
    LeaderKilledInSnapshotInstall,
    /// Large packets from the leader to its peers are lost.
    LeaderLosesLargePackets,
    /// The leader's disk syncs hang.
    LeaderDiskHangs,
    /// Every node's disk syncs are slow.
    DisksSlow,
    /// Every node's disk is full, except for the space reserved for suspensions and revocations.
    DisksFillTogether,
    /// More registrations than the cluster can take.
    Flood,
    /// The wall clocks of the first two nodes are stepped by an hour.
    ClocksStepped,
}

/// All faults.
pub const FAULTS: [Fault; 22] = [
    Fault::LeaderCutOff,
    Fault::NodeKilled,
    Fault::NodePaused,
    Fault::NodeDeaf,
    Fault::LeaderKilledInRotation,
    Fault::DiskFull,
    Fault::NodeMute,
    Fault::LeaderKilled,
    Fault::ClockStepped,
    Fault::RollingRestart,
    Fault::LeaderPaused,
    Fault::LeaderKilledInMembershipChange,
    Fault::NodeCutOff,
    Fault::AllKilled,
    Fault::LinkCut,
    Fault::LeaderKilledInSnapshotInstall,
    Fault::LeaderDiskHangs,
    Fault::Flood,
    Fault::ClocksStepped,
    Fault::LeaderLosesLargePackets,
    Fault::DisksFillTogether,
    Fault::DisksSlow,
];

/// The quick faults, from which all but one of a round's steps are chosen at random.
const SHORT: [Fault; 10] = [
    Fault::LeaderCutOff,
    Fault::NodeCutOff,
    Fault::NodeDeaf,
    Fault::NodeMute,
    Fault::LinkCut,
    Fault::NodeKilled,
    Fault::LeaderKilled,
    Fault::NodePaused,
    Fault::LeaderPaused,
    Fault::ClockStepped,
];

impl Fault {
    /// Whether the fault degrades nodes without stopping them. Such a fault lasts longer than the
    /// time limit for a suspension.
    const fn is_degradation(self) -> bool {
        matches!(
            self,
            Self::LeaderLosesLargePackets
                | Self::LeaderDiskHangs
                | Self::DisksSlow
                | Self::DisksFillTogether
                | Self::Flood
                | Self::ClocksStepped
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::LeaderCutOff => "leader cut off",
            Self::NodeCutOff => "node cut off",
            Self::NodeDeaf => "node deaf",
            Self::NodeMute => "node mute",
            Self::LinkCut => "link cut",
            Self::NodeKilled => "node killed",
            Self::LeaderKilled => "leader killed",
            Self::AllKilled => "all killed",
            Self::NodePaused => "node paused",
            Self::LeaderPaused => "leader paused",
            Self::RollingRestart => "rolling restart",
            Self::DiskFull => "disk full",
            Self::ClockStepped => "clock stepped",
            Self::LeaderKilledInRotation => "leader killed in a rotation",
            Self::LeaderKilledInMembershipChange => "leader killed in a membership change",
            Self::LeaderKilledInSnapshotInstall => "leader killed in a snapshot install",
            Self::LeaderLosesLargePackets => "large packets of the leader lost",
            Self::LeaderDiskHangs => "the leader's disk hangs",
            Self::DisksSlow => "disks slow",
            Self::DisksFillTogether => "disks fill together",
            Self::Flood => "flood of registrations",
            Self::ClocksStepped => "most clocks stepped",
        };
        f.write_str(name)
    }
}

/// The time limit for a suspension, which is added to the duration of degrading faults.
const LONG: Duration = Duration::from_secs(10);

/// A fault, its duration, and the pause after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The fault.
    pub fault: Fault,
    /// How long the fault lasts.
    pub hold: Duration,
    /// The pause between the end of this fault and the next step.
    pub rest: Duration,
}

/// Plans a round's faults: one chosen round-robin, so that every kind occurs, and the rest at
/// random.
#[must_use]
pub fn plan(round: u64, steps: usize) -> Vec<Step> {
    let mut rng = Rng::with_seed(round);
    let in_rotation = FAULTS[usize::try_from(round % FAULTS.len() as u64).unwrap()];
    let mut faults = vec![in_rotation];
    faults.extend((1..steps).map(|_| rng.choice(SHORT).unwrap()));
    rng.shuffle(&mut faults);
    faults
        .into_iter()
        .map(|fault| Step {
            fault,
            // A pause must outlast the read lease.
            hold: Duration::from_millis(rng.u64(2_500..5_000))
                + if fault.is_degradation() {
                    LONG
                } else {
                    Duration::ZERO
                },
            rest: Duration::from_millis(rng.u64(500..2_000)),
        })
        .collect()
}
