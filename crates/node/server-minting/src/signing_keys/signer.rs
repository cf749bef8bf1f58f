//! The current signing keys, which each mint reads.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwapOption;
use chancery_credential::{
    Algorithm, Claims, EpochNumber, IssuerNumber, Malformed, P256SigningKey, Revision, SigningKey,
    StatusReference,
};
use chancery_revocation::{BootTime, IssuerState, View};

/// An open issuer of this process. Its keys are wiped when the last mint that holds them is done.
#[derive(Debug)]
pub struct ActiveIssuer {
    pub number: IssuerNumber,
    pub epoch: EpochNumber,
    /// The revision at which it was opened: no token under it has a smaller `rev`.
    pub opened_at: Revision,
    /// When this process applied the command that registered the signing key: verifiers can know it
    /// from then on. In a planned rotation it starts to sign a lead later; at the start of a
    /// process it signs at once, and the node is settling.
    pub known_since: BootTime,
    /// Whether this process signed with another signing key before.
    pub follows_another: bool,
    /// Signs by EdDSA.
    pub ed25519: SigningKey,
    /// Signs by ES256. There is none before cluster version 4, or in a large cluster.
    pub p256: Option<P256SigningKey>,
}

impl ActiveIssuer {
    /// A signed token; `None` if the issuer has no key for the algorithm.
    pub fn token(
        &self,
        algorithm: Algorithm,
        claims: &Claims,
        status: Option<&StatusReference>,
    ) -> Option<Result<String, Malformed>> {
        match algorithm {
            Algorithm::EdDsa => Some(match status {
                Some(status) => self.ed25519.listed_token(claims, status),
                None => self.ed25519.token(claims),
            }),
            Algorithm::Es256 => Some(es256_token(self.p256.as_ref()?, claims, status)),
        }
    }

    /// Whether the signing key is active in `view`: it may have been revoked or retired a moment
    /// ago.
    pub fn is_open_in(&self, view: &View) -> bool {
        view.issuer(self.number)
            .is_some_and(|issuer| issuer.state == IssuerState::Open)
    }
}

/// An issuer of this node that outlives its processes. It signs by ES256 alone.
#[derive(Debug)]
pub struct PersistentIssuer {
    pub number: IssuerNumber,
    pub opened_at: Revision,
    pub key: P256SigningKey,
}

impl PersistentIssuer {
    /// A signed token.
    pub fn token(
        &self,
        claims: &Claims,
        status: Option<&StatusReference>,
    ) -> Result<String, Malformed> {
        es256_token(&self.key, claims, status)
    }
}

fn es256_token(
    key: &P256SigningKey,
    claims: &Claims,
    status: Option<&StatusReference>,
) -> Result<String, Malformed> {
    match status {
        Some(status) => key.listed_token(claims, status),
        None => key.token(claims),
    }
}

/// Holds the signing keys that sign now. Readers never wait.
#[derive(Debug, Default)]
pub struct Signer {
    active: ArcSwapOption<ActiveIssuer>,
    lasting: ArcSwapOption<PersistentIssuer>,
    /// The persistent key that will sign next, while none does.
    upcoming: ArcSwapOption<PersistentIssuer>,
    awaits_persistent: AtomicBool,
    /// Whether this process has ever registered an in-memory key without ES256 in a large cluster.
    omits_es256: AtomicBool,
    /// Whether an ES256 token was refused since a persistent key last signed.
    has_refused_es256: AtomicBool,
    others_sign: AtomicBool,
    has_signed: AtomicBool,
}

impl Signer {
    /// The signing key that signs now; `None` before the first and after a revocation.
    pub fn active(&self) -> Option<Arc<ActiveIssuer>> {
        self.active.load_full()
    }

    /// Signs with `issuer` from now on, and returns the previous one.
    pub(crate) fn switch_to(&self, issuer: ActiveIssuer) -> Option<IssuerNumber> {
        self.has_signed.store(true, Ordering::Release);
        self.active
            .swap(Some(Arc::new(issuer)))
            .map(|former| former.number)
    }

    /// Whether this process ever had an active signing key.
    pub(crate) fn has_signed(&self) -> bool {
        self.has_signed.load(Ordering::Acquire)
    }

    /// The persistent signing key that signs now.
    pub fn lasting(&self) -> Option<Arc<PersistentIssuer>> {
        self.lasting.load_full()
    }

    /// Signs a statement of this node with the ES256 key that verifiers are most likely to have.
    /// `None` without a key.
    pub fn statement(&self, sign: impl Fn(&P256SigningKey) -> String) -> Option<String> {
        if let Some(lasting) = self.lasting() {
            return Some(sign(&lasting.key));
        }
        match &self.active()?.p256 {
            Some(key) => Some(sign(key)),
            None => Some(sign(&self.upcoming()?.key)),
        }
    }

    /// The persistent key that is not due yet. It stands in for a missing in-memory ES256 key.
    pub(crate) fn upcoming(&self) -> Option<Arc<PersistentIssuer>> {
        self.upcoming.load_full()
    }

    pub(crate) fn set_upcoming(&self, issuer: Option<Arc<PersistentIssuer>>) {
        self.upcoming.store(issuer);
    }

    pub(crate) fn omit_in_memory_es256(&self) {
        self.omits_es256.store(true, Ordering::Release);
    }

    /// Whether persistent keys sign all ES256 tokens, in place of `issuer`.
    pub fn is_es256_persistent(&self, issuer: &ActiveIssuer) -> bool {
        issuer.p256.is_none() && self.omits_es256.load(Ordering::Acquire)
    }

    pub(crate) fn note_refused_es256(&self) {
        self.has_refused_es256.store(true, Ordering::Release);
    }

    /// Notes whether other nodes are known to sign with persistent keys that verifiers have.
    pub(crate) fn set_others_sign(&self, others_sign: bool) {
        self.others_sign.store(others_sign, Ordering::Release);
    }

    /// Whether callers want ES256 tokens that this node refuses, and that other nodes can mint.
    pub fn leaves_es256_to_others(&self) -> bool {
        self.has_refused_es256.load(Ordering::Acquire)
            && self.others_sign.load(Ordering::Acquire)
            && self.lasting.load().is_none()
    }

    /// Signs with this persistent signing key from now on, or with none.
    pub(crate) fn set_persistent(&self, issuer: Option<Arc<PersistentIssuer>>) {
        self.lasting.store(issuer);
        self.upcoming.store(None);
        self.has_refused_es256.store(false, Ordering::Release);
    }

    /// Whether falling back to the in-memory key is forbidden, because this node will soon have a
    /// persistent key, or other nodes have one that verifiers know.
    pub(crate) fn awaits_persistent(&self) -> bool {
        self.awaits_persistent.load(Ordering::Acquire)
    }

    pub(crate) fn await_persistent(&self, awaits: bool) {
        self.awaits_persistent.store(awaits, Ordering::Release);
    }

    /// Drops the active in-memory signing key, and returns its number. A persistent key stays.
    pub fn clear(&self) -> Option<IssuerNumber> {
        self.active.swap(None).map(|former| former.number)
    }
}
