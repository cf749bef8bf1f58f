//! TLS 1.3 between agents and gateways. Neither side needs a certificate authority: a gateway is
//! known by its registered key, and an agent by the token that is bound to its certificate.

use std::{io, sync::Arc, time::Duration};

use chancery_client::Identity;
use chancery_credential::KeyThumbprint;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    version::TLS13,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// How long a TCP connection to a gateway and its handshake may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of a gateway's listener. It offers HTTP/2 and HTTP/1.1, and accepts any client
/// certificate, or none.
///
/// # Errors
/// The identity's key cannot be used for TLS.
pub fn server(identity: &Identity) -> Result<ServerConfig, Error> {
    let provider = aws_lc_rs::default_provider();
    let verifier = KeyVerifier {
        thumbprints: Vec::new(),
        algorithms: provider.signature_verification_algorithms,
    };
    let (chain, key) = certified_key(identity)?;
    let mut config = ServerConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// The configuration of a client that trusts only a gateway with one of these key thumbprints. It
/// sets no ALPN protocol.
///
/// # Errors
/// The identity's key cannot be used for TLS.
pub fn client(thumbprints: &[String], identity: Option<&Identity>) -> Result<ClientConfig, Error> {
    let provider = aws_lc_rs::default_provider();
    let verifier = KeyVerifier {
        thumbprints: thumbprints.to_vec(),
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    match identity.map(certified_key).transpose()? {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key),
        None => Ok(builder.with_no_client_auth()),
    }
}

/// Connects to a gateway at `host:port`, with a configuration from [`client`].
///
/// # Errors
/// The gateway is unreachable, connecting takes over two seconds at each of its IP addresses, or the
/// gateway's key is not one that `config` trusts.
pub async fn connect(address: &str, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    let (name, connector) = (name.map_err(io::Error::other)?, TlsConnector::from(config));
    let handshake = |tcp| connector.connect(name.clone(), tcp);
    chancery_dial::dial_once(address, CONNECT_TIMEOUT, handshake).await
}

type CertifiedKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn certified_key(identity: &Identity) -> Result<CertifiedKey, Error> {
    let unreadable = |_| Error::General("the identity's key cannot be read".to_owned());
    let certificate = CertificateDer::from_pem_slice(identity.certificate_pem().as_bytes());
    let key = PrivateKeyDer::from_pem_slice(identity.private_key_pem().as_bytes());
    Ok((
        vec![certificate.map_err(unreadable)?],
        key.map_err(unreadable)?,
    ))
}

/// Checks that the peer holds the key of its certificate. A server's key must also be listed.
#[derive(Debug)]
struct KeyVerifier {
    thumbprints: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The methods that both verifier traits have.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
        let thumbprint = KeyThumbprint::of_spki(&key).to_string();
        match self.thumbprints.contains(&thumbprint) {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    signature_methods!();
}

impl ClientCertVerifier for KeyVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    #[tokio::test]
    async fn a_client_trusts_only_the_registered_key() {
        let (gateway, agent) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let acceptor = TlsAcceptor::from(Arc::new(server(&gateway).unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        for (trusted, expected) in [(&gateway, true), (&agent, false)] {
            let config = client(&[trusted.key_thumbprint().to_string()], Some(&agent)).unwrap();
            let accept = async { acceptor.accept(listener.accept().await.unwrap().0).await };
            let (connected, accepted) = tokio::join!(connect(&address, config.into()), accept);
            assert_eq!((connected.is_ok(), accepted.is_ok()), (expected, expected));
        }
    }
}
