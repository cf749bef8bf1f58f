//! Identifies the processes of a node, and tells which one came later.

use std::fmt;

use chancery_wire::peer as pb;

/// One process of one node. A later process compares as greater: only one process at a time can
/// open the data directory, which counts how often it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    /// The incarnation of the data directory, raised each time that the node starts with an empty
    /// one.
    pub(crate) incarnation: u64,
    /// How many times the data directory had been opened when this process started.
    pub(crate) start: u64,
    /// A random number, drawn when the process started.
    pub(crate) random: u64,
}

impl Process {
    /// Whether these are different processes (their random numbers differ) with the same
    /// incarnation and start count. That happens only if the data directory was copied.
    pub(crate) const fn is_copy_of(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation
            && self.start == other.start
            && self.random != other.random
    }

    pub(crate) const fn wire(&self) -> pb::Process {
        pb::Process {
            incarnation: self.incarnation,
            start: self.start,
            random: self.random,
        }
    }
}

impl From<pb::Process> for Process {
    fn from(wire: pb::Process) -> Self {
        Self {
            incarnation: wire.incarnation,
            start: wire.start,
            random: wire.random,
        }
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "process {} of data directory generation {}",
            self.start, self.incarnation
        )
    }
}
