//! Certificate signing requests (RFC 2986). Only the key of one counts: the cluster knows who asks,
//! and decides what the certificate says.

use chancery_credential::KeyThumbprint;
use rcgen::SubjectPublicKeyInfo;
use thiserror::Error;
use x509_parser::{certification_request::X509CertificationRequest, prelude::FromDer};

/// The longest request that is read, bytes of DER.
const MAX_REQUEST: usize = 8 * 1024;

/// Why a request cannot be used.
#[derive(Debug, Error)]
pub enum RequestError {
    /// It is no PKCS #10 request.
    #[error("it is no certificate signing request in DER: {0}")]
    Malformed(String),
    /// The sender does not have the private key.
    #[error("it is not signed with its own key")]
    Unproved,
    /// The key is of a kind that cannot be certified.
    #[error("its key cannot be certified ({0}); make a P-256 key")]
    Key(String),
}

/// The key that is to be certified. Its sender has proved that it has the private half.
pub struct SigningRequest {
    pub key: SubjectPublicKeyInfo,
    pub thumbprint: KeyThumbprint,
}

impl SigningRequest {
    /// Reads a request, DER.
    pub fn parse(der: &[u8]) -> Result<Self, RequestError> {
        let malformed = |error: &dyn std::fmt::Display| RequestError::Malformed(error.to_string());
        if der.len() > MAX_REQUEST {
            return Err(malformed(&"it is too long"));
        }
        let (rest, request) =
            X509CertificationRequest::from_der(der).map_err(|error| malformed(&error))?;
        if !rest.is_empty() {
            return Err(malformed(&"something follows it"));
        }
        request
            .verify_signature()
            .map_err(|_| RequestError::Unproved)?;
        let spki = request.certification_request_info.subject_pki.raw;
        Ok(Self {
            key: SubjectPublicKeyInfo::from_der(spki)
                .map_err(|error| RequestError::Key(error.to_string()))?,
            thumbprint: KeyThumbprint::of_spki(spki),
        })
    }
}
