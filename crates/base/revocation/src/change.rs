//! Changes to a view, and the two forms in which they are sent: deltas and snapshots.

use chancery_credential::{
    ClusterId, EpochNumber, NodeNumber, PublicSigningKeys, Revision, SigningKeyNumber, Subject,
    TokenId,
};

/// One change of a view.
///
/// A change only adds something, raises a value or deactivates a signing key, so applying a
/// repeated or outdated change has no effect. Changes are applied in log order, so a key's
/// registration comes before its other changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A signing key was registered: it may sign, and its tokens verify.
    SigningKeyOpened {
        /// The signing key's number, which is assigned in ascending order and never reused.
        number: SigningKeyNumber,
        /// The node whose process holds its private key.
        node: NodeNumber,
        /// The key epoch that it belongs to.
        epoch: EpochNumber,
        /// The revision that registered the key. Its tokens with a lower `rev` are refused.
        opened_at: Revision,
        /// The public keys, boxed to keep the enum small, since there can be millions of changes.
        keys: Box<PublicSigningKeys>,
    },
    /// A signing key was retired: it no longer signs, and its tokens up to `retired_at` still
    /// verify.
    SigningKeyRetired {
        /// The signing key's number.
        number: SigningKeyNumber,
        /// The revision that retired the key. Its tokens with a higher `rev` are refused.
        retired_at: Revision,
    },
    /// Every token of the signing key has expired; its revoked ids are dropped with it.
    SigningKeyExpired(SigningKeyNumber),
    /// Every token of the signing key, and every token derived from one of them, is revoked
    /// permanently.
    SigningKeyRevoked(SigningKeyNumber),
    /// The subject's tokens from before `revision` are revoked.
    Watermark {
        /// The subject whose tokens are revoked.
        subject: Subject,
        /// Its tokens with a lower `rev` are revoked.
        revision: Revision,
    },
    /// One token, and every token derived from it, is revoked. A view stores the id with its
    /// signing key.
    TokenRevoked(TokenId),
    /// Tokens with a lower `rev` are refused, whatever their subject, so watermarks at or below it
    /// can be dropped.
    GcHorizon(Revision),
    /// The cluster wall clock, in seconds since the Unix epoch.
    Time(u64),
}

impl Change {
    /// Whether it changes which tokens are valid, and so the `rev` that the next token needs: true
    /// for everything but [`Change::Time`].
    #[must_use]
    pub const fn changes_the_view(&self) -> bool {
        !matches!(self, Self::Time(_))
    }
}

/// The changes between two revisions, in log order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The revision that the changes follow.
    pub previous: Revision,
    /// The revision that they lead to.
    pub revision: Revision,
    /// The changes, in log order. Empty if the log advanced without changing the view.
    pub changes: Vec<Change>,
}

/// A whole view, as the changes that rebuild it from nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The cluster ID, which identifies the Raft log that the revisions belong to.
    pub cluster_id: ClusterId,
    /// It includes every change up to this revision.
    pub revision: Revision,
    /// The last revision that changed the view, at most `revision`. A sender that does not know it
    /// may use `revision`: tokens then get a `rev` that is safe, but higher than necessary.
    pub view_revision: Revision,
    /// The changes, in any order. An expired signing key appears only if it has the highest number
    /// ever assigned. Lower numbers that are absent have expired.
    pub changes: Vec<Change>,
}

/// Deltas are missing: the view has to start again from a snapshot.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "updates are missing: the local revocation state is at revision {view}, but the delta follows \
     revision {previous}; install a snapshot, then continue with deltas"
)]
pub struct Gap {
    /// The view's revision.
    pub view: Revision,
    /// The revision that the delta follows.
    pub previous: Revision,
}

/// Why a snapshot was not installed. The view is unchanged.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InstallError {
    /// The snapshot has another cluster ID, so its revisions are those of another log.
    #[error(
        "the snapshot has cluster ID {snapshot} and the local revocation state has {view}, \
         because the cluster was restored: discard this view and create a new one"
    )]
    OtherClusterId {
        /// The view's cluster ID.
        view: ClusterId,
        /// The snapshot's cluster ID.
        snapshot: ClusterId,
    },
    /// The snapshot is older than the view, and a view never goes back.
    #[error(
        "the snapshot is at revision {snapshot}, but the local revocation state is already at \
         {view}: fetch a snapshot from a node that has reached that revision"
    )]
    Older {
        /// The view's revision.
        view: Revision,
        /// The snapshot's revision.
        snapshot: Revision,
    },
}
