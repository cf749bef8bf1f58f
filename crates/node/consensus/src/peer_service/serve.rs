//! The server behind the listener for peers.

use std::{sync::Arc, time::Duration};

use chancery_wire::peer::peer_service_server::PeerServiceServer;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tonic::transport::Server;

use super::{listener::incoming, service::Peers};
use crate::peers::{
    limits::{BULK_PING_LIMIT, MAX_MESSAGE_BYTES, MAX_STREAMS, STREAM_WINDOW},
    tls::PeerIdentity,
    transport::Transport,
};

/// The interval between HTTP/2 pings. A connection whose peer does not answer one is closed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum size of a peer's request headers.
const MAX_HEADER_BYTES: u32 = 16 * 1024;

/// Serves peers until the future is dropped. Once `stopping` turns true, all connections are
/// closed.
///
/// # Errors
/// The key cannot serve TLS.
pub(crate) fn serve(
    peers: Peers,
    identity: &PeerIdentity,
    transport: Arc<dyn Transport>,
    stopping: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()> + Send + 'static, rustls::Error> {
    let tls = identity.server_config(peers.book.clone())?;
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let book = peers.book.clone();
    let service = PeerServiceServer::new(peers)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let router = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(BULK_PING_LIMIT))
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAM_WINDOW)
        .max_concurrent_streams(MAX_STREAMS)
        .add_service(service);
    Ok(async move {
        let incoming = incoming(transport, acceptor, book, stopping);
        if let Err(error) = router.serve_with_incoming(incoming).await {
            tracing::error!(%error, "the peer listener stopped");
        }
    })
}
