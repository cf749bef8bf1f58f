//! Signs and renews node certificates. During a replacement of the root CA, a renewal keeps the
//! node at its current `ChainStage`, and `advance_chain` moves it to a later stage.

use std::time::{Duration, SystemTime};

use chancery_credential::{PeerPublicKey, PrincipalName};
use time::OffsetDateTime;
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use super::{
    admitted::JoinBundle,
    error::AdmissionError,
    request::NodeRequest,
    root::{Root, crypto, der_of},
    server_names::{SubjectName, missing_names, names_of},
};

/// The stage that a node's certificate chain has reached in a replacement of the root CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChainStage {
    /// The previous root signed the node's certificate.
    Previous,
    /// The current root signed the node's certificate. The chain has a cross-certificate, so
    /// clients that trust only the previous root accept it too.
    CrossSigned,
    /// The current root signed the node's certificate, and only clients that trust the current root
    /// accept it.
    Current,
}

/// The server certificate that a node has now.
#[derive(Debug, Clone, Copy)]
pub struct NodeCertificate<'a> {
    /// The chain in PEM, leaf first.
    pub chain: &'a str,
    /// The node's name.
    pub name: &'a PrincipalName,
    /// The node's address for clients, `host:port`.
    pub api_address: &'a str,
}

impl Root {
    /// The stage of a node's certificate chain.
    ///
    /// # Errors
    /// [`AdmissionError::OtherRoot`] if neither this root nor the previous one signed it.
    pub fn stage_of(&self, chain: &str) -> Result<ChainStage, AdmissionError> {
        let der = der_of(chain)?;
        let (_, leaf) = parse_x509_certificate(&der).map_err(crypto)?;
        if is_signed_by(&leaf, &self.certificate)? {
            return Ok(match tail_of(chain)?.is_empty() {
                true => ChainStage::Current,
                false => ChainStage::CrossSigned,
            });
        }
        match &self.previous {
            Some(previous) if is_signed_by(&leaf, &previous.certificate)? => {
                Ok(ChainStage::Previous)
            }
            _ => Err(AdmissionError::OtherRoot),
        }
    }

