//! An in-memory gRPC server for the SDK's unit tests.

use std::io;

use futures::StreamExt;
use hyper_util::rt::TokioIo;
use tokio::{io::DuplexStream, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    service::Routes,
    transport::{Channel, Endpoint, Server},
};

use crate::{Client, RetryPolicy, endpoints::Endpoints};

/// A node that serves a test's mock services without a socket.
pub(crate) struct FakeNode {
    connections: mpsc::Sender<DuplexStream>,
}

impl FakeNode {
    /// Serves `routes` on the current runtime.
    pub(crate) fn serve(routes: Routes) -> Self {
        let (connections, accepted) = mpsc::channel(1);
        let incoming = ReceiverStream::new(accepted).map(Ok::<_, io::Error>);
        let server = Server::builder().add_routes(routes);
        tokio::spawn(server.serve_with_incoming(incoming));
        Self { connections }
    }

    /// A channel to this node, which connects on first use.
    pub(crate) fn channel(&self) -> Channel {
        let connections = self.connections.clone();
        let connect = tower::service_fn(move |_| {
            let connections = connections.clone();
            async move {
                let (client, server) = tokio::io::duplex(1 << 16);
                connections.send(server).await.map_err(io::Error::other)?;
                Ok::<_, io::Error>(TokioIo::new(client))
            }
        });
        Endpoint::from_static("http://node").connect_with_connector_lazy(connect)
    }

    /// A client whose only endpoint is this node.
    pub(crate) fn client(&self, retry: RetryPolicy) -> Client {
        Client::over(Endpoints::over(vec![self.channel()]), retry)
    }
}
