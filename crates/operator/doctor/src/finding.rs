//! A problem that `chancery doctor` found.

use serde::Serialize;

/// How soon somebody has to act.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Act now: callers are affected, or one more failure would stop the cluster.
    Fault,
    /// Can wait until working hours.
    Warning,
}

/// Something that is wrong, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// The node's name or address; `None` for the cluster as a whole.
    pub node: Option<String>,
    pub what: String,
    pub next: String,
    /// Whether the remedy works only while the cluster has a quorum.
    #[serde(skip)]
    pub needs_quorum: bool,
}

impl Finding {
    pub fn fault(node: Option<&str>, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            severity: Severity::Fault,
            node: node.map(ToOwned::to_owned),
            what: what.into(),
            next: next.into(),
            needs_quorum: false,
        }
    }

    /// Marks the finding to be left out during an outage.
    pub const fn needing_quorum(mut self) -> Self {
        self.needs_quorum = true;
        self
    }

    pub fn warning(node: Option<&str>, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            severity: Severity::Warning,
            ..Self::fault(node, what, next)
        }
    }
}
