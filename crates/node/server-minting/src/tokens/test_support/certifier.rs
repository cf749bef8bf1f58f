//! An issuing CA without a server around it, to measure a certificate by itself.

#![allow(clippy::unwrap_used)]

use std::{path::Path, sync::Arc, time::UNIX_EPOCH};

use chancery_admission::{IssuingCa, IssuingCaKey, WorkloadRoot};
use chancery_authority::{IssuingCaRecord, WorkloadRootRecord};
use chancery_credential::{NodeNumber, Revision};
use chancery_server_replica::test_support::key;

use super::{MinterFixture, NOW, certificate};
use crate::{
    certificates::{CertifiedCa, IssuedCertificates, SigningRequest},
    tokens::Requester,
};

/// A node that certifies the agent of a [`MinterFixture`].
pub struct CertifierFixture {
    fixture: MinterFixture,
    ca: Arc<CertifiedCa>,
    issued: IssuedCertificates,
}

impl CertifierFixture {
    /// Makes the workload root and the CA in an empty directory.
    ///
    /// # Panics
    /// When it cannot be written to.
    #[must_use]
    pub fn in_directory(directory: &Path) -> Self {
        let domain = "example.org".parse().unwrap();
        let now = UNIX_EPOCH + std::time::Duration::from_secs(NOW.wall);
        let own = IssuingCaKey::load_or_create(directory).unwrap();
        let root = WorkloadRoot::load_or_create(directory, &domain, now).unwrap();
        let offered = IssuingCa {
            certificate: Vec::new(),
            node: NodeNumber(1),
            name: "node-1".to_owned(),
            key: own.public().clone(),
            serials: Vec::new(),
            revoked: Vec::new(),
            is_gone: false,
        };
        let certified = root.certify(&[offered], &domain, now).unwrap();
        let first = certified.certificates.into_iter().next().unwrap();
        let record = Arc::new(IssuingCaRecord {
            node: first.node,
            key: own.public().clone(),
            certificate: first.certificate,
            serials: [first.serial].into(),
            revoked: Box::default(),
            is_void: false,
        });
        let root = Arc::new(WorkloadRootRecord {
            certificate: certified.root,
            crl: certified.crl,
            changed_at: Revision(1),
        });
        Self {
            fixture: MinterFixture::default(),
            ca: Arc::new(CertifiedCa::new(&own, record, root).unwrap()),
            issued: IssuedCertificates::default(),
        }
    }

    /// Certifies the key of a signing request, DER. Its record is enqueued, and dropped.
    ///
    /// # Panics
    /// When it is refused.
    #[must_use]
    pub fn certificate(&self, signing_request: &[u8]) -> Vec<u8> {
        let request = SigningRequest::parse(signing_request).unwrap();
        let requester = Requester {
            agent: &self.fixture.agent,
            key: key("billing"),
            certificate: Some(certificate()),
            certified: None,
            address: None,
            is_prefetch: false,
        };
        let minter = &self.fixture.minter;
        let issued = minter.certify(requester, &request, &[], &self.ca, &self.issued);
        minter.records.forget();
        issued.unwrap().certificate
    }
}
