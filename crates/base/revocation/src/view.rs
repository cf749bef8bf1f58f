//! The view: all the state that decides whether a credential is valid.

use std::time::Duration;

use chancery_credential::{
    ClusterId, ConsistencyToken, KeyId, Revision, SigningKeyNumber, Subject, TokenId,
};

use crate::clock::BootTime;
use crate::freshness::{Freshness, LatestLease};
use crate::memory::{Exclusive, Published};
use crate::signing_keys::{Found, KnownSigningKey, SigningKeys};
use crate::watermarks::Watermarks;

/// Signing keys, watermarks, revoked ids, garbage-collection horizon and cluster wall clock at one
/// revision, with the latest read lease. One thread changes it (`publish_*`, `apply`, `install`).
/// Any number read it without blocking.
///
/// Its size is bounded: watermarks at or below the garbage-collection horizon are dropped, revoked
/// ids are dropped with their signing key, and of the expired signing keys only the highest number
/// is kept.
///
/// Revisions can be compared only within one cluster ID, so a view never changes its cluster ID.
/// After a restore, create a new view.
#[derive(Debug)]
pub struct View {
    cluster_id: ClusterId,
    pub(crate) freshness: LatestLease,
    pub(crate) revision: Published,
    pub(crate) view_revision: Published,
    pub(crate) signing_keys: SigningKeys,
    pub(crate) watermarks: Watermarks,
    pub(crate) time: Published,
    pub(crate) gc_horizon: Published,
    /// The last revision that changed the view. It is published as `view_revision` together with
    /// the revision. The lock lets one writer change the view at a time.
    pub(crate) changed_at: Exclusive<Revision>,
}

impl View {
    /// An empty view at revision 0, without a read lease: every signing key is unknown to it.
    #[must_use]
    pub fn new(cluster_id: ClusterId) -> Self {
        Self {
            cluster_id,
            freshness: LatestLease::none(),
            revision: Published::new(0),
            view_revision: Published::new(0),
            signing_keys: SigningKeys::new(),
            watermarks: Watermarks::new(),
            time: Published::new(0),
            gc_horizon: Published::new(0),
            changed_at: Exclusive::new(Revision(0)),
        }
    }

    /// The cluster ID that its revisions belong to.
    #[must_use]
    pub const fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// The published revision: readers see every change up to it.
    #[must_use]
    pub fn revision(&self) -> Revision {
        Revision(self.revision.observe())
    }

    /// The published revision with its cluster ID, for an answer that is made from what is read
    /// after this call.
    #[must_use]
    pub fn consistency_token(&self) -> ConsistencyToken {
        ConsistencyToken {
            lineage: self.cluster_id,
            revision: self.revision(),
        }
    }

    /// The last revision that changed the view. A mint takes its `rev` not from here but from
    /// [`begin`](Self::begin), which it calls before it reads the agent's status.
    #[must_use]
    pub fn view_revision(&self) -> Revision {
        Revision(self.view_revision.observe())
    }

    /// The garbage-collection horizon. Tokens with a lower `rev` are refused.
    #[must_use]
    pub fn gc_horizon(&self) -> Revision {
        Revision(self.gc_horizon.observe())
    }

    /// The cluster wall clock, in seconds since the Unix epoch.
    #[must_use]
    pub fn time(&self) -> u64 {
        self.time.observe()
    }

    /// The revision below which a subject's tokens are revoked; 0 when none are.
    #[must_use]
    pub fn watermark(&self, subject: &Subject) -> Revision {
        self.watermarks.get(subject)
    }

    /// Whether a token is revoked by its id, or its signing key is revoked or expired. This is not
    /// full validation: it ignores suspensions of the token's agent, owners and grant sets.
    #[must_use]
    pub fn is_token_revoked(&self, id: &TokenId) -> bool {
        let revoked = |signing_key: &KnownSigningKey, by_id| by_id || !signing_key.verifies();
        match self.signing_keys.reader().find(id, revoked) {
            Found::Known(revoked) => revoked,
            Found::Expired => true,
            Found::Unknown => false,
        }
    }

    /// A signing key that has not expired.
    #[must_use]
    pub fn signing_key(&self, number: SigningKeyNumber) -> Option<KnownSigningKey> {
        self.signing_keys.get(number)
    }

    /// A signing key that has not expired, by its `kid`.
    #[must_use]
    pub fn signing_key_with(&self, key: &KeyId) -> Option<KnownSigningKey> {
        self.signing_key(self.signing_keys.number_of(key)?)
    }

    /// Every signing key that has not expired, in order of number. The JWKS has the keys of those
    /// that [verify](KnownSigningKey::verifies).
    #[must_use]
    pub fn signing_keys(&self) -> Vec<KnownSigningKey> {
        let signing_keys = self.signing_keys.list(false).into_iter();
        signing_keys.map(|(signing_key, _)| signing_key).collect()
    }

    /// Publishes a read lease: this view includes everything that was committed at `as_of`. Call it
    /// only after [`revision`](Self::revision) has reached the read index that came with the lease.
    /// A lease that was requested earlier than the current one changes nothing.
    ///
    /// `as_of` is when the request for the lease was *sent*, on this machine's CLOCK_BOOTTIME.
    pub fn prove_fresh(&self, as_of: BootTime, bound: Duration) {
        self.freshness.prove(as_of, bound);
    }

    /// Withdraws all leases permanently: every reader that begins from now on finds the view stale,
    /// and a lease that is still on its way does not change that. A node that has stopped serving
    /// calls this before it reports that no command has to wait for it.
    pub fn withdraw(&self) {
        self.freshness.withdraw();
    }

    /// The latest read lease, if there is one. For status and metrics: an answer takes its
    /// freshness from [`begin`](Self::begin), which reads it before the revision.
    #[must_use]
    pub fn freshness(&self) -> Option<Freshness> {
        self.freshness.observe()
    }
}
