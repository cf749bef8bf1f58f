//! Sends a snapshot. Rows are read from the checkpoint on disk in bounded chunks, and only the
//! chunks on their way to the peer are in memory.

use std::{io, sync::Arc};

use bytes::Bytes;
use chancery_credential::NodeNumber;
use chancery_storage::{Checkpoint, Row};
use chancery_wire::peer as pb;
use openraft::raft::SnapshotResponse;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    codec::{Undecodable, decode_applied, peer as codec, raft::read_vote},
    disk_work::run_blocking,
    peers::{dialer::PeerClient, limits::MAX_SENT_CHUNK_BYTES},
    raft::{Snapshot, Types, Vote},
    state_machine::{SnapshotSource, StateMachine, next_rows},
    transfers::{Transfer, Transfers},
};

/// How many chunks may be queued for sending. The single-threaded simulator queues all chunks
/// before it sends any.
const CHUNKS_AHEAD: usize = if cfg!(simulation) { 1 << 16 } else { 4 };

/// A snapshot did not reach its peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("the peer did not accept the snapshot: {0}")]
    Peer(#[from] tonic::Status),
    #[error("the peer's answer to a snapshot cannot be read: {0}")]
    Answer(#[from] Undecodable),
    #[error("there is no snapshot to send")]
    NotAnImage,
}

/// The sender and the receiver of a snapshot, and the list of transfers that shows its progress.
pub(crate) struct Route<'a> {
    pub(crate) own: NodeNumber,
    pub(crate) to: NodeNumber,
    pub(crate) transfers: &'a Arc<Transfers>,
}

/// Sends the whole snapshot and waits until the peer has installed it. There is no time limit, because
/// installing a large state takes long. The peer gives up when chunks stop arriving, and the connection
/// closes when the peer stops answering.
pub(crate) async fn send(
    mut client: PeerClient,
    Route { own, to, transfers }: Route<'_>,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<Types>, SendError> {
    let SnapshotSource::Image(image, machine) = snapshot.snapshot else {
        return Err(SendError::NotAnImage);
    };
    let head = codec::SnapshotHead {
        vote,
        meta: snapshot.meta,
        digest: decode_applied(image.applied().meta.clone())?.digest,
        rows: machine.rows_now(),
    };
    let transfer = transfers.send(to, head.rows);
    let header = pb::snapshot_chunk::Part::Header(codec::snapshot_header(&head));
    let header = chunk(own, header);
    let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
    let reading = tokio::spawn(async move {
        let parts = PartSender {
            own,
            sender,
            transfer,
        };
        let read = move || {
            parts
                .send_all(header, &image)
                .or_else(|error| replace_unreadable_image(&machine, &image, &error))
        };
        run_blocking(read).await?
    });
    let response = client.install_snapshot(ReceiverStream::new(receiver)).await;
    // A failed reader has cut the stream short, and the peer's answer reports that.
    log_failed_read(reading.await);
    let vote = read_vote(response?.into_inner().vote)?;
    Ok(SnapshotResponse::new(vote))
}

/// Handles a read that ended early. Either the peer has disconnected, or this disk cannot supply
/// the rows; the next attempt then needs another checkpoint, which is made here.
fn replace_unreadable_image(
    machine: &StateMachine,
    image: &Checkpoint,
    error: &io::Error,
) -> io::Result<()> {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return Ok(());
    }
    tracing::error!(%error, "a snapshot cannot be read; creating a new one");
    machine.replace_image(image)
}

fn log_failed_read(read: Result<io::Result<()>, tokio::task::JoinError>) {
    match read {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(%error, "a snapshot cannot be created"),
        Err(error) => {
            tracing::error!(%error, "the task that reads the snapshot exited unexpectedly")
        }
    }
}

fn chunk(own: NodeNumber, part: pb::snapshot_chunk::Part) -> pb::SnapshotChunk {
    pb::SnapshotChunk {
        from: own.0,
        part: Some(part),
    }
}

/// Sends the parts of a snapshot to the request that is in progress.
struct PartSender {
    own: NodeNumber,
    sender: mpsc::Sender<pb::SnapshotChunk>,
    transfer: Transfer,
}

impl PartSender {
    /// Sends the header, all rows and the trailer. Fails when the peer takes no more parts.
    fn send_all(&self, header: pb::SnapshotChunk, image: &Checkpoint) -> io::Result<()> {
        self.send_part(header)?;
        let mut rows = image.rows()?;
        loop {
            let next = next_rows(&mut rows, MAX_SENT_CHUNK_BYTES)?;
            if next.is_empty() {
                break;
            }
            let (count, bytes) = (next.len(), bytes_of(&next));
            let next = next
                .into_iter()
                .map(|row| pb::snapshot_rows::Row {
                    table: u32::from(row.table),
                    key: row.key,
                    value: row.value,
                })
                .collect();
            let part = pb::snapshot_chunk::Part::Rows(pb::SnapshotRows { rows: next });
            self.send_part(chunk(self.own, part))?;
            self.transfer.add(count as u64, bytes as u64);
        }
        let tally = rows.tally();
        let trailer = pb::SnapshotTrailer {
            rows: tally.rows,
            sha256: Bytes::copy_from_slice(&tally.digest),
        };
        let part = pb::snapshot_chunk::Part::Trailer(trailer);
        self.send_part(chunk(self.own, part))
    }

    fn send_part(&self, chunk: pb::SnapshotChunk) -> io::Result<()> {
        let gone = |()| {
            io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the peer stopped receiving the snapshot",
            )
        };
        #[cfg(simulation)]
        // The simulator has one thread, so a blocking send would deadlock.
        return self.sender.try_send(chunk).map_err(|_| gone(()));
        #[cfg(not(simulation))]
        self.sender.blocking_send(chunk).map_err(|_| gone(()))
    }
}

/// The size of the rows' keys and values.
pub(super) fn bytes_of(rows: &[Row]) -> usize {
    rows.iter().map(|row| row.key.len() + row.value.len()).sum()
}
