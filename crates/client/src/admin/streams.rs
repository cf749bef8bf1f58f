//! RPCs whose response is a stream. Only opening the stream is retried.

use chancery_wire::v1;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming, client::Grpc};
use tonic_prost::ProstCodec;

use crate::{attempt::Attempt, call::Idempotence, client::Client, error::Error};

/// The largest message of any stream, which is one of `WatchConfiguration`: 128 MiB for 256
/// connections of the largest size and 50,000 budgets, 17 MiB of prices and 16 MiB of accounts.
const MESSAGE_BYTES: usize = (128 + 17 + 16) << 20;

/// How many requests of a [`Duplex`] can be queued before the sender waits.
const QUEUED_REQUESTS: usize = 16;

/// An open RPC that streams in both directions.
#[derive(Debug)]
#[non_exhaustive]
pub struct Duplex<Q, R> {
    /// Sends further requests. Drop it to end the stream of requests.
    pub requests: mpsc::Sender<Q>,
    /// The node's responses.
    pub responses: Streaming<R>,
}

async fn ready(attempt: Attempt) -> Result<Grpc<Attempt>, Status> {
    let mut grpc = Grpc::new(attempt).max_decoding_message_size(MESSAGE_BYTES);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
    Ok(grpc)
}

impl Client {
    /// Opens the bidirectional stream of the RPC at `path`, and sends `first` on it.
    pub(super) async fn open_duplex<
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    >(
        &self,
        path: &'static str,
        first: Q,
    ) -> Result<Duplex<Q, R>, Error> {
        self.call(Idempotence::Repeatable, |attempt| {
            let (requests, later) = mpsc::channel(QUEUED_REQUESTS);
            let all = tokio_stream::once(first.clone()).chain(ReceiverStream::new(later));
            async move {
                let (mut grpc, path) = (ready(attempt).await?, PathAndQuery::from_static(path));
                let opened = grpc.streaming(Request::new(all), path, ProstCodec::default());
                let responses = opened.await?.into_inner();
                Ok(Response::new(Duplex {
                    requests,
                    responses,
                }))
            }
        })
        .await
    }

    /// Opens the stream of the RPC at `path`.
    pub(super) async fn open_stream<T: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message + Clone + 'static,
    ) -> Result<Streaming<T>, Error> {
        self.call(Idempotence::Repeatable, |attempt| {
            let request = Request::new(request.clone());
            async move {
                let (mut grpc, path) = (ready(attempt).await?, PathAndQuery::from_static(path));
                grpc.server_streaming(request, path, ProstCodec::default())
                    .await
            }
        })
        .await
    }

    /// Streams a backup of one revision, which has every change that was acknowledged before.
    ///
    /// RPC: `BackupService/Create`.
    ///
    /// # Errors
    /// As [`Self::call`]. If the stream breaks off, start a new backup.
    pub async fn create_backup(
        &self,
        request: v1::CreateBackupRequest,
    ) -> Result<Streaming<v1::BackupPart>, Error> {
        self.send(request).await
    }

    /// Streams all connections with their sealed secrets, budgets, prices and accounts: once at the
    /// start, and again whenever one changes. Only a gateway may call it.
    ///
    /// RPC: `GatewayService/WatchConfiguration`.
    ///
    /// # Errors
    /// As [`Self::call`]. If the stream breaks off, open a new one.
    pub async fn watch_configuration(
        &self,
        request: v1::WatchConfigurationRequest,
    ) -> Result<Streaming<v1::WatchConfigurationResponse>, Error> {
        self.send(request).await
    }

    /// Streams a snapshot of the revocations, then every change in order. It sends no pings, so it
    /// cannot tell how stale the stream is: verify tokens with a [`Verifier`](crate::Verifier).
    ///
    /// RPC: `RevocationService/Watch`.
    ///
    /// # Errors
    /// As [`Self::call`]. If the stream breaks off, resume it with `since`.
    pub async fn watch_revocations(
        &self,
        request: v1::WatchRequest,
    ) -> Result<Streaming<v1::WatchResponse>, Error> {
        Ok(self.send(request).await?.responses)
    }
}
