//! The requests to a cluster under faults and its responses, and the rules that they have to
//! satisfy.
//!
//! All moments are of one clock, the harness's CLOCK_BOOTTIME, and nothing here reads it: a history
//! is data, and validating it is O(n log n). The outcome of an operation that failed or was never
//! answered is *unknown*: it may have taken effect, or may still do so later.
//!
//! ```text
//! load, observers ──► History ──► laws ──► Vec<Violation>
//! ```
//!
//! - `enforcement`: no token is accepted or minted after a response said that this is enforced
//! - `freshness`: a state is as recent as the response said; sessions never go back
//! - `durability`: what was acknowledged is there; no revision was given twice
//! - `fence`: enforcement takes no longer than promised
//! - `stops`: no suspension is refused, and nothing is issued for its subject when it takes too
//!   long
//! - `leadership`: a term has one leader, no node's term goes back, equal revisions are equal
//!   states

mod durability;
mod enforcement;
mod fence;
mod freshness;
mod horizon;
mod leadership;
mod stops;

use std::{fmt, time::Duration};

/// Nanoseconds of CLOCK_BOOTTIME.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Moment(pub u64);

impl Moment {
    /// Now, by this machine's CLOCK_BOOTTIME.
    #[must_use]
    pub fn now() -> Self {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        let nanoseconds = u64::try_from(now.tv_nsec).unwrap_or(0);
        Self(seconds * 1_000_000_000 + nanoseconds)
    }

    /// This moment plus `by`.
    #[must_use]
    pub fn after(self, by: Duration) -> Self {
        Self(self.0.saturating_add(nanoseconds(by)))
    }

    /// This moment minus `by`.
    #[must_use]
    pub fn before(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(nanoseconds(by)))
    }

    /// The time since `earlier`; zero when that is not earlier.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

fn nanoseconds(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// The node or verifier that handled an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Responder {
    /// A node, by its number.
    Node(u64),
    /// A verifier of the SDK that follows `Watch`.
    Verifier(u32),
    /// The node that the SDK chose.
    Cluster,
}

/// The target of a revocation or suspension.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// One token, by its id.
    Token(String),
    /// An agent.
    Agent(String),
    /// An owner.
    Owner(String),
    /// Every token in the cluster.
    Everything,
}

/// How tokens are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Revokes all existing tokens of a subject.
    RevokeTokens,
    /// Revokes one token.
    Revoke,
    /// Revokes all tokens of a subject, and blocks its mints until it is resumed.
    Suspend,
    /// Removes an agent, which revokes all its tokens.
    Remove,
}

impl Verb {
    const fn ends_minting(self) -> bool {
        matches!(self, Self::Suspend | Self::Remove)
    }
}

/// The outcome of a command, with its revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The command was committed at this revision; its enforcement is not confirmed.
    Committed(u64),
    /// The command is enforced on every node.
    Enforced(u64),
    /// The command is enforced on every node and in every subscribed verifier.
    EnforcedInVerifiers(u64),
    /// The command was not executed, and will not be.
    Refused,
    /// The command may or may not have been executed.
    Unknown,
}

impl Outcome {
    /// Its revision, when it was acknowledged.
    #[must_use]
    pub const fn revision(self) -> Option<u64> {
        match self {
            Self::Committed(revision)
            | Self::Enforced(revision)
            | Self::EnforcedInVerifiers(revision) => Some(revision),
            Self::Refused | Self::Unknown => None,
        }
    }

    /// Whether it was enforced on every node.
    #[must_use]
    pub const fn is_enforced(self) -> bool {
        matches!(self, Self::Enforced(_) | Self::EnforcedInVerifiers(_))
    }

    const fn may_have_happened(self) -> bool {
        !matches!(self, Self::Refused)
    }
}

/// What an operation did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationKind {
    /// A command to register an agent was sent.
    Registered {
        /// The agent's id.
        agent: String,
        /// The outcome.
        outcome: Outcome,
    },
    /// A command to revoke tokens, suspend a subject or remove an agent was sent.
    Ended {
        /// The subject whose tokens were revoked.
        subject: Subject,
        /// The kind of command: revocation, suspension or removal.
        verb: Verb,
        /// The outcome.
        outcome: Outcome,
    },
    /// A command to resume a suspended subject was sent.
    Resumed {
        /// The subject.
        subject: Subject,
        /// The outcome.
        outcome: Outcome,
    },
    /// A token was minted.
    Minted {
        /// The token's ID (`jti`).
        token: String,
        /// The token's agent (`sub`).
        agent: String,
        /// The agent's owner (`own`).
        owner: String,
        /// The revision at which the token was minted (`rev`).
        rev: u64,
    },
    /// A token was accepted as valid.
    Accepted {
        /// The accepted token's ID (`jti`).
        token: String,
    },
    /// A token was rejected.
    Rejected {
        /// The rejected token's ID (`jti`).
        token: String,
    },
    /// The registration of an agent was read.
    Read {
        /// The agent's id.
        agent: String,
        /// The registration; `None` when there was none.
        found: Option<Registration>,
    },
    /// Any other operation whose response reports a revision.
    Asked,
}

impl OperationKind {
    const fn outcome(&self) -> Option<Outcome> {
        match self {
            Self::Registered { outcome, .. }
            | Self::Ended { outcome, .. }
            | Self::Resumed { outcome, .. } => Some(*outcome),
            _ => None,
        }
    }
}

/// The part of a registration that is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Registration {
    /// Whether the agent itself is suspended.
    pub suspended: bool,
}

