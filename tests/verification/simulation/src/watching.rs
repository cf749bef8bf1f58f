//! The service that verifiers follow: the server's own feed, verifier sessions and list of
//! verifiers, behind tonic's own HTTP/2. Callers are not authenticated.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use chancery_consensus::{Connection, Transport as _};
use chancery_server_listener::caller::Identity;
use chancery_server_replica::feed::RevocationFeed;
use chancery_wire::v1::{
    self,
    revocation_service_server::{RevocationService, RevocationServiceServer},
};
use futures::{Stream, stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::{
    Request, Response, Status, Streaming,
    transport::server::{Connected, Server},
};

use crate::network::Wire;

/// Serves verifiers until the process ends.
pub async fn serve(feed: RevocationFeed, listener: Arc<Wire>) {
    let connections = stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await;
        Some((
            accepted.map(|(connection, _)| Accepted(connection)),
            listener,
        ))
    });
    let service = RevocationServiceServer::new(Watched(Arc::new(feed)));
    let serving = Server::builder().add_service(service);
    // The result is ignored, because the server runs until the process exits.
    let _ = serving.serve_with_incoming(connections).await;
}

struct Watched(Arc<RevocationFeed>);

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn not_simulated<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("not in a simulation"))
}

#[tonic::async_trait]
impl RevocationService for Watched {
    type CheckStreamStream = Answers<v1::CheckStreamResponse>;
    type WatchStream = Answers<v1::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        // All verifiers belong to one principal.
        let name = "verifiers".parse().expect("a name");
        let watcher = Identity::Service { name };
        let responses = self.0.watch(&watcher, request.into_inner()).await?;
        Ok(Response::new(responses))
    }

    async fn revoke(
        &self,
        _: Request<v1::RevokeRequest>,
    ) -> Result<Response<v1::RevokeResponse>, Status> {
        not_simulated()
    }

    async fn revoke_held(
        &self,
        _: Request<v1::RevokeHeldRequest>,
    ) -> Result<Response<v1::RevokeHeldResponse>, Status> {
        not_simulated()
    }

    async fn check(
        &self,
        _: Request<v1::CheckRequest>,
    ) -> Result<Response<v1::CheckResponse>, Status> {
        not_simulated()
    }

    async fn await_enforced(
        &self,
        _: Request<v1::AwaitEnforcedRequest>,
    ) -> Result<Response<v1::AwaitEnforcedResponse>, Status> {
        not_simulated()
    }

    async fn check_stream(
        &self,
        _: Request<Streaming<chancery_wire::EncodedCheckStreamRequest>>,
    ) -> Result<Response<Self::CheckStreamStream>, Status> {
        not_simulated()
    }

    async fn list_changes(
        &self,
        _: Request<v1::ListChangesRequest>,
    ) -> Result<Response<v1::ListChangesResponse>, Status> {
        not_simulated()
    }
}

/// An accepted connection, without information about the peer.
struct Accepted(Box<dyn Connection>);

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
