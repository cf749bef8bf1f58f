//! Callers that authenticate as an agent with a certificate that a node issued, instead of a
//! registered key.
//!
//! Until it expires, such a certificate represents the registered key that obtained it. Suspending
//! or removing that key, its instance or its agent also blocks the caller. The certificate cannot
//! be used to obtain anything that outlives it (`chancery_authority::TABLE`).

use std::sync::Arc;

use chancery_authority::Evidence;
use chancery_credential::{CERTIFICATE_STATEMENT, CertificateStatement, Claims, KeyThumbprint};
use chancery_revocation::{Reason, Verdict};
use rustls::pki_types::CertificateDer;

use super::{Identity, callers::Callers};
use crate::tls::CallerKey;

/// A connection's X.509-SVID, as validated when the connection opened. Each mint validates it
/// again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertifiedCaller {
    /// The registered key by which the certificate was obtained.
    pub key: KeyThumbprint,
    /// What the certificate says.
    pub claims: Claims,
    /// Why the certificate is invalid, if it is.
    pub invalid_reason: Option<Reason>,
}

impl CertifiedCaller {
    /// Whether the certificate was issued to this agent and instance. The key that obtained it may
    /// have been reassigned since.
    #[must_use]
    pub fn names(&self, identity: &Identity) -> bool {
        let Identity::Agent { id, instance } = identity else {
            return false;
        };
        *id == self.claims.sub && self.claims.instance() == *instance
    }
}

impl Callers {
    /// Validates a connection's certificate as an X.509-SVID. `None` if its key is itself
    /// registered, or if this cluster did not issue it.
    pub async fn certified(
        &self,
        certificate: &CertificateDer<'_>,
        proved: &CallerKey,
    ) -> Option<Arc<CertifiedCaller>> {
        let statement = statement_of(certificate)?;
        let registry = self.registry();
        if registry
            .look_up(&Evidence::RegisteredKey(proved.key))
            .is_some()
        {
            return None;
        }
        let mut verdict = registry.validate_certificate(&statement, &proved.key);
        // It may have been issued by another node a moment ago.
        if matches!(verdict, Verdict::Behind(_) | Verdict::Stale) && registry.catch_up().await {
            verdict = registry.validate_certificate(&statement, &proved.key);
        }
        let invalid_reason = match verdict {
            Verdict::Valid(..) => None,
            Verdict::Refused(Reason::BadSignature) => return None,
            Verdict::Refused(reason) => Some(reason),
            // This node does not know whether it is genuine.
            _ => return None,
        };
        Some(Arc::new(CertifiedCaller {
            key: statement.obtained_by,
            claims: statement.claims,
            invalid_reason,
        }))
    }
}

fn statement_of(certificate: &CertificateDer<'_>) -> Option<CertificateStatement> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let mut extensions = parsed.extensions().iter();
    let extension = extensions.find(|extension| {
        let arcs = extension.oid.iter();
        arcs.is_some_and(|arcs| arcs.eq(CERTIFICATE_STATEMENT))
    })?;
    CertificateStatement::from_extension(extension.value).ok()
}
