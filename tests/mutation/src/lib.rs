//! The mistakes that a simulated cluster can make on purpose, each where a programmer could make it
//! in the product. The product does not contain them: `make simulation` adds `mistakes.patch` to a
//! copy of the sources. A simulator makes only the mistake that was selected with [`make`].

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
            /// All mistakes, in the order of the table in `docs/internals/simulation.md`.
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
    /// a batch of the log is called flushed before it is synced
    LogSync = "log-sync",
    /// a vote is called saved before it is synced
    VoteSync = "vote-sync",
    /// the log forgets entries that the state is not synced through
    PurgeSync = "purge-sync",
    /// a received state is put in place without being synced
    StagedSync = "staged-sync",
    /// the revision is published before the changes
    RevisionFirst = "revision-first",
    /// the proof counts from the answer, not from the question
    ProofFromAnswer = "proof-from-answer",
    /// a leader answers with its read index without asking a quorum
    NoQuorum = "no-quorum",
    /// a read index rests on openraft's own count of who answered
    QuorumBorrowed = "quorum-borrowed",
    /// a proof counts before this node has applied the read index
    NotApplied = "not-applied",
    /// answers are given before the first proof, and after the last one ran out
    ServeStale = "serve-stale",
    /// an issuer's number is handed out again
    IssuerNumber = "issuer-number",
    /// a watermark that is there is not raised
    WatermarkKept = "watermark-kept",
    /// a restarted process leaves the issuers of the one before open
    FormerOpen = "former-open",
    /// a request that is repeated is carried out again
    RequestTwice = "request-twice",
    /// a node that is being removed is given proofs
    RetiringServes = "retiring-serves",
    /// a node goes by its proof for W, not for F
    BoundW = "bound-w",
    /// a node gives its proof back and keeps it
    DrainServes = "drain-serves",
    /// a change is called in force as soon as it is committed
    FenceUnwaited = "fence-unwaited",
    /// a holder is taken down after the read index was asked for
    RecordLate = "record-late",
    /// a proof is waited out for F by the leader's clock, not for F times kappa
    NoKappa = "no-kappa",
    /// a new leader counts on nobody holding a proof of the former one's
    TermForgets = "term-forgets",
    /// a node reports what it has appended as applied
    ReportAppended = "report-appended",
    /// a snapshot is installed without its view
    SnapshotView = "snapshot-view",
    /// a verifier's ping is answered before it was told every change
    PongEarly = "pong-early",
    /// a verifier is reckoned with for V by the node's clock, not for V times kappa
    RowNoKappa = "row-no-kappa",
    /// a restarted process counts on nobody going by what the one before answered
    YoungKnows = "young-knows",
    /// a verifier counts as of its ping, however old the state that answered was
    PongAgeless = "pong-ageless",
    /// a leader that gets nothing done is never found to be stalled
    StallUnseen = "stall-unseen",
    /// the request id of a stop that was refused for its time is not drawn anew
    StopRefused = "stop-refused",
    /// an exchanged token does not name the tokens that it comes from
    ChainForgets = "chain-forgets",
    /// a token that counts once is accepted again for another use
    UseAgain = "use-again",
    /// a process accepts a token that counts once and that it does not know
    VoidAccepted = "void-accepted",
    /// a gateway returns a part of its slice of a budget and keeps spending it
    SliceKept = "slice-kept",
    /// the unspent part of one gateway's slice is leased to another
    LeasedTwice = "leased-twice",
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
