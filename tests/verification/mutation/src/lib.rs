//! Lists the bugs (mutations) that can be injected into a simulated cluster, to check that the
//! simulator detects them. The product does not contain them: `make suite NAME=sim` applies
//! `mistakes.patch` to a copy of the sources. Only the bug that was selected with [`make`] is
//! active in a run.

#![forbid(unsafe_code)]

use std::{
    fmt,
    str::FromStr,
    sync::atomic::{AtomicUsize, Ordering},
};

macro_rules! mutations {
    ($($(#[doc = $what:literal])+ $variant:ident = $name:literal,)+) => {
        /// A mistake.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[doc = $what])+ $variant,)+
        }

        impl Mutation {
            /// Every mutation, that is, every bug that can be injected.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// The name for the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// A description of the mistake.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($what),+).trim_ascii(),)+
                }
            }

            /// Whether this process makes the mistake.
            #[must_use]
            pub fn is_made(self) -> bool {
                MADE.load(Ordering::Relaxed) == self as usize + 1
            }
        }
    };
}

mutations! {
    /// a log batch is acknowledged before it is synced
    LogSync = "log-sync",
    /// a vote is acknowledged before it is synced
    VoteSync = "vote-sync",
    /// log entries are purged before the state is synced through them
    PurgeSync = "purge-sync",
    /// a received snapshot is installed without being synced
    StagedSync = "staged-sync",
    /// the revision is published before the changes
    RevisionFirst = "revision-first",
    /// a read lease is timed from the response, not from the request
    ProofFromAnswer = "proof-from-answer",
    /// a leader answers with its read index without asking a quorum
    NoQuorum = "no-quorum",
    /// a read index relies on openraft's own record of acknowledgements
    QuorumBorrowed = "quorum-borrowed",
    /// a read lease is used before the node has applied the read index
    NotApplied = "not-applied",
    /// a read lease and a progress report count even if the node is on another history
    HistoryUnchecked = "history-unchecked",
    /// a node serves before its first read lease, and after the last one expired
    ServeStale = "serve-stale",
    /// a signing key's number is reused
    SigningKeyNumber = "issuer-number",
    /// quarantining a voter does not revoke the standby keys
    StandbyKept = "standby-kept",
    /// an existing watermark is not raised
    WatermarkKept = "watermark-kept",
    /// a restarted node does not retire the signing keys of its previous process
    PreviousOpen = "former-open",
    /// a retried request is applied again
    RequestTwice = "request-twice",
    /// a node that is being removed is granted read leases
    RetiringServes = "retiring-serves",
    /// a node uses its read lease for the drift-padded expiry W, not for its duration F
    BoundW = "bound-w",
    /// a node releases its read lease but keeps serving
    DrainServes = "drain-serves",
    /// a change is reported as enforced as soon as it is committed
    FenceUnwaited = "fence-unwaited",
    /// a lease holder is recorded only after the read index is taken
    RecordLate = "record-late",
    /// the leader does not allow for clock drift when it waits for a lease to expire
    NoKappa = "no-kappa",
    /// a new leader assumes that no node holds a lease from the previous leader
    TermForgets = "term-forgets",
    /// a node reports what it has appended as applied
    ReportAppended = "report-appended",
    /// a snapshot is installed without its view
    SnapshotView = "snapshot-view",
    /// a verifier's ping is answered before all earlier changes are sent
    PongEarly = "pong-early",
    /// a node does not allow for clock drift when it tracks a verifier's lease
    RowNoKappa = "row-no-kappa",
    /// a restarted node assumes that no verifier relies on its previous process
    YoungKnows = "young-knows",
    /// a verifier ignores the age of the state that answered its ping
    PongAgeless = "pong-ageless",
    /// a leader that makes no progress is never detected as stalled
    StallUnseen = "stall-unseen",
    /// a suspension that was refused for its timestamp is not retried with a new one
    StopRefused = "stop-refused",
    /// an exchanged token does not list its ancestors
    ChainForgets = "chain-forgets",
    /// a single-use token is accepted twice
    UseAgain = "use-again",
    /// a process accepts a single-use token that it does not know
    VoidAccepted = "void-accepted",
    /// a gateway returns a part of its slice of a budget and keeps spending it
    SliceKept = "slice-kept",
    /// the unspent part of one gateway's slice is leased to another
    LeasedTwice = "leased-twice",
    /// a gateway can claim a refresh token that another has claimed
    ClaimedTwice = "claimed-twice",
    /// a gateway can claim an approved call that another has claimed
    CallClaimedTwice = "call-claimed-twice",
    /// a vote request times out after the election timeout, even on slow disks
    VoteTimeout = "vote-timeout",
    /// the leadership is transferred to a node that has not caught up
    TransferUnchecked = "transfer-unchecked",
    /// a leader refuses all commands unless most nodes' clocks agree with the median clock
    ClocksMustAgree = "clocks-must-agree",
    /// a learner is refused read leases
    LearnerRefused = "learner-refused",
    /// a caller that waits for a new read lease is given one that predates its request
    LeaseReused = "lease-reused",
    /// a changed lease renewal interval takes effect only after the previous interval has elapsed
    TickKept = "tick-kept",
    /// a leader that is unreachable, quarantined or leaving does not transfer its leadership
    UnfitLeads = "unfit-leads",
    /// a leader that should step down transfers leadership without checking that its successor can
    /// reach a majority
    SuccessorUnprobed = "successor-unprobed",
    /// a Raft append times out after three seconds, even on a slow link
    BulkTimeout = "bulk-timeout",
    /// opening a connection times out after 750 ms, even to a distant peer
    ConnectTimeout = "connect-timeout",
}

impl Mutation {
    /// Whether detecting this mutation needs a scripted scenario, because random runs are not
    /// expected to find it.
    #[must_use]
    pub const fn needs_a_scenario(self) -> bool {
        matches!(
            self,
            Self::StallUnseen
                | Self::VoteTimeout
                | Self::TransferUnchecked
                | Self::ClocksMustAgree
                | Self::LearnerRefused
                | Self::LeaseReused
                | Self::TickKept
                | Self::HistoryUnchecked
                | Self::SuccessorUnprobed
                | Self::BulkTimeout
                | Self::ConnectTimeout
        )
    }
}

impl fmt::Display for Mutation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// No mistake has this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unknown;

impl fmt::Display for Unknown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("there is no such mutation: `mutations` lists them")
    }
}

impl std::error::Error for Unknown {}

impl FromStr for Mutation {
    type Err = Unknown;

    fn from_str(name: &str) -> Result<Self, Unknown> {
        let named = |mutation: &Self| mutation.name() == name;
        Self::ALL.iter().copied().find(named).ok_or(Unknown)
    }
}

/// Whether this build contains the mistakes. `mistakes.patch` makes it true.
pub const ARE_COMPILED: bool = false;

/// The position of the selected mistake in [`Mutation::ALL`], plus 1; 0: none.
static MADE: AtomicUsize = AtomicUsize::new(0);

/// Selects the mistake that this process makes from now on.
pub fn make(mutation: Mutation) {
    MADE.store(mutation as usize + 1, Ordering::Relaxed);
}
