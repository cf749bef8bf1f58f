//! The certificate authorities that issue workload certificates: the operator's root CA, and below
//! it one issuing CA per node. Only their public parts are stored here.

mod transitions;

use std::sync::Arc;

use chancery_credential::{KeyThumbprint, NodeNumber, PeerPublicKey, Revision};

use crate::bounds::{MAX_CA_CERTIFICATE_BYTES, MAX_CRL_BYTES, MAX_NODES};
use crate::command::rejection::{Reason, Rejection};
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

/// The issuing CA of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuingCaRecord {
    /// The CA's node, which is the primary key. The node is on record, but may have been removed.
    pub node: NodeNumber,
    /// The CA's public key. The node generated the key pair.
    pub key: PeerPublicKey,
    /// Its certificate, DER; empty until an admin had it certified.
    pub certificate: Box<[u8]>,
    /// The serial numbers of all certificates that the key was given, the newest last: if the node is
    /// revoked, the root revokes them. At most 64.
    pub serials: Box<[[u8; 16]]>,
    /// The certificate serial numbers of the node's previous keys, which the root always revokes.
    /// At most 64.
    pub revoked: Box<[[u8; 16]]>,
    /// Whether the key may never be certified again, because its node was revoked after creating
    /// it.
    pub is_void: bool,
}

/// The root that certifies the issuing CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkloadRootRecord {
    /// Its certificate, DER.
    pub certificate: Box<[u8]>,
    /// Its newest revocation list, DER.
    pub crl: Box<[u8]>,
    /// The revision of the last change. Never after the applied revision.
    pub changed_at: Revision,
}

/// The workload root's certificate, with the revocation list and issuing CA certificates that an
/// admin signed with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkloadCertification {
    /// The root's certificate, DER.
    pub root: Box<[u8]>,
    /// Its revocation list, DER.
    pub crl: Box<[u8]>,
    /// The certificates that the root has just signed for the nodes' issuing CAs.
    pub certificates: Vec<IssuingCaCertificate>,
}

/// A certificate for an issuing CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuingCaCertificate {
    /// The node of the CA.
    pub node: NodeNumber,
    /// The key that it is for.
    pub key: KeyThumbprint,
    /// Its serial number.
    pub serial: [u8; 16],
    /// The issuing CA's certificate, in DER.
    pub certificate: Box<[u8]>,
}

impl WorkloadCertification {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let is_certificate = |der: &[u8]| !der.is_empty() && der.len() <= MAX_CA_CERTIFICATE_BYTES;
        let is_sound = is_certificate(&self.root)
            && !self.crl.is_empty()
            && self.crl.len() <= MAX_CRL_BYTES
            && self.certificates.len() <= MAX_NODES
            && (self.certificates.iter()).all(|it| is_certificate(&it.certificate));
        if is_sound {
            Ok(())
        } else {
            let why = "a certificate or a revocation list is missing or too long";
            Err(Rejection::new(Reason::CertificationInvalid, why))
        }
    }
}

impl IssuingCaRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            node,
            key,
            certificate,
            serials,
            revoked,
            is_void,
        } = self;
        out.u64(node.0);
        out.fixed(key.spki());
        out.bytes(certificate);
        out.list(serials, |out, serial| out.fixed(serial));
        out.list(revoked, |out, serial| out.fixed(serial));
        out.flag(*is_void);
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        ensure(
            self.certificate.len() <= MAX_CA_CERTIFICATE_BYTES && state.node(self.node).is_some(),
            format_args!("the stored issuing CA of node {} is invalid", self.node),
        )
    }
}

impl WorkloadRootRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            certificate,
            crl,
            changed_at,
        } = self;
        out.bytes(certificate);
        out.bytes(crl);
        out.u64(changed_at.0);
    }
}

impl State {
    /// The issuing CA of a node; none until the node has offered its key.
    #[must_use]
    pub fn issuing_ca(&self, node: NodeNumber) -> Option<&Arc<IssuingCaRecord>> {
        self.tables.issuing_cas.get(&node)
    }

    /// Every issuing CA, in order of the nodes.
    pub fn issuing_cas(&self) -> impl Iterator<Item = &Arc<IssuingCaRecord>> {
        self.tables.issuing_cas.values()
    }

    /// The root of the issuing CAs; none until an admin has made it known.
    #[must_use]
    pub const fn workload_root(&self) -> Option<&Arc<WorkloadRootRecord>> {
        self.tables.workload_root.as_ref()
    }
}
