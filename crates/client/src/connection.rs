//! One connection to one node, over mutual TLS 1.3. Only the cluster's root certificate is trusted.

use std::{io, sync::Arc, time::Duration};

use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::Service as _;

use crate::{endpoints::InvalidEndpoint, identity::SharedIdentity};

/// How long a TCP connection and its handshake may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The share of the connect timeout for TCP, across all addresses of the node's name.
const TCP_TIMEOUT: Duration = Duration::from_millis(1_500);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Builds the TLS 1.3 configuration that all of a client's connections share.
pub(crate) fn tls(
    roots: &str,
    identity: &SharedIdentity,
) -> Result<Arc<ClientConfig>, InvalidEndpoint> {
    let mut store = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(roots.as_bytes()) {
        let certificate = certificate.map_err(|error| InvalidEndpoint::Root(error.to_string()))?;
        store
            .add(certificate)
            .map_err(|error| InvalidEndpoint::Root(error.to_string()))?;
    }
    if store.is_empty() {
        return Err(InvalidEndpoint::Root(
            "the PEM text contains no certificate".to_owned(),
        ));
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ))
    .with_protocol_versions(&[&rustls::version::TLS13])
    .map_err(|error| InvalidEndpoint::Tls(error.to_string()))?
    .with_root_certificates(store);
    let mut config = match identity {
        Some(identity) => builder
            .with_client_auth_cert(identity.chain(), identity.private_key())
            .map_err(|error| InvalidEndpoint::Tls(error.to_string()))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// A channel that connects at its first call, and again after a loss.
pub(crate) fn channel(
    address: &str,
    tls: Arc<ClientConfig>,
    identity: &SharedIdentity,
) -> Result<Channel, InvalidEndpoint> {
    let invalid = |why: &str| InvalidEndpoint::Address(address.to_owned(), why.to_owned());
    let authority = address.strip_prefix("https://").unwrap_or(address);
    let (host, port) = authority
        .rsplit_once(':')
        .ok_or_else(|| invalid("no port"))?;
    port.parse::<u16>()
        .map_err(|_| invalid("the port is not a number"))?;
    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let name = ServerName::try_from(host.clone())
        .map_err(|_| invalid("the endpoint has no host name or address"))?;
    let origin = format!("https://{authority}");
    let mut endpoint = Endpoint::from_shared(format!("http://{authority}"))
        .map_err(|error| invalid(&error.to_string()))?;
    if let Some(name) = identity.as_ref().and_then(|identity| identity.user_agent()) {
        endpoint =
            (endpoint.user_agent(name.as_str())).map_err(|error| invalid(&error.to_string()))?;
    }
    let endpoint = endpoint
        .origin(
            origin
                .parse()
                .map_err(|_| invalid("the endpoint has no host and port"))?,
        )
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let (tcp, tls) = (tcp(), TlsConnector::from(tls));
    Ok(
        endpoint.connect_with_connector_lazy(tower::service_fn(move |uri| {
            open(tcp.clone(), uri, name.clone(), tls.clone())
        })),
    )
}

/// A TCP connector that tries a name's other addresses if one does not answer (RFC 8305).
fn tcp() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(TCP_TIMEOUT));
    tcp
}

async fn open(
    mut tcp: HttpConnector,
    uri: Uri,
    name: ServerName<'static>,
    tls: TlsConnector,
) -> io::Result<TokioIo<tokio_rustls::client::TlsStream<TcpStream>>> {
    tokio::time::timeout(CONNECT_TIMEOUT, async {
        let connected = tcp.call(uri).await.map_err(io::Error::other)?;
        Ok(TokioIo::new(
            tls.connect(name, connected.into_inner()).await?,
        ))
    })
    .await
    .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no TLS connection within 2 s"))?
}
