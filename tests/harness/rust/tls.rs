//! TLS configurations for test clients and mock servers.

use std::sync::Arc;

use chancery_client::Identity;
use rcgen::{Certificate, CertificateParams, KeyPair};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};

/// A self-signed certificate for a server on this machine, and its key.
#[must_use]
pub fn loopback_certificate() -> (Certificate, KeyPair) {
    self_signed(&["127.0.0.1", "localhost"])
}

/// A self-signed certificate for these names, and its key. The curve is P-256, as for a node.
#[must_use]
pub fn self_signed(names: &[&str]) -> (Certificate, KeyPair) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let params = CertificateParams::new(names).unwrap();
    (params.self_signed(&key).unwrap(), key)
}

/// A client configuration that trusts `root`, presents `identity` and offers `protocols` (ALPN).
pub fn config(root: &str, identity: Option<&Identity>, protocols: &[&[u8]]) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(root.as_bytes()).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match identity {
        None => config.with_no_client_auth(),
        Some(identity) => {
            let (key, certificate) = (identity.private_key_pem(), identity.certificate_pem());
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
            let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
            config.with_client_auth_cert(chain, key).unwrap()
        }
    };
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Arc::new(config)
}

/// A mock server's configuration, which offers `protocols` (ALPN) in order of preference.
pub fn server_config(
    certificate: &Certificate,
    key: &KeyPair,
    protocols: &[&[u8]],
) -> Arc<ServerConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Arc::new(config)
}

/// The ALPN identifier of HTTP/1.1.
pub(crate) const HTTP1: &[u8] = b"http/1.1";

/// The ALPN identifier of HTTP/2, RFC 9113 section 3.2.
pub const HTTP2: &[u8] = b"h2";

/// The name that a node's certificate must have: its address.
pub fn name(api: &str) -> ServerName<'static> {
    let (host, _) = api.rsplit_once(':').unwrap();
    ServerName::try_from(host.to_owned()).unwrap()
}