/// The revision and age of the state from which a response was served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    /// The revision.
    pub revision: u64,
    /// The upper bound on the age of the responder's state, if the response reported one.
    pub age: Option<Duration>,
}

/// One recorded client operation, with its timing and result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The session. The operations of one session follow one another, and each sends the newest
    /// consistency token.
    pub session: u32,
    /// The node or verifier that responded.
    pub place: Responder,
    /// When the client began it.
    pub begun: Moment,
    /// When the answered attempt was sent.
    pub asked: Moment,
    /// When the response arrived; `None`: there was none.
    pub ended: Option<Moment>,
    /// The state that the response is based on, when it names one.
    pub seen: Option<Seen>,
    /// What was done.
    pub deed: OperationKind,
}

impl Operation {
    /// The revision and the time of the response, if this is an acknowledged command.
    fn acknowledged(&self) -> Option<(u64, Moment)> {
        Some((self.deed.outcome()?.revision()?, self.ended?))
    }
}

/// What a node reported in its status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The node's number.
    pub node: u64,
    /// When the status was requested.
    pub asked: Moment,
    /// When the response arrived.
    pub seen: Moment,
    /// The node's Raft term.
    pub term: u64,
    /// The leader's number; 0: unknown.
    pub leader: u64,
    /// The revision of its state.
    pub revision: u64,
    /// The digest of the node's state at `revision`.
    pub digest: String,
}

/// Everything that was observed.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// All operations, in any order.
    pub operations: Vec<Operation>,
    /// All status reports, in any order.
    pub reports: Vec<Report>,
    /// When the set of nodes that work properly changed, in any order.
    pub disturbances: Vec<Moment>,
}

/// The timing guarantees that a history is checked against.
#[derive(Debug, Clone, Copy)]
pub struct Guarantees {
    /// Freshness (F): how old a node's state may be.
    pub f: Duration,
    /// Verifier max age (V): how old a verifier's view may be.
    pub v: Duration,
    /// κ: the greatest ratio between the rates of two clocks.
    pub kappa: f64,
    /// The time limit for enforcing a suspension, from its request or the last start or end of a
    /// fault.
    pub stop: Duration,
    /// The allowance for measurement error, from harness delays and the interval at which it polls
    /// for the leader.
    pub slack: Duration,
}

impl Guarantees {
    /// W: the longest time until a committed revocation is enforced on every node.
    #[must_use]
    pub fn w(&self) -> Duration {
        self.f.mul_f64(self.kappa)
    }

    /// The longest time until a committed revocation is enforced on every node and in every
    /// verifier.
    #[must_use]
    pub fn w_in_verifiers(&self) -> Duration {
        self.w().max(self.v.mul_f64(self.kappa))
    }
}

/// The rule that was broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ViolationKind {
    /// A token was accepted by an operation that began after its revocation was enforced.
    AcceptedAfterEnforced,
    /// A node accepted a token more than `F·κ` after its revocation was acknowledged.
    AcceptedBeyondF,
    /// A verifier accepted a token more than `V·κ` after its revocation was acknowledged.
    AcceptedBeyondV,
    /// A token was accepted by a node or verifier that had already applied its revocation.
    AcceptedAgainstState,
    /// A token was minted by an operation that began after its agent's suspension or removal was
    /// enforced.
    MintedAfterEnforced,
    /// A token was minted more than `F·κ` after its agent's suspension or removal was acknowledged.
    MintedBeyondF,
    /// A response was based on a state older than it said.
    OlderThanSaid,
    /// A response reported a state older than allowed: `F` for a node, `V` for a verifier.
    ServedStale,
    /// A response to a session was based on an earlier state than one that the session had seen.
    SessionWentBack,
    /// An acknowledged write is missing from a state that should include it.
    LostWrite,
    /// Two commands were acknowledged with one revision.
    RevisionTwice,
    /// A revocation was enforced later than promised.
    FenceLate,
    /// A suspension was refused.
    StopRefused,
    /// A token was minted for a subject whose suspension had missed its enforcement deadline.
    IssuedBeforeLateStop,
    /// A node returned to an earlier leader of the same term.
    LeaderWentBack,
    /// A node's term went back.
    TermWentBack,
    /// Two nodes' states differ at one revision.
    StatesDiffer,
}

/// A broken rule, and what broke it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The rule.
    pub complaint: ViolationKind,
    /// A human-readable description.
    pub by: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.complaint, self.by)
    }
}

/// Collects violations.
#[derive(Debug, Default)]
struct Verdict(Vec<Violation>);

impl Verdict {
    fn complain(&mut self, complaint: ViolationKind, by: impl Into<String>) {
        self.0.push(Violation {
            complaint,
            by: by.into(),
        });
    }
}

impl History {
    /// All violations, in the order of the rules.
    #[must_use]
    pub fn validate(&self, guarantees: &Guarantees) -> Vec<Violation> {
        let mut verdict = Verdict::default();
        enforcement::validate(self, guarantees, &mut verdict);
        freshness::validate(self, guarantees, &mut verdict);
        durability::validate(self, &mut verdict);
        fence::validate(self, guarantees, &mut verdict);
        stops::validate(self, guarantees, &mut verdict);
        leadership::validate(self, &mut verdict);
        verdict.0
    }

    /// Adds what another observer recorded of the same cluster, with the same clock.
    pub fn append(&mut self, mut other: Self) {
        self.operations.append(&mut other.operations);
        self.reports.append(&mut other.reports);
        self.disturbances.append(&mut other.disturbances);
    }
}
