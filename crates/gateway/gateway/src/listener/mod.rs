//! Accepts agents' connections, and serves HTTP/1.1 and HTTP/2 on them.

mod protocols;
mod socket;

use std::{convert::Infallible, sync::Arc, time::Duration};

use chancery_credential::CertificateThumbprint;
use futures::FutureExt;
use hyper::service::service_fn;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_rustls::TlsAcceptor;

use self::{protocols::Protocols, socket::ClientSocket};
use crate::{request, shared::Shared};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A drain leaves a connection alone until it is this old. Its first request may be on the way, and its
/// client could not tell whether that was forwarded.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(2);
/// How often a connection checks whether it has been idle for too long.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Accepts connections until the gateway drains.
pub(crate) async fn serve(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    workers: impl Iterator<Item = Handle>,
    shared: Arc<Shared>,
) {
    let http = Arc::new(Protocols::new(&shared.limits));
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
                // It fails only if the peer has gone, which the first read reports.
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

async fn connection(
    socket: ClientSocket,
    acceptor: TlsAcceptor,
    http: Arc<Protocols>,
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
        Some(http.serve(tls, service))
    });
    let grace_ends = Instant::now() + FIRST_REQUEST_GRACE;
    let closing = || async {
        peer.closing.cancelled().await;
        if shared.draining.is_cancelled() {
            shared
                .closing
                .run_until_cancelled(sleep_until(grace_ends))
                .await;
        }
    };
    let started = tokio::select! {
        started = start => started,
        () = closing() => None,
    };
    let Some(mut connection) = started else {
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
        () = closing() => {}
        () = expired => {}
    }

    connection.as_mut().shut_down();
    // If the client ignores the shutdown, close the connection once it is idle or expired. In a
    // drain, wait for five idle seconds, because the last response may still be buffered.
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