    /// Signs a new node's certificate with the same issuer and cross-certificates as
    /// `member_chain`, an existing member's chain. Returns the new chain, and the root certificates
    /// for the join bundle.
    ///
    /// # Errors
    /// As [`Self::stage_of`] and [`Self::sign`].
    pub fn sign_like(
        &self,
        member_chain: &str,
        request: &NodeRequest,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<(String, String), AdmissionError> {
        let node = NodeCertificate {
            chain: member_chain,
            name: request.name(),
            api_address: request.api_address(),
        };
        self.for_bundle(node, request.server_key(), names, now)
    }

    /// Returns a copy of the join bundle `previous` with a new 90-day server certificate.
    ///
    /// # Errors
    /// As [`Self::stage_of`] and [`Self::sign`].
    pub fn renew(
        &self,
        previous: &JoinBundle,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<JoinBundle, AdmissionError> {
        let (server_certificate_chain, root_certificate) =
            self.for_bundle(previous.certificate(), &previous.server_key()?, names, now)?;
        Ok(JoinBundle {
            server_certificate_chain,
            root_certificate,
            ..previous.clone()
        })
    }

    /// Renews a node's certificate for 90 days. The new certificate keeps the key, names, issuer
    /// and cross-certificates, and adds any missing `required` names. Returns `None` if the current
    /// certificate already has those names, and is valid for longer than `enough`.
    ///
    /// # Errors
    /// [`AdmissionError::NotSwitched`] if the renewal needs the previous root's key, which is gone.
    /// Otherwise as [`Self::stage_of`] and [`Self::sign`].
    pub fn renew_chain(
        &self,
        node: NodeCertificate<'_>,
        required: &[SubjectName],
        enough: Duration,
        now: SystemTime,
    ) -> Result<Option<String>, AdmissionError> {
        self.stage_of(node.chain)?;
        let leaf = Leaf::of(node.chain)?;
        let missing = missing_names(node.chain, required)?;
        let left = leaf.not_after - OffsetDateTime::from(now).unix_timestamp();
        if missing.is_empty() && u64::try_from(left).is_ok_and(|left| left > enough.as_secs()) {
            return Ok(None);
        }
        let names = [leaf.names, missing].concat();
        self.certify_like(node, &leaf.key, &names, now).map(Some)
    }

    /// Issues a certificate that moves the node to `stage` of a root replacement. Returns `None` if
    /// the node has already reached that stage.
    ///
    /// # Errors
    /// As [`Self::stage_of`] and [`Self::sign`].
    pub fn advance_chain(
        &self,
        node: NodeCertificate<'_>,
        stage: ChainStage,
        now: SystemTime,
    ) -> Result<Option<String>, AdmissionError> {
        if self.stage_of(node.chain)? >= stage {
            return Ok(None);
        }
        let Leaf { key, names, .. } = Leaf::of(node.chain)?;
        let leaf = self.certify(node.name, node.api_address, &key, &names, now)?;
        Ok(Some(match stage {
            ChainStage::Current => leaf,
            _ => self.with_rotation_chain(leaf),
        }))
    }

    /// Signs a certificate with the same issuer and cross-certificates as `node.chain`.
    fn certify_like(
        &self,
        node: NodeCertificate<'_>,
        key: &PeerPublicKey,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<String, AdmissionError> {
        let certify = |root: &Self| root.certify(node.name, node.api_address, key, names, now);
        match (self.stage_of(node.chain)?, &self.previous) {
            (ChainStage::Previous, Some(previous)) => certify(&previous.open()?),
            _ => Ok(certify(self)? + &tail_of(node.chain)?),
        }
    }

    /// Signs a certificate for a join bundle, and returns its chain and the root certificates to
    /// trust. It is signed by the same root as `node.chain`. If that is the previous root and its
    /// private key is gone, the current root signs instead, so that the node still gets a
    /// certificate.
    pub(crate) fn for_bundle(
        &self,
        node: NodeCertificate<'_>,
        key: &PeerPublicKey,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<(String, String), AdmissionError> {
        let chain = match self.certify_like(node, key, names, now) {
            Err(AdmissionError::NotSwitched) => {
                let leaf = self.certify(node.name, node.api_address, key, names, now)?;
                self.with_rotation_chain(leaf)
            }
            chain => chain?,
        };
        let roots = match self.stage_of(&chain)? {
            ChainStage::Previous => self.trusted_pem(),
            _ => self.certificate.clone(),
        };
        Ok((chain, roots))
    }
}

impl JoinBundle {
    /// The node's server certificate.
    #[must_use]
    pub fn certificate(&self) -> NodeCertificate<'_> {
        NodeCertificate {
            chain: &self.server_certificate_chain,
            name: &self.name,
            api_address: &self.api_address,
        }
    }
}

impl NodeCertificate<'_> {
    /// The DNS names and IP addresses in the certificate.
    ///
    /// # Errors
    /// The certificate is malformed.
    pub fn names(self) -> Result<Vec<SubjectName>, AdmissionError> {
        Ok(Leaf::of(self.chain)?.names)
    }
}

/// The parts of a server certificate that a renewal needs.
#[derive(Debug)]
pub struct Leaf {
    /// The certified key.
    pub key: PeerPublicKey,
    /// The DNS names and IP addresses.
    pub names: Vec<SubjectName>,
    /// The expiry, in seconds since 1970.
    pub not_after: i64,
}

impl Leaf {
    /// Reads the first certificate in `chain`.
    ///
    /// # Errors
    /// The certificate is malformed.
    pub fn of(chain: &str) -> Result<Self, AdmissionError> {
        let der = der_of(chain)?;
        let (_, leaf) = parse_x509_certificate(&der).map_err(crypto)?;
        Ok(Self {
            key: PeerPublicKey::from_spki(leaf.public_key().raw).map_err(crypto)?,
            names: names_of(&leaf)?,
            not_after: leaf.validity().not_after.timestamp(),
        })
    }
}

/// Whether one of `roots` has signed a certificate in `chain`. Both are in PEM. This finds a chain from
/// another root CA, and does not validate it.
#[must_use]
pub fn leads_to_root(chain: &str, roots: &str) -> bool {
    let [chain, roots] =
        [chain, roots].map(|pem| chancery_files::certificates(pem).unwrap_or_default());
    let [chain, roots] = [&chain, &roots].map(|all| {
        Vec::from_iter(
            all.iter()
                .filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)),
        )
    });
    chain.iter().any(|certificate| {
        (roots.iter()).any(|root| {
            certificate
                .verify_signature(Some(root.public_key()))
                .is_ok()
        })
    })
}

/// The certificates that follow the node's own, in PEM.
fn tail_of(chain: &str) -> Result<String, AdmissionError> {
    let certificates = pem::parse_many(chain).map_err(crypto)?;
    Ok(certificates.iter().skip(1).map(pem::encode).collect())
}

/// Whether the key of the first certificate in `pem` signed `certificate`.
pub(super) fn is_signed_by(
    certificate: &X509Certificate<'_>,
    pem: &str,
) -> Result<bool, AdmissionError> {
    let issuer = der_of(pem)?;
    let (_, issuer) = parse_x509_certificate(&issuer).map_err(crypto)?;
    let signed = certificate.verify_signature(Some(issuer.public_key()));
    Ok(signed.is_ok())
}

#[cfg(test)]
mod tests;
