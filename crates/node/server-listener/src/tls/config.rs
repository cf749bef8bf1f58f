//! The rustls configuration of the public listener.

use std::{io, sync::Arc};

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::{Acceptor, NoServerSessionStorage, ResolvesServerCert};
use rustls::version::{TLS12, TLS13};
use rustls::{NamedGroup, ServerConfig};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::caller_key::ProvenKey;

/// HTTP/2 (RFC 9113), for gRPC.
pub(crate) const ALPN_H2: &[u8] = b"h2";
/// HTTP/1.1 (RFC 9112), for clients that fetch the JWKS with it.
pub(super) const ALPN_HTTP_1_1: &[u8] = b"http/1.1";

/// The supported key exchanges without ML-KEM.
const CURVES: [NamedGroup; 3] = [
    NamedGroup::X25519,
    NamedGroup::secp256r1,
    NamedGroup::secp384r1,
];

/// The TLS library refused its own settings: a fault of this build, not of the
/// operator.
#[derive(Debug, Error)]
#[error("this build of rustls cannot serve TLS: {0}")]
pub struct ConfigError(#[from] rustls::Error);

/// The server's TLS settings: client certificates are optional, and sessions are never resumed.
/// TLS 1.2 is enabled because Envoy and nginx offer nothing newer by default.
///
/// rustls ranks P-384 above X25519 and P-256, whatever the client prefers. Most clients list it but
/// send no key share for it, so they would need a second round trip, and the slowest curve. It is
/// therefore enabled only for clients that prefer it.
#[derive(Clone)]
pub struct ServerTls {
    usual: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
}

impl ServerTls {
    /// # Errors
    ///
    /// When the cryptographic provider lacks TLS 1.2 or 1.3.
    pub fn new(identity: Arc<impl ResolvesServerCert + 'static>) -> Result<Self, ConfigError> {
        let mut usual = aws_lc_rs::default_provider();
        (usual.kx_groups).retain(|group| group.name() != NamedGroup::secp384r1);
        Ok(Self {
            usual: config(usual, identity.clone())?,
            with_p384: config(aws_lc_rs::default_provider(), identity)?,
        })
    }

    pub(crate) async fn accept(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        let offered = handshake.client_hello().named_groups().unwrap_or_default();
        let preferred = offered.iter().find(|group| CURVES.contains(group));
        let config = match preferred {
            Some(NamedGroup::secp384r1) => self.with_p384.clone(),
            _ => self.usual.clone(),
        };
        handshake.into_stream(config).await
    }
}

fn config(
    provider: CryptoProvider,
    identity: Arc<dyn ResolvesServerCert>,
) -> Result<Arc<ServerConfig>, ConfigError> {
    let provider = Arc::new(provider);
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13, &TLS12])?
        .with_client_cert_verifier(Arc::new(ProvenKey(provider)))
        .with_cert_resolver(identity);
    config.alpn_protocols = vec![ALPN_H2.to_vec(), ALPN_HTTP_1_1.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config.send_half_rtt_data = false;
    Ok(Arc::new(config))
}
