//! Accepts agents' connections, and serves HTTP/1.1 and HTTP/2 on them.

mod peers;
mod socket;

use std::{convert::Infallible, sync::Arc, time::Duration};

use chancery_connection::MAX_TARGET_BYTES;
use chancery_credential::CertificateThumbprint;
use futures::FutureExt;
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

pub(crate) use self::peers::{Busy, Peer, Peers};
use self::socket::ClientSocket;
use crate::{Limits, gateway::Shared, request};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a connection checks whether it has been idle for too long.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(60);
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
const BUFFER_BYTES: usize = 128 << 10;

/// Accepts connections until the gateway drains.
pub(crate) async fn serve(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    workers: impl Iterator<Item = Handle>,
    shared: Arc<Shared>,
) {
    let http = Arc::new(http(&shared.limits));
    for worker in workers {
        let Some(tcp) = shared.draining.run_until_cancelled(accept(&listener)).await else {
            return;
        };
        let _entered = worker.enter();
        if let Some(slot) = shared.peers.admit(shared.draining.child_token())
            && let Ok(tcp) = tcp.into_std().and_then(TcpStream::from_std)
        {
            let socket = ClientSocket::new(tcp, slot);
            let connection = connection(socket, acceptor.clone(), http.clone(), shared.clone());
            shared.tasks.spawn(connection);
        }
    }
}

/// The next connection. Errors, such as a lack of file descriptors, are temporary.
pub(crate) async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((tcp, _)) => {
                let _ = tcp.set_nodelay(true);
                return tcp;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

fn http(limits: &Limits) -> Builder<TokioExecutor> {
    // Above the gateway's own limits, so that it can explain them in a refusal.
    let head_bytes = 2 * (limits.header_bytes + MAX_TARGET_BYTES);
    let streams = (2 * limits.streams_per_agent).max(128);
    let mut builder = Builder::new(TokioExecutor::new());
    // `Peer::is_expired` bounds the time for headers, for both versions of HTTP.
    (builder.http1().header_read_timeout(None)).max_buf_size(head_bytes.max(BUFFER_BYTES));
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .max_header_list_size(u32::try_from(head_bytes).unwrap_or(u32::MAX))
        .max_concurrent_streams(u32::try_from(streams).ok())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(BUFFER_BYTES);
    builder
}

async fn connection(
    socket: ClientSocket,
    acceptor: TlsAcceptor,
    http: Arc<Builder<TokioExecutor>>,
    shared: Arc<Shared>,
) {
    let peer = socket.peer().clone();
    // Boxed, so that an open connection does not keep the memory of its handshake.
    let start = Box::pin(async {
        let tls = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket))
            .await
            .ok()?;
        let tls = tls
            .inspect_err(|error| tracing::debug!(%error, "a TLS handshake failed"))
            .ok()?;
        let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.map(|it| CertificateThumbprint::of_certificate(it));
        let (shared, peer) = (shared.clone(), peer.clone());
        let service = service_fn(move |request| {
            // Boxed, so that an open stream does not keep the memory of its request.
            let response = request::handle(shared.clone(), peer.clone(), certificate, request);
            response.map(Ok::<_, Infallible>).boxed()
        });
        Some(Box::pin(
            http.serve_connection_with_upgrades(TokioIo::new(tls), service),
        ))
    });
    let Some(Some(mut connection)) = peer.closing.run_until_cancelled(start).await else {
        return;
    };
    let stream_age = shared.limits.stream_age;
    let expired = async {
        while !peer.is_expired(stream_age) {
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = &mut connection => return,
        () = peer.closing.cancelled() => {}
        () = expired => {}
    }

    connection.as_mut().graceful_shutdown();
    // A client that ignores the shutdown must not keep the connection. In a drain, the end of its
    // last response may still be in a buffer.
    let (interval, grace) = match shared.draining.is_cancelled() {
        true => (Duration::from_secs(1), Duration::from_secs(5)),
        false => (Duration::from_millis(200), Duration::ZERO),
    };
    let abandoned = async {
        sleep(interval).await;
        while !peer.is_expired(stream_age) && peer.idle_for().is_none_or(|idle| idle < grace) {
            sleep(interval).await;
        }
    };
    tokio::select! {
        _ = &mut connection => {}
        () = shared.closing.cancelled() => {}
        () = abandoned => {}
    }
}
