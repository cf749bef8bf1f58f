//! This node's issuing CA: its key, and the certificate that the operator's root gave it.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use chancery_admission::{AdmissionError, IssuingCaKey};
use chancery_authority::{Command, IssuingCaRecord, State, WorkloadRootRecord};
use chancery_consensus::Consensus;
use chancery_credential::{CertificateStatement, PeerPublicKey};
use chancery_keystore::CertificateKey;
use chancery_machine::SystemClock;
use rcgen::{Issuer, KeyPair};
use tracing::{info, warn};

use super::{
    signing_request::SigningRequest,
    svid::{self, DnsName},
};

/// How often the replicated state is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for registering the CA's key, and the delay before a retry.
const OFFER_WAIT: Duration = Duration::from_secs(5);

const DAY_S: u64 = 86_400;
const MONTH_S: u64 = 30 * DAY_S;

/// The issuing CA with its current certificate.
pub struct CertifiedCa {
    issuer: Issuer<'static, CertificateKey>,
    /// When the CA's certificate expires, in seconds since the Unix epoch.
    expires_at: u64,
    record: Arc<IssuingCaRecord>,
    /// The root that certified it.
    pub root: Arc<WorkloadRootRecord>,
}

impl CertifiedCa {
    pub fn new(
        key: &IssuingCaKey,
        record: Arc<IssuingCaRecord>,
        root: Arc<WorkloadRootRecord>,
    ) -> Result<Self, rcgen::Error> {
        let key = key.for_certificates();
        let key = key.map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&record.certificate)
            .map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
        let expires_at = certificate.validity().not_after.timestamp();
        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&record.certificate.to_vec().into(), key)?,
            expires_at: u64::try_from(expires_at).unwrap_or(0),
            record,
            root,
        })
    }

    /// Its certificate, DER.
    pub fn certificate(&self) -> &[u8] {
        &self.record.certificate
    }

    /// Signs a certificate with this statement.
    pub fn sign(
        &self,
        statement: &CertificateStatement,
        names: &[DnsName],
        request: &SigningRequest,
    ) -> Result<Vec<u8>, rcgen::Error> {
        svid::certificate(statement, names, request, &self.issuer)
    }

    /// Issues a certificate for the node's own key under `id`, valid from `now_s` for `seconds`, or
    /// until the CA expires. Returns the certificate and its expiry.
    pub fn certify_node(
        &self,
        id: &str,
        key: &KeyPair,
        now_s: u64,
        seconds: u64,
    ) -> Result<(Vec<u8>, u64), rcgen::Error> {
        let expires_at = now_s.saturating_add(seconds).min(self.expires_at);
        let signed = svid::certificate_of_node(id, key, now_s, expires_at, &self.issuer);
        Ok((signed?, expires_at))
    }

    pub const fn issuer(&self) -> &Issuer<'static, CertificateKey> {
        &self.issuer
    }
}

/// The node's issuing CA. Requests read it without waiting.
pub struct IssuingCa {
    /// The directory that holds the CA's private key.
    directory: PathBuf,
    key: ArcSwap<IssuingCaKey>,
    certified: ArcSwapOption<CertifiedCa>,
}

impl IssuingCa {
    pub fn new(directory: &Path) -> Result<Self, AdmissionError> {
        Ok(Self {
            directory: directory.to_owned(),
            key: ArcSwap::from_pointee(IssuingCaKey::load_or_create(directory)?),
            certified: ArcSwapOption::empty(),
        })
    }

    /// The CA, if the workload root has certified it. `None` in the last hour of the CA's
    /// certificate, because agents' certificates would expire with it.
    pub fn certified(&self) -> Option<Arc<CertifiedCa>> {
        let now_s = SystemClock::wall_ms() / 1_000;
        let certified = self.certified.load_full();
        certified.filter(|ca| ca.expires_at > now_s.saturating_add(3_600))
    }

    /// Registers the CA's key with the cluster, and watches for its certificate. Never returns.
    pub async fn run(self: Arc<Self>, consensus: Consensus) {
        let node = consensus.node();
        let mut warned_at = 0;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if consensus.is_pooled() {
                continue;
            }
            let read = |state: &State| {
                let ca = state.issuing_ca(node).cloned();
                let root = state.workload_root().cloned();
                (ca, root)
            };
            let (ca, root) = consensus.read_state(read);
            let key = self.key.load_full();
            let own = ca.filter(|ca| ca.key == *key.public());
            match (own, root) {
                (None, _) => offer(&consensus, key.public()).await,
                (Some(ca), _) if ca.is_void => self.renew_key(),
                (Some(ca), Some(root)) if !ca.certificate.is_empty() => self.follow(ca, root),
                (_, root) => {
                    self.certified.store(None);
                    if root.is_some() {
                        // Agents expect this node to have a CA certificate, so report a missing one
                        // as expired.
                        metrics::gauge!("chancery_issuing_ca_remaining_seconds").set(0.0);
                    }
                }
            }
            self.warn_of_expiry(&mut warned_at);
        }
    }

    /// Makes another key, because this node was revoked and readmitted since it made this one.
    fn renew_key(&self) {
        self.certified.store(None);
        match IssuingCaKey::renew(&self.directory) {
            Ok(key) => self.key.store(Arc::new(key)),
            Err(error) => warn!(%error, "could not create a new key for this node's issuing CA"),
        }
    }

    /// Updates the CA certificate's expiry gauge, and warns daily from 30 days before it expires.
    fn warn_of_expiry(&self, warned_at: &mut u64) {
        let now_s = SystemClock::wall_ms() / 1_000;
        let Some(ca) = self.certified.load_full() else {
            return;
        };
        let left = ca.expires_at.saturating_sub(now_s);
        #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
        metrics::gauge!("chancery_issuing_ca_remaining_seconds").set(left as f64);
        if left < MONTH_S && now_s.abs_diff(*warned_at) > DAY_S {
            *warned_at = now_s;
            let days = left / DAY_S;
            warn!(
                days,
                "the certificate of this node's issuing CA expires soon or has expired, and \
                 without it the node cannot issue certificates to agents: an admin must run \
                 `chancery workload-root renew`"
            );
        }
    }

    /// Signs with this certificate from now on.
    fn follow(&self, record: Arc<IssuingCaRecord>, root: Arc<WorkloadRootRecord>) {
        let present = self.certified.load();
        let is_same = |ca: &Arc<CertifiedCa>| ca.record == record && ca.root == root;
        if present.as_ref().is_some_and(is_same) {
            return;
        }
        match CertifiedCa::new(&self.key.load(), record, root) {
            Ok(certified) => {
                info!("this node can issue certificates to agents");
                self.certified.store(Some(Arc::new(certified)));
            }
            Err(error) => warn!(%error, "the certificate of this node's issuing CA cannot be used"),
        }
    }
}

async fn offer(consensus: &Consensus, key: &PeerPublicKey) {
    let command = Command::OfferIssuingCa {
        node: consensus.node(),
        key: key.clone(),
    };
    let offered = consensus.propose_own(command, "its issuing CA", OFFER_WAIT);
    let Err(why) = offered.await else { return };
    warn!(
        why,
        "could not register the key of this node's issuing CA; trying again"
    );
    tokio::time::sleep(OFFER_WAIT).await;
}
