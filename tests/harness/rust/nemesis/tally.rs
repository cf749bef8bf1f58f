//! The counts of one round or of many.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Counts of the operations, faults and violations in one or more fault injection rounds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    /// Completed rounds.
    pub rounds: u64,
    /// Failed rounds: the cluster did not recover.
    pub failed: u64,
    /// Injected faults.
    pub faults: u64,
    /// Operations that were answered, or may have been executed.
    pub operations: u64,
    /// Tokens that nodes accepted.
    pub accepted: u64,
    /// Tokens that verifiers accepted.
    pub accepted_in_verifiers: u64,
    /// Tokens that were rejected.
    pub rejected: u64,
    /// Tokens that were minted.
    pub minted: u64,
    /// Registrations that were read.
    pub read: u64,
    /// Commands that were acknowledged.
    pub acknowledged: u64,
    /// Acknowledged commands that were enforced on every node.
    pub enforced: u64,
    /// Acknowledged commands that were also enforced in every subscribed verifier.
    #[serde(default)]
    pub enforced_in_verifiers: u64,
    /// Commands whose outcome is unknown.
    pub unknown: u64,
    /// Broken rules.
    pub violations: u64,
    /// The total duration of the rounds, in seconds.
    pub seconds: f64,
}

impl Tally {
    /// Adds the counts of another.
    pub fn add(&mut self, other: &Self) {
        self.rounds += other.rounds;
        self.failed += other.failed;
        self.faults += other.faults;
        self.operations += other.operations;
        self.accepted += other.accepted;
        self.accepted_in_verifiers += other.accepted_in_verifiers;
        self.rejected += other.rejected;
        self.minted += other.minted;
        self.read += other.read;
        self.acknowledged += other.acknowledged;
        self.enforced += other.enforced;
        self.enforced_in_verifiers += other.enforced_in_verifiers;
        self.unknown += other.unknown;
        self.violations += other.violations;
        self.seconds += other.seconds;
    }

    /// Whether at least one round completed, none failed, and no rule was broken.
    #[must_use]
    pub const fn is_clean(&self) -> bool {
        self.violations == 0 && self.failed == 0 && self.rounds > 0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} rounds ({} failed), {} faults, {} operations ({} accepted, {} in verifiers, {} rejected, {} minted, \
             {} read back), {} commands acknowledged ({} enforced, {} in verifiers too), {} unknown, {} violations, \
             {:.0} s",
            self.rounds,
            self.failed,
            self.faults,
            self.operations,
            self.accepted,
            self.accepted_in_verifiers,
            self.rejected,
            self.minted,
            self.read,
            self.acknowledged,
            self.enforced,
            self.enforced_in_verifiers,
            self.unknown,
            self.violations,
            self.seconds
        )
    }
}
