//! The current signing keys, which each mint reads.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use arc_swap::ArcSwapOption;
use chancery_authority::IssuerRecord;
use chancery_credential::{
    Algorithm, Claims, EpochNumber, ExtraClaims, IssuerNumber, Malformed, P256SigningKey, Revision,
    SigningKey, StatusReference,
};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, IssuerState, View};

/// For how many seconds after a request for an ES256 token the node counts as having ES256 clients.
const RECENT_S: u64 = 24 * 3_600;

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
    /// The key for ES256 tokens. `None` before cluster version 4, in a cluster with more than ten
    /// minting nodes, or once the cluster has a shared key.
    pub p256: Option<P256SigningKey>,
}

impl ActiveIssuer {
    /// A signed token; `None` if the issuer has no key for the algorithm.
    pub fn token(
        &self,
        algorithm: Algorithm,
        claims: &Claims,
        status: Option<&StatusReference>,
        extra: &ExtraClaims,
    ) -> Option<Result<String, Malformed>> {
        match algorithm {
            Algorithm::EdDsa => Some(self.ed25519.token_with(claims, status, extra)),
            Algorithm::Es256 => Some(self.p256.as_ref()?.token_with(claims, status, extra)),
        }
    }

    /// Whether the signing key is active in `view`: it may have been revoked or retired a moment
    /// ago.
    pub fn is_open_in(&self, view: &View) -> bool {
        view.issuer(self.number)
            .is_some_and(|issuer| issuer.state == IssuerState::Open)
    }
}

/// A key that outlives this process: a shared key, or a persistent key of this node. It signs only
/// with ES256.
#[derive(Debug)]
pub struct PersistentIssuer {
    pub number: IssuerNumber,
    pub opened_at: Revision,
    pub key: P256SigningKey,
}

impl PersistentIssuer {
    pub(crate) const fn new(record: &IssuerRecord, key: P256SigningKey) -> Self {
        Self {
            number: record.number,
            opened_at: record.opened_at,
            key,
        }
    }

    /// Whether the key is still active according to `view`. A key that this process holds may have
    /// been revoked or retired a moment ago.
    pub fn is_open_in(&self, view: &View) -> bool {
        (view.issuer(self.number)).is_some_and(|issuer| issuer.state == IssuerState::Open)
    }

    /// A signed token.
    pub fn token(
        &self,
        claims: &Claims,
        status: Option<&StatusReference>,
        extra: &ExtraClaims,
    ) -> Result<String, Malformed> {
        self.key.token_with(claims, status, extra)
    }
}

/// Holds the signing keys that sign now. Readers never wait.
#[derive(Debug, Default)]
pub struct Signer {
    active: ArcSwapOption<ActiveIssuer>,
    /// The shared key that this process signs with: the newest one that it holds, excluding
    /// standbys.
    shared: ArcSwapOption<PersistentIssuer>,
    /// Whether the cluster has switched from per-node ES256 keys to a shared key.
    uses_shared_key: AtomicBool,
    /// Whether this process has finished its initial fetch of the shared keys. Once set, it stays
    /// set.
    has_started: AtomicBool,
    lasting: ArcSwapOption<PersistentIssuer>,
    /// The persistent key that will sign next. It is set only while no persistent key signs yet.
    upcoming: ArcSwapOption<PersistentIssuer>,
    awaits_persistent: AtomicBool,
    /// Whether this process has ever registered an in-memory key without ES256.
    omits_es256: AtomicBool,
    /// When this node was last asked for an ES256 token, in seconds since the Unix epoch.
    es256_requested_at: AtomicU64,
    peers_have_es256_clients: AtomicBool,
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

    /// The shared key that signs now.
    pub fn shared(&self) -> Option<Arc<PersistentIssuer>> {
        self.shared.load_full()
    }

    pub(crate) fn set_shared(&self, key: Option<Arc<PersistentIssuer>>) {
        self.shared.store(key);
    }

    /// Whether the cluster has switched from per-node ES256 keys to a shared key.
    pub fn uses_shared_key(&self) -> bool {
        self.uses_shared_key.load(Ordering::Acquire)
    }

    pub(crate) fn set_uses_shared_key(&self, uses: bool) {
        self.uses_shared_key.store(uses, Ordering::Release);
    }

    /// Whether this process has finished its initial fetch of the shared keys. Once true, it stays
    /// true.
    pub fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    pub(crate) fn set_started(&self) {
        self.has_started.store(true, Ordering::Release);
    }

    /// The persistent signing key that signs now.
    pub fn lasting(&self) -> Option<Arc<PersistentIssuer>> {
        self.lasting.load_full()
    }

    /// Signs a statement of this node with the ES256 key that verifiers are most likely to have.
    /// `None` without a key.
    pub fn statement(&self, sign: impl Fn(&P256SigningKey) -> String) -> Option<String> {
        if let Some(lasting) = self.shared().or_else(|| self.lasting()) {
            return Some(sign(&lasting.key));
        }
        match &self.active()?.p256 {
            Some(key) => Some(sign(key)),
            None => Some(sign(&self.upcoming()?.key)),
        }
    }

    /// Returns the next persistent key, which normally signs only after verifiers have had time to
    /// fetch it. It signs sooner if this node has no other key for ES256 tokens, not even an
    /// in-memory one.
    pub(crate) fn upcoming(&self) -> Option<Arc<PersistentIssuer>> {
        self.upcoming.load_full()
    }

    pub(crate) fn set_upcoming(&self, issuer: Option<Arc<PersistentIssuer>>) {
        self.upcoming.store(issuer);
    }

    pub(crate) fn omit_in_memory_es256(&self) {
        self.omits_es256.store(true, Ordering::Release);
    }

    /// Whether `issuer` deliberately has no ES256 key, because shared or persistent keys sign all
    /// ES256 tokens.
    pub fn is_es256_persistent(&self, issuer: &ActiveIssuer) -> bool {
        issuer.p256.is_none() && self.omits_es256.load(Ordering::Acquire)
    }

    pub(crate) fn note_es256_request(&self, now_s: u64) {
        // Write at most once a second, to avoid cache-line contention between the minting threads.
        if self.es256_requested_at.load(Ordering::Relaxed) != now_s {
            self.es256_requested_at.store(now_s, Ordering::Relaxed);
        }
    }

    /// Whether this node was asked for an ES256 token within the last day.
    pub fn has_es256_clients(&self) -> bool {
        let requested_at = self.es256_requested_at.load(Ordering::Relaxed);
        requested_at.saturating_add(RECENT_S) > SystemClock::wall_ms() / 1_000
    }

    pub(crate) fn set_peers_have_es256_clients(&self, have: bool) {
        self.peers_have_es256_clients.store(have, Ordering::Release);
    }

    /// Whether load balancers should avoid this node because it has no key for ES256 tokens. A new
    /// persistent key signs only after a wait of 30 minutes. During that wait, the node is avoided
    /// only if it or its peers were recently asked for an ES256 token.
    pub fn refuses_es256(&self, view: &View) -> bool {
        let mut keys = [self.shared(), self.lasting()].into_iter().flatten();
        let is_needed =
            || self.has_es256_clients() || self.peers_have_es256_clients.load(Ordering::Acquire);
        !keys.any(|key| key.is_open_in(view))
            && (self.uses_shared_key() || self.awaits_persistent() && is_needed())
    }

    /// Signs with this persistent signing key from now on, or with none.
    pub(crate) fn set_persistent(&self, issuer: Option<Arc<PersistentIssuer>>) {
        self.lasting.store(issuer);
        self.upcoming.store(None);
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
