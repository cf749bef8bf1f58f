//! Certificate signing requests (RFC 2986). Only the public key is used: the caller is already
//! authenticated, and the cluster decides the certificate's contents.

use chancery_credential::KeyThumbprint;
use rcgen::SubjectPublicKeyInfo;
use thiserror::Error;
use x509_parser::{certification_request::X509CertificationRequest, prelude::FromDer};

/// The longest request that is read, in bytes of DER.
const MAX_REQUEST: usize = 8 * 1024;

/// Why a request cannot be used.
#[derive(Debug, Error)]
pub enum RequestError {
    /// It is no PKCS #10 request.
    #[error("not a DER-encoded certificate signing request: {0}")]
    Malformed(String),
    /// The request's signature does not verify with the public key that it contains.
    #[error("the certificate signing request is not signed with the key that it contains")]
    Unproved,
    /// The key is of a kind that cannot be certified.
    #[error("the key in the certificate signing request is not supported ({0}); use a P-256 key")]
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
            return Err(malformed(&"the request is too long"));
        }
        let (rest, request) =
            X509CertificationRequest::from_der(der).map_err(|error| malformed(&error))?;
        if !rest.is_empty() {
            return Err(malformed(&"there are extra bytes after the request"));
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
