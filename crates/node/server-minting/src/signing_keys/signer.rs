//! The current signing keys, which each mint reads.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use arc_swap::ArcSwapOption;
use chancery_authority::SigningKeyRecord;
use chancery_credential::{
    Claims, EpochNumber, ExtraClaims, Malformed, P256SigningKey, Revision, SigningKey,
    SigningKeyNumber, StatusReference,
};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, SigningKeyState, View};

/// For how many seconds after a request for an ES256 token the node counts as having ES256 clients.
const RECENT_S: u64 = 24 * 3_600;

/// A signing key of this process. It is wiped when the last mint that holds it is done.
#[derive(Debug)]
pub struct ActiveSigningKey {
    pub number: SigningKeyNumber,
    pub epoch: EpochNumber,
    /// The revision at which it was opened: no token under it has a smaller `rev`.
    pub opened_at: Revision,
    /// When this process applied the command that registered the signing key: verifiers can know it
    /// from then on. In a planned rotation it starts to sign a lead later; at the start of a
    /// process it signs at once, and the node is settling.
    pub known_since: BootTime,
    /// Whether this process signed with another signing key before.
    pub follows_another: bool,
    /// Signs with EdDSA.
    pub ed25519: SigningKey,
}

impl ActiveSigningKey {
    /// A token that is signed with EdDSA.
    pub fn token(
        &self,
        claims: &Claims,
        status: Option<&StatusReference>,
        extra: &ExtraClaims,
    ) -> Result<String, Malformed> {
        self.ed25519.token_with(claims, status, extra)
    }

    /// Whether the signing key is active in `view`: it may have been revoked or retired a moment
    /// ago.
    pub fn is_open_in(&self, view: &View) -> bool {
        view.signing_key(self.number)
            .is_some_and(|signing_key| signing_key.state == SigningKeyState::Open)
    }
}

/// A shared key, which outlives this process. It signs only with ES256.
#[derive(Debug)]
pub struct PersistentSigningKey {
    pub number: SigningKeyNumber,
    pub opened_at: Revision,
    pub key: P256SigningKey,
}

impl PersistentSigningKey {
    pub(crate) const fn new(record: &SigningKeyRecord, key: P256SigningKey) -> Self {
        Self {
            number: record.number,
            opened_at: record.opened_at,
            key,
        }
    }

    /// Whether the key is still active according to `view`. A key that this process holds may have
    /// been revoked or retired a moment ago.
    pub fn is_open_in(&self, view: &View) -> bool {
        (view.signing_key(self.number))
            .is_some_and(|signing_key| signing_key.state == SigningKeyState::Open)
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
    active: ArcSwapOption<ActiveSigningKey>,
    /// The shared key that this process signs with: the newest one that it holds, excluding
    /// standbys.
    shared: ArcSwapOption<PersistentSigningKey>,
    /// Whether this process has finished its initial fetch of the shared keys. Once set, it stays
    /// set.
    has_started: AtomicBool,
    /// When this node was last asked for an ES256 token, in seconds since the Unix epoch.
    es256_requested_at: AtomicU64,
    has_signed: AtomicBool,
}

impl Signer {
    /// The signing key that signs now; `None` before the first and after a revocation.
    pub fn active(&self) -> Option<Arc<ActiveSigningKey>> {
        self.active.load_full()
    }

    /// Like [`Self::active`] and [`Self::shared`], but changes no reference count, which all threads
    /// would share.
    pub fn with_keys<T>(
        &self,
        read: impl FnOnce(Option<&ActiveSigningKey>, Option<&PersistentSigningKey>) -> T,
    ) -> T {
        read(self.active.load().as_deref(), self.shared.load().as_deref())
    }

    /// Signs with `signing_key` from now on, and returns the previous one.
    pub(crate) fn switch_to(&self, signing_key: ActiveSigningKey) -> Option<SigningKeyNumber> {
        self.has_signed.store(true, Ordering::Release);
        self.active
            .swap(Some(Arc::new(signing_key)))
            .map(|previous| previous.number)
    }

    /// Whether this process ever had an active signing key.
    pub(crate) fn has_signed(&self) -> bool {
        self.has_signed.load(Ordering::Acquire)
    }

    /// The shared key that signs now.
    pub fn shared(&self) -> Option<Arc<PersistentSigningKey>> {
        self.shared.load_full()
    }

    pub(crate) fn set_shared(&self, key: Option<Arc<PersistentSigningKey>>) {
        self.shared.store(key);
    }

    /// Whether this process has finished its initial fetch of the shared keys. Once true, it stays
    /// true.
    pub fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    pub(crate) fn set_started(&self) {
        self.has_started.store(true, Ordering::Release);
    }

    /// Signs a statement of this node with the shared key. `None` without that key.
    pub fn statement(&self, sign: impl Fn(&P256SigningKey) -> String) -> Option<String> {
        self.shared().map(|shared| sign(&shared.key))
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

    /// Whether load balancers should avoid this node because it has no key for ES256 tokens.
    pub fn refuses_es256(&self, view: &View) -> bool {
        !self.shared().is_some_and(|key| key.is_open_in(view))
    }

    /// Drops the active in-memory signing key, and returns its number. The shared key stays.
    pub fn clear(&self) -> Option<SigningKeyNumber> {
        self.active.swap(None).map(|previous| previous.number)
    }
}
