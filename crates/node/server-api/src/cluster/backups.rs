//! `BackupService`: streams the registry, the audit log and the spending totals for a backup.

use std::{io, sync::Arc, time::Duration};

use chancery_calls::Ledger;
use chancery_consensus::{Export, ExportHead, Row};
use chancery_server_listener::caller::{Refusal, refuse};
use chancery_server_replica::Replica;
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, backup_part::Part, backup_service_server::BackupService},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use crate::calls::Calls;

/// The version of the backup format.
const FORMAT: u32 = 1;
/// The maximum number of backup parts, of about 1 MiB each, that are buffered for sending.
const PARTS_AHEAD: usize = 4;
/// The timeout for confirming that this node has every acknowledged change.
const PROOF_LIMIT: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The `BackupService` of a node.
pub(crate) struct Backups {
    replica: Replica,
    calls: Arc<Calls>,
    /// Allows one backup at a time, because its checkpoint pins files that the node would delete.
    one_at_a_time: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn new(replica: Replica, calls: Arc<Calls>) -> Self {
        Self {
            replica,
            calls,
            one_at_a_time: Arc::new(Semaphore::new(1)),
        }
    }

    fn turn(&self) -> Result<OwnedSemaphorePermit, Status> {
        let turn = self.one_at_a_time.clone().try_acquire_owned();
        turn.map_err(|_| {
            Refusal::new(
                Code::ResourceExhausted,
                ReasonCode::BACKUP_BUSY,
                "this node is already sending a backup",
                "try another node, or wait until that backup is complete",
            )
            .retry_after(RETRY_AFTER)
            .into()
        })
    }
}

#[tonic::async_trait]
impl BackupService for Backups {
    type CreateStream = ReceiverStream<Result<v1::BackupPart, Status>>;

    async fn create(
        &self,
        _: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<Self::CreateStream>, Status> {
        let turn = self.turn()?;
        let consensus = &self.replica.consensus;
        let proved = consensus.next_read_lease(PROOF_LIMIT).await;
        proved.map_err(|unproved| {
            refuse(
                Code::Unavailable,
                ReasonCode::STALE,
                format!("this node cannot confirm that it has all committed changes: {unproved}"),
                "try another node",
            )
        })?;
        let export = consensus.export().await.map_err(|error| {
            unreadable(format!(
                "this node cannot export its state from disk: {error}"
            ))
        })?;
        let ledger = self.calls.ledger().await.map_err(|error| {
            unreadable(format!(
                "this node cannot read the spending totals: {error}"
            ))
        })?;
        let (parts, receiver) = mpsc::channel(PARTS_AHEAD);
        tokio::task::spawn_blocking(move || {
            let _permit = turn;
            if let Err(error) = send(export, &ledger, &parts) {
                let status = unreadable(format!("this node's disk cannot be read: {error}"));
                // Sending fails only if the caller has disconnected.
                let _ = parts.blocking_send(Err(status));
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

fn unreadable(message: String) -> Status {
    let remedy = "try another node, and ask an operator to check this node";
    refuse(
        Code::Unavailable,
        ReasonCode::BACKUP_UNREADABLE,
        message,
        remedy,
    )
}

/// Streams the export until it ends or the caller disconnects.
fn send(
    mut export: Export,
    ledger: &Ledger,
    parts: &mpsc::Sender<Result<v1::BackupPart, Status>>,
) -> io::Result<()> {
    let send = |part| {
        let part = v1::BackupPart { part: Some(part) };
        parts.blocking_send(Ok(part)).is_ok()
    };
    if !send(Part::Head(head(export.head()))) {
        return Ok(());
    }
    loop {
        let rows = export.next_rows()?;
        if rows.is_empty() {
            break;
        }
        let rows = rows.into_iter().map(row).collect();
        if !send(Part::Rows(v1::BackupRows { rows })) {
            return Ok(());
        }
    }
    for file in ledger.backup() {
        let (number, bytes) = file?;
        for part in export.spending_rows(number, &bytes) {
            if !send(Part::Rows(v1::BackupRows {
                rows: vec![row(part)],
            })) {
                return Ok(());
            }
        }
    }
    let tally = export.tally();
    send(Part::End(v1::BackupEnd {
        rows: tally.rows,
        sha256: tally.digest.to_vec(),
    }));
    Ok(())
}

fn head(head: &ExportHead) -> v1::BackupHead {
    v1::BackupHead {
        format: FORMAT,
        lineage_generation: head.cluster_id.generation,
        lineage_random: head.cluster_id.random,
        revision: head.revision.0,
        time_ms: head.time_ms,
        cluster_version: head.version,
        next_node: head.next_node,
        trust_domain: head.trust_domain.clone(),
        rows: head.rows,
    }
}

fn row(row: Row) -> v1::BackupRow {
    v1::BackupRow {
        table: u32::from(row.table),
        key: row.key.into(),
        value: row.value.into(),
    }
}
