//! Verifies a server by the SPIFFE ID in its certificate (X509-SVID §5), regardless of its host
//! name.

use std::sync::Arc;

use chancery_authority::TrustBundle;
use chancery_credential::SpiffeId;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

/// Accepts the server with this SPIFFE ID.
#[derive(Debug)]
pub(super) struct SpiffeServer {
    id: SpiffeId,
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
}

impl SpiffeServer {
    /// Creates a verifier for the server `id`. `bundle` holds the roots of that ID's trust domain.
    pub(super) fn new(id: SpiffeId, bundle: &TrustBundle) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for authority in &bundle.x509_authorities {
            let authority = CertificateDer::from(authority.to_vec());
            roots.add(authority).map_err(|error| error.to_string())?;
        }
        Ok(Self {
            id,
            roots,
            provider: Arc::new(rustls::crypto::aws_lc_rs::default_provider()),
        })
    }

    /// Whether this is a leaf certificate whose only URI name is the expected SPIFFE ID.
    fn is_certified(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
            return false;
        };
        let Ok(usage) = certificate.key_usage() else {
            return false;
        };
        let signs_others =
            usage.is_some_and(|usage| usage.value.key_cert_sign() || usage.value.crl_sign());
        let Ok(Some(names)) = certificate.subject_alternative_name() else {
            return false;
        };
        let names = names.value.general_names.iter();
        let mut uris = names.filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        let has_id = uris.next() == Some(self.id.as_str()) && uris.next().is_none();
        has_id && !certificate.is_ca() && !signs_others
    }
}

impl ServerCertVerifier for SpiffeServer {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &self.roots,
            intermediates,
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        if self.is_certified(end_entity) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};

    use super::*;

    #[test]
    fn a_malformed_key_usage_is_not_taken_for_a_missing_one() {
        let id = "spiffe://example.org/server";
        let server = SpiffeServer {
            id: id.parse().unwrap(),
            roots: RootCertStore::empty(),
            provider: Arc::new(rustls::crypto::aws_lc_rs::default_provider()),
        };
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
        assert!(server.is_certified(params.self_signed(&key).unwrap().der()));
        let null = CustomExtension::from_oid_content(&[2, 5, 29, 15], vec![5, 0]);
        params.custom_extensions.push(null);
        assert!(!server.is_certified(params.self_signed(&key).unwrap().der()));
    }
}
