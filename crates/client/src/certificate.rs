//! Requests X.509 certificates for agents.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chancery_wire::v1::{self, certificate_service_client::CertificateServiceClient};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use zeroize::Zeroizing;

use crate::{call::Idempotence, client::Client, error::Error};

/// An agent's certificate (X.509-SVID) and its private key, for TLS with other programs. To verify
/// it, a peer needs only the workload root certificate.
pub struct CertifiedKey {
    /// The private key, PKCS #8 in PEM. A secret.
    pub key: Zeroizing<String>,
    /// The agent's certificate, followed by the issuing CA's certificate, in PEM.
    pub chain: String,
    /// The certificate of the workload root, in PEM.
    pub root: String,
    /// How long to wait before renewing the certificate: half of its lifetime.
    pub renew_after: Duration,
    /// When the certificate expires.
    pub expires_at: SystemTime,
    /// The id with which to revoke the certificate, in the same way as a token.
    pub token_id: String,
}

impl Client {
    /// Generates a P-256 key, and requests a certificate for it as the calling agent. For each of
    /// `dns_names`, the agent needs a grant with the audience `dns:NAME` and the scope
    /// `certificate`.
    ///
    /// # Errors
    /// As [`Self::call`], or if key generation fails.
    pub async fn certify(&self, dns_names: &[&str]) -> Result<CertifiedKey, Error> {
        let generate = |error: rcgen::Error| Error::Entropy(error.to_string());
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .map(Zeroizing::new)
            .map_err(generate)?;
        let request = CertificateParams::default()
            .serialize_request(&*key)
            .map_err(generate)?;
        let request = v1::IssueCertificateRequest {
            signing_request: request.der().to_vec(),
            dns_names: dns_names.iter().map(ToString::to_string).collect(),
        };
        let issued: v1::IssueCertificateResponse = self
            .call(Idempotence::Repeatable, |attempt| {
                let request = request.clone();
                async move { CertificateServiceClient::new(attempt).issue(request).await }
            })
            .await?;
        let pem = |der: Vec<u8>| pem::encode(&pem::Pem::new("CERTIFICATE", der));
        let at = |seconds: u64| UNIX_EPOCH + Duration::from_secs(seconds);
        let half = issued.expires_at.saturating_sub(issued.issued_at) / 2;
        Ok(CertifiedKey {
            key: Zeroizing::new(key.serialize_pem()),
            chain: issued.chain.into_iter().map(pem).collect(),
            root: pem(issued.root),
            renew_after: Duration::from_secs(half),
            expires_at: at(issued.expires_at),
            token_id: issued.token_id,
        })
    }
}

impl std::fmt::Debug for CertifiedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertifiedKey")
            .field("token_id", &self.token_id)
            .field("expires_at", &self.expires_at)
            .finish_non_exhaustive()
    }
}
