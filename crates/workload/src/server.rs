//! Accepts connections, and hands each request to its route.

use std::{io, sync::Arc, time::Duration};

use axum::{Router, extract::Request};
use hyper::body::Incoming;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio::{
    net::UnixListener,
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::{
    access::Access,
    envoy, http,
    identities::Identities,
    spiffe::{self, AnyHost, Credentials},
};

/// The maximum number of concurrent connections; further ones wait. Each open `follow` request
/// holds one.
const MAX_CONNECTIONS: usize = 16_384;
/// The most requests at once on one connection.
const MAX_STREAMS: u32 = 16_384;
/// The idle timeout of a connection, including the time to send request headers. Clients'
/// connection pools use shorter timeouts.
const IDLE: Duration = Duration::from_secs(300);
/// How long a refused process may keep its connection while it receives the error.
const REFUSED_WITHIN: Duration = Duration::from_secs(1);
/// The maximum size of a request's headers, enough for two tokens and a DPoP proof.
const MAX_HEADER_BYTES: usize = 64 * 1024;
/// The pause after accepting a connection failed for lack of resources.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The timeout for reporting buffered calls at shutdown.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// A connection's shutdown signal and connection-limit permit, which a `/lease` upgrade keeps.
pub(crate) struct ConnectionContext {
    pub(crate) stop: CancellationToken,
    _slot: Option<OwnedSemaphorePermit>,
}

/// Serves programs until `stop` is cancelled, which aborts requests in progress.
///
/// # Errors
/// Currently none: failures to accept a connection are logged and retried.
pub async fn serve(
    listener: UnixListener,
    access: Access,
    identities: Identities,
    stop: CancellationToken,
) -> io::Result<()> {
    let router = routes(&identities);
    let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut server = Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
        .max_buf_size(MAX_HEADER_BYTES);
    server.http2().max_concurrent_streams(MAX_STREAMS);
    loop {
        let accepting = async {
            let slot = room.clone().acquire_owned().await;
            (slot, listener.accept().await)
        };
        let (slot, accepted) = tokio::select! {
            accepted = accepting => accepted,
            () = stop.cancelled() => break,
        };
        let peer = match accepted {
            Ok((peer, _)) => peer,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let (server, stop) = (server.clone(), stop.clone());
        if let Err(refused) = access.admits(&peer) {
            tracing::warn!(%refused, "refused a process that connected to the workload agent's socket");
            let service = TowerToHyperService::new(http::refusing(&refused));
            // A refused connection does not count against the connection limit.
            tokio::spawn(async move {
                let telling = server.serve_connection(TokioIo::new(AnyHost::of(peer)), service);
                let _ = tokio::time::timeout(REFUSED_WITHIN, telling).await;
            });
            continue;
        }
        let context = Arc::new(ConnectionContext {
            stop: stop.clone(),
            _slot: slot.ok(),
        });
        let service = router
            .clone()
            .map_request(move |mut request: Request<Incoming>| {
                request.extensions_mut().insert(context.clone());
                request
            });
        let service = TowerToHyperService::new(service);
        tokio::spawn(async move {
            // hyper's own timeout starts only with the first byte.
            if tokio::time::timeout(IDLE, peer.readable()).await.is_err() {
                return;
            }
            let serving =
                server.serve_connection_with_upgrades(TokioIo::new(AnyHost::of(peer)), service);
            tokio::select! {
                ended = serving => if let Err(error) = ended {
                    tracing::debug!(%error, "a connection ended");
                },
                () = stop.cancelled() => {}
            }
        });
    }
    if let Some(verifier) = identities.verifier.get() {
        let _ = tokio::time::timeout(FLUSH_WITHIN, verifier.flush_calls()).await;
    }
    Ok(())
}

/// All routes of the workload agent.
fn routes(identities: &Identities) -> Router {
    let credentials = Credentials::of(identities);
    Router::new()
        .merge(spiffe::routes(identities, &credentials))
        .merge(envoy::routes(identities, &credentials))
        .merge(http::routes(identities))
        .fallback(http::unknown)
}
