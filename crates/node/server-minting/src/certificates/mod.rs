//! Certificates for agents (X.509-SVIDs), which this node's issuing CA signs.
//!
//! ```text
//! key file ─► registered in the Raft log ─► certified by the operator's workload root ─► signs
//! ```

#[cfg(any(test, fuzzing))]
pub mod fuzz_targets;
mod issuing_ca;
mod revocation_list;
mod signing_request;
mod svid;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use chancery_admission::AdmissionError;
use chancery_consensus::Consensus;
use chancery_machine::SystemClock;
use chancery_records::Filter;
use tracing::warn;

pub use issuing_ca::CertifiedCa;
pub use revocation_list::CrlError;
pub use signing_request::SigningRequest;
pub use svid::{AUDIENCE, DnsName};

use issuing_ca::IssuingCa;
use revocation_list::RevocationList;

use crate::issued::IssuedCredentials;

/// The unexpired certificates that this node has issued, from which its revocation list is built.
pub(crate) type IssuedCertificates = IssuedCredentials<()>;

/// What a node needs to certify agents.
pub struct Certificates {
    ca: Arc<IssuingCa>,
    pub issued: Arc<IssuedCertificates>,
    pub list: RevocationList,
}

impl Certificates {
    /// Loads the issuing CA's key from `directory`, or creates it there.
    pub fn new(directory: &Path, consensus: &Consensus) -> Result<Self, AdmissionError> {
        let ca = Arc::new(IssuingCa::new(directory)?);
        let issued = Arc::new(IssuedCertificates::default());
        Ok(Self {
            list: RevocationList::new(consensus.clone(), ca.clone(), issued.clone()),
            ca,
            issued,
        })
    }

    /// The issuing CA, if the workload root has certified it.
    pub fn ca(&self) -> Option<Arc<CertifiedCa>> {
        self.ca.certified()
    }

    /// Loads earlier certificates from the issuance log in `records`, registers the issuing CA's
    /// key, and watches for its certificate. Never returns. No revocation list is served until the
    /// log has been read.
    pub async fn run(self: Arc<Self>, records: PathBuf, consensus: Consensus) {
        let issued = self.issued.clone();
        // After a restart the local clock may be ahead, which would hide unexpired certificates.
        let wall_clock_ms = consensus.read_state(chancery_authority::State::wall_clock_ms);
        let recalled = tokio::task::spawn_blocking(move || {
            let now_s = SystemClock::wall_ms().min(wall_clock_ms) / 1_000;
            let filter = Filter {
                audience: Some(AUDIENCE.to_owned()),
                ..Filter::default()
            };
            let recalled = issued.recall(&records, filter, |_| (), now_s, SystemClock::boot());
            if let Err(why) = recalled {
                warn!(
                    why,
                    "this node's issuance log is damaged: some revoked certificates may be missing \
                     from the revocation list until they expire"
                );
            }
            issued.set_loaded();
        });
        let (_, ()) = tokio::join!(recalled, self.ca.clone().run(consensus));
    }
}
