//! The health and readiness of this node, as reported to operators, load balancers and probes.

mod algorithms;
mod established_signing_keys;
pub mod grpc;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_authority::NodeRecord;
use chancery_consensus::Consensus;
use chancery_credential::SigningKeyNumber;
use chancery_machine::SystemClock;
use chancery_records::Recorder;
use chancery_revocation::Clock;
use chancery_server_minting::signing_keys::{ActiveSigningKey, Signer};

pub use self::{algorithms::Algorithms, established_signing_keys::EstablishedSigningKeys};

/// How long a newly started node waits for the shared ES256 key before its health report lists the
/// node's own signing key. After this time the node counts as serving, because it can mint EdDSA
/// tokens. It still does not count as ready until it can also sign with ES256.
const SHARED_KEY_WAIT: Duration = Duration::from_secs(3);

/// Whether the node is stopping.
#[derive(Debug, Clone, Default)]
pub struct Draining(Arc<AtomicBool>);

impl Draining {
    /// Marks the node as stopping.
    pub fn begin(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Reads the node's health.
#[derive(Clone)]
pub struct NodeStatus {
    pub consensus: Consensus,
    pub signer: Arc<Signer>,
    pub records: Arc<Recorder>,
    /// The configured retention period of the issuance log.
    pub records_keep: Duration,
    pub draining: Draining,
    pub oauth_drain: Arc<chancery_server_listener::caller::OauthDrain>,
    pub established_issuers: EstablishedSigningKeys,
    pub algorithms: Algorithms,
}

/// The health of the node at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Health {
    /// The node holds a read lease.
    pub fresh: bool,
    /// The node's active signing key, if it has one.
    pub signing_key: Option<SigningKeyNumber>,
    /// The signing key is younger than the rotation lead: verifiers that know keys only from a
    /// cached JWKS may not know it yet. False if it signs no tokens, because all use ES256.
    pub settling: bool,
    /// All other serving nodes also have new signing keys, after an emergency rotation or a restart
    /// of all nodes.
    pub all_settle: bool,
    /// The node has no key that may sign ES256 tokens yet.
    pub refuses_es256: bool,
    /// Writing the issuance log is lagging.
    pub records_behind: bool,
    pub draining: bool,
    /// The node only checks tokens, and so has no signing key.
    pub check_only: bool,
    /// The node is being removed from the cluster, or has been removed.
    pub leaving: bool,
}

impl Health {
    /// Whether the node can serve: it has a read lease and any signing key that it needs, and is
    /// neither shutting down nor being removed.
    pub(crate) const fn serving(self) -> bool {
        self.fresh && !self.lacks_issuer() && !self.draining && !self.leaving
    }

    /// Whether the node has no active signing key although it is not check-only.
    pub const fn lacks_issuer(self) -> bool {
        self.signing_key.is_none() && !self.check_only
    }

    /// Whether load balancers should avoid this node because verifiers may not know its new signing
    /// key. False if all nodes have new keys, so that some node stays available.
    pub const fn is_avoidable(self) -> bool {
        self.settling && !self.all_settle
    }

    /// Whether the node is ready for new callers.
    pub const fn ready(self) -> bool {
        self.serving() && !self.is_avoidable() && !self.refuses_es256 && !self.records_behind
    }
}

impl NodeStatus {
    pub fn health(&self) -> Health {
        let view = self.consensus.view();
        let fresh = view.begin().finish(&SystemClock).is_ok();
        let active = self
            .signer
            .active()
            .filter(|signing_key| signing_key.is_open_in(view) && !self.is_starting(signing_key));
        let settling = active.as_ref().filter(|signing_key| {
            self.settles(signing_key) && !self.algorithms.are_all_es256(&self.consensus)
        });
        Health {
            fresh,
            settling: settling.is_some(),
            all_settle: settling.is_some_and(|signing_key| {
                self.is_of_an_emergency(signing_key)
                    || !(self.established_issuers).any_exist(&self.consensus, self.lead_ms())
            }),
            signing_key: active.map(|signing_key| signing_key.number),
            refuses_es256: !self.is_check_only() && self.signer.refuses_es256(view),
            records_behind: self.records.is_behind(SystemClock::boot()),
            draining: self.draining.is_draining(),
            check_only: self.is_check_only(),
            leaving: self.oauth_drain.is_active()
                || self.own_record(|node| node.retiring || node.removed_at.is_some()),
        }
    }

    /// Whether this process has just registered its first signing key, and is still fetching the
    /// shared ES256 keys. Meanwhile, the health report lists no signing key. A caller that waits
    /// for a key to be listed can therefore mint both EdDSA and ES256 tokens.
    fn is_starting(&self, signing_key: &ActiveSigningKey) -> bool {
        !self.signer.has_started()
            && !signing_key.follows_another
            && SystemClock::boot().since(signing_key.known_since) < Some(SHARED_KEY_WAIT)
    }

    /// Whether this node answers checks and never mints.
    pub(crate) fn is_check_only(&self) -> bool {
        self.own_record(|node| node.check_only)
    }

    fn own_record(&self, is: impl FnOnce(&NodeRecord) -> bool) -> bool {
        let own = self.consensus.node();
        (self.consensus).read_state(|state| state.node(own).is_some_and(|node| is(node)))
    }

    /// Whether the active signing key is so new that verifiers may not have it yet. Cheap enough to
    /// call for every mint.
    pub(crate) fn is_settling(&self) -> bool {
        (self.signer).with_keys(|active, _| active.is_some_and(|key| self.settles(key)))
    }

    /// Whether `signing_key` was opened in an emergency rotation. Every process that signed at that
    /// time switched at once, as this one did.
    fn is_of_an_emergency(&self, signing_key: &ActiveSigningKey) -> bool {
        let newest = self.consensus.read_state(chancery_authority::State::epoch);
        let of_newest =
            newest.is_some_and(|newest| newest.emergency && newest.number == signing_key.epoch);
        signing_key.follows_another && of_newest
    }

    fn settles(&self, signing_key: &ActiveSigningKey) -> bool {
        let age = SystemClock.now().boot.since(signing_key.known_since);
        age.is_none_or(|age| age.as_millis() < u128::from(self.lead_ms()))
    }

    /// How long a new signing key is published before it signs in a rotation, in milliseconds.
    fn lead_ms(&self) -> u64 {
        let directory = self.consensus.directory();
        directory
            .with_settings(|it| it.rotation_lead_ms())
            .unwrap_or(0)
    }
}
