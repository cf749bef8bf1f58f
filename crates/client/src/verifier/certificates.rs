//! Verifies agents' certificates: first the chain to the workload root, and then revocation, as for
//! tokens.

use std::{fmt, sync::Arc};

use chancery_credential::{
    CERTIFICATE_STATEMENT, CertificateStatement, Claims, KeyThumbprint, NodeNumber,
};
use chancery_revocation::{Standing, Verdict, validate_certificate};
use rustls::{
    RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, UnixTime},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use thiserror::Error;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

use super::{Inner, Rejected, Verifier, catching_up::CheckResult, following::CurrentView};

/// The workload root certificates that an agent's certificate must chain to.
#[derive(Clone)]
pub struct WorkloadRoots(Arc<dyn ClientCertVerifier>);

/// The error for workload root certificates that cannot be used.
#[derive(Debug, Error)]
#[error("the workload root cannot be used: {0}")]
pub struct InvalidRoots(String);

impl WorkloadRoots {
    /// Parses the contents of `workload-root.pem`.
    ///
    /// # Errors
    /// When there is no certificate in it.
    pub fn from_pem(pem: &str) -> Result<Self, InvalidRoots> {
        let invalid = |error: &dyn fmt::Display| InvalidRoots(error.to_string());
        let mut roots = RootCertStore::empty();
        for root in chancery_files::certificates(pem).map_err(|error| invalid(&error))? {
            roots.add(root).map_err(|error| invalid(&error))?;
        }
        let provider = Arc::new(aws_lc_rs::default_provider());
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map(Self)
            .map_err(|error| invalid(&error))
    }
}

impl fmt::Debug for WorkloadRoots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkloadRoots")
    }
}

/// An agent whose certificate was accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertifiedAgent {
    /// The claims of the certificate.
    pub claims: Claims,
    /// The revision and maximum staleness of the view that the certificate was checked against.
    pub standing: Standing,
}

impl Verifier {
    /// Verifies the certificate chain with which a TLS peer authenticated. Unlike a check against a
    /// revocation list, this detects suspensions and revocations immediately.
    ///
    /// # Errors
    /// [`Rejected`]: do not serve the peer.
    pub async fn verify_certificate(
        &self,
        chain: &[CertificateDer<'_>],
        roots: &WorkloadRoots,
    ) -> Result<CertifiedAgent, Rejected> {
        let now_s = self.0.clock.now().wall;
        let presented = Presented::read(chain, roots, now_s).map_err(Rejected::Untrusted)?;
        let validate = |current: &CurrentView| self.0.validate_presented(current, &presented);
        let standing = self.0.settle(validate).await?;
        Ok(presented.accepted(standing))
    }
}

impl Inner {
    fn validate_presented(
        &self,
        current: &CurrentView,
        presented: &Presented,
    ) -> CheckResult<Standing> {
        let Presented {
            statement,
            key,
            node,
        } = presented;
        let (limits, view) = (current.limits, &current.view);
        match validate_certificate(statement, key, Some(*node), limits, view, &self.clock) {
            Verdict::Valid((), standing) => CheckResult::Done(Ok(standing)),
            Verdict::Refused(reason) => CheckResult::Done(Err(Rejected::Refused(reason))),
            Verdict::Behind(behind) => CheckResult::Behind(behind),
            _ => CheckResult::Done(Err(Rejected::Stale)),
        }
    }
}

/// A peer's certificate whose chain to the workload root has been verified.
struct Presented {
    statement: CertificateStatement,
    key: KeyThumbprint,
    /// The node whose issuing CA signed the certificate.
    node: NodeNumber,
}

impl Presented {
    fn accepted(self, standing: Standing) -> CertifiedAgent {
        CertifiedAgent {
            claims: self.statement.claims,
            standing,
        }
    }

    /// Verifies the chain against `roots`, and extracts the claims, the key and the issuing node.
    fn read(
        chain: &[CertificateDer<'_>],
        roots: &WorkloadRoots,
        now_s: u64,
    ) -> Result<Self, String> {
        // The chain must have exactly one intermediate: the node's issuing CA.
        let [leaf, ca] = chain else {
            return Err(format!(
                "the certificate chain has {} certificates instead of 2",
                chain.len()
            ));
        };
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now_s));
        (roots.0)
            .verify_client_cert(leaf, std::slice::from_ref(ca), now)
            .map_err(|error| error.to_string())?;
        let parse = |der| X509Certificate::from_der(der).map_err(|error| error.to_string());
        let ((_, leaf), (_, ca)) = (parse(leaf)?, parse(ca)?);
        leaf.verify_signature(Some(ca.public_key()))
            .map_err(|error| error.to_string())?;
        let statement =
            statement_of(&leaf).ok_or("the certificate is not an agent's certificate")?;
        let number = ca.subject().iter_attributes().find_map(|attribute| {
            let is_number =
                *attribute.attr_type() == x509_parser::oid_registry::OID_X509_SERIALNUMBER;
            is_number
                .then(|| attribute.as_str().ok()?.parse().ok())
                .flatten()
        });
        let node = number.ok_or("the issuing CA's certificate has no node number")?;
        Ok(Self {
            statement,
            key: KeyThumbprint::of_spki(leaf.public_key().raw),
            node: NodeNumber(node),
        })
    }
}

/// The claims embedded in the certificate, if they agree with its X.509 fields.
fn statement_of(leaf: &X509Certificate<'_>) -> Option<CertificateStatement> {
    let is_statement = |extension: &&x509_parser::extensions::X509Extension<'_>| {
        extension
            .oid
            .iter()
            .is_some_and(|arcs| arcs.eq(CERTIFICATE_STATEMENT))
    };
    let extension = leaf.extensions().iter().find(is_statement)?;
    let statement = CertificateStatement::from_extension(extension.value).ok()?;
    let claims = &statement.claims;
    let names = leaf.subject_alternative_name().ok()??;
    let mut uris = names
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
    let is_same_agent = uris.next() == Some(claims.sub.as_str()) && uris.next().is_none();
    let is_same_id = leaf.raw_serial().strip_prefix(&[1]) == Some(claims.jti.as_bytes());
    (is_same_agent && is_same_id).then_some(statement)
}
