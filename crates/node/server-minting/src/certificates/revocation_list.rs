//! The certificate revocation list (RFC 5280 §5) of this node's issuing CA, for standard X.509
//! verifiers.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use chancery_admission::crl_number;
use chancery_consensus::Consensus;
use chancery_credential::Revision;
use chancery_machine::SystemClock;
use chancery_revocation::Stale;
use parking_lot::Mutex;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use thiserror::Error;

use super::{
    IssuedCertificates,
    issuing_ca::{CertifiedCa, IssuingCa},
    svid::{BACKDATED, serial},
};

/// How long a list can be used. It outlasts every certificate: when the node is down, verifiers
/// that have its last list go on accepting those that it certified.
const VALID: Duration = Duration::from_secs(2 * 3_600);
/// After how long the list is rebuilt although nothing was revoked.
const RENEWED_AFTER: Duration = Duration::from_secs(600);

/// The minimum interval between rebuilds. Anyone can request the list, and a rebuild may check a
/// million certificates.
const MIN_REBUILD_INTERVAL: Duration = Duration::from_secs(1);

/// Why there is no list now.
#[derive(Debug, Error)]
pub enum CrlError {
    #[error("this node has no read lease, so its state may be out of date: try another node")]
    Stale,
    #[error("this node does not issue certificates to agents, or is not ready to issue them yet")]
    NotCertifying,
    #[error("could not sign the certificate revocation list: {0}")]
    NotSigned(#[from] rcgen::Error),
}

impl From<Stale> for CrlError {
    fn from(Stale: Stale) -> Self {
        Self::Stale
    }
}

/// A list, and what it was made from.
struct CachedCrl {
    ca: Arc<CertifiedCa>,
    revision: Revision,
    at: SystemTime,
    der: Arc<[u8]>,
}

/// Builds and caches the certificate revocation list of this node's issuing CA.
pub struct RevocationList {
    consensus: Consensus,
    ca: Arc<IssuingCa>,
    issued: Arc<IssuedCertificates>,
    made: Mutex<Option<CachedCrl>>,
}

impl RevocationList {
    pub const fn new(
        consensus: Consensus,
        ca: Arc<IssuingCa>,
        issued: Arc<IssuedCertificates>,
    ) -> Self {
        Self {
            consensus,
            ca,
            issued,
            made: Mutex::new(None),
        }
    }

    /// The list in DER. Verifiers accept it for hours, so a partitioned node must not sign one.
    pub fn der(&self) -> Result<Arc<[u8]>, CrlError> {
        let view = self.consensus.view();
        let (der, _) = view.answer(&SystemClock, |_| self.present_or_new())?;
        Ok(der)
    }

    fn present_or_new(&self) -> Result<Arc<[u8]>, CrlError> {
        let ca = self.ca.certified().filter(|_| self.issued.is_loaded());
        let ca = ca.ok_or(CrlError::NotCertifying)?;
        let revision = self.consensus.view().view_revision();
        let now = SystemTime::now();
        let mut made = self.made.lock();
        let is_present = |made: &&CachedCrl| {
            let age = now.duration_since(made.at).unwrap_or(RENEWED_AFTER);
            let lasts = if made.revision == revision {
                RENEWED_AFTER
            } else {
                MIN_REBUILD_INTERVAL
            };
            Arc::ptr_eq(&made.ca, &ca) && age < lasts
        };
        if let Some(present) = made.as_ref().filter(is_present) {
            return Ok(present.der.clone());
        }
        *made = None;
        // Do not cache a list built from stale state: the node may get a new read lease at any
        // moment.
        let view = self.consensus.view();
        let (der, _) = view.answer(&SystemClock, |_| Ok::<_, CrlError>(self.make(&ca, now)?))?;
        let der: Arc<[u8]> = der.into();
        *made = Some(CachedCrl {
            ca,
            revision,
            at: now,
            der: der.clone(),
        });
        Ok(der)
    }

    fn make(&self, ca: &CertifiedCa, now: SystemTime) -> Result<Vec<u8>, rcgen::Error> {
        let view = self.consensus.view();
        let issued = self.issued.list(&(), SystemClock::boot());
        let issued = issued.unwrap_or_default();
        let revoked = issued
            .iter()
            .filter(|credential| credential.is_revoked(view, &SystemClock));
        let revoked = revoked.map(|certificate| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&serial(certificate.id)),
            revocation_time: (now - BACKDATED).into(),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: (now - BACKDATED).into(),
            next_update: (now + VALID).into(),
            crl_number: crl_number(now),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(ca.issuer())?.der().to_vec())
    }
}
