//! RPCs whose response is a stream. Only opening the stream is retried.

use chancery_wire::v1::{
    self, backup_service_client::BackupServiceClient, gateway_service_client::GatewayServiceClient,
    revocation_service_client::RevocationServiceClient,
};
use tonic::Streaming;

use crate::{call::Idempotence, client::Client, error::Error};

/// The largest part of a backup that a node sends.
const BACKUP_PART_BYTES: usize = 32 << 20;
/// The largest message of `WatchConnections`: 256 connections of the largest size, and 50,000 budgets
/// of agents with the longest SPIFFE IDs.
const CONNECTIONS_BYTES: usize = 128 << 20;
/// The same with all prices and all accounts.
const CONFIGURATION_BYTES: usize = CONNECTIONS_BYTES + ((17 + 16) << 20);

impl Client {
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
        self.call(Idempotence::Repeatable, |attempt| async move {
            BackupServiceClient::new(attempt)
                .max_decoding_message_size(BACKUP_PART_BYTES)
                .create(request)
                .await
        })
        .await
    }

    /// Streams all connections with their sealed secrets, and all budgets: once at the start, and
    /// again whenever one changes. Only a gateway may call it.
    ///
    /// RPC: `GatewayService/WatchConnections`.
    ///
    /// # Errors
    /// As [`Self::call`]. If the stream breaks off, open a new one.
    pub async fn watch_connections(
        &self,
        request: v1::WatchConnectionsRequest,
    ) -> Result<Streaming<v1::WatchConnectionsResponse>, Error> {
        self.call(Idempotence::Repeatable, |attempt| async move {
            GatewayServiceClient::new(attempt)
                .max_decoding_message_size(CONNECTIONS_BYTES)
                .watch_connections(request)
                .await
        })
        .await
    }

    /// As [`Self::watch_connections`], with prices, for a gateway that declares its capabilities.
    ///
    /// RPC: `GatewayService/WatchConfiguration`.
    ///
    /// # Errors
    /// As [`Self::call`]. If the stream breaks off, open a new one.
    pub async fn watch_configuration(
        &self,
        request: v1::WatchConfigurationRequest,
    ) -> Result<Streaming<v1::WatchConfigurationResponse>, Error> {
        self.call(Idempotence::Repeatable, |attempt| {
            let request = request.clone();
            async move {
                GatewayServiceClient::new(attempt)
                    .max_decoding_message_size(CONFIGURATION_BYTES)
                    .watch_configuration(request)
                    .await
            }
        })
        .await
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
        self.call(Idempotence::Repeatable, |attempt| {
            let requests = futures::stream::iter([request.clone()]);
            async move { RevocationServiceClient::new(attempt).watch(requests).await }
        })
        .await
    }
}
