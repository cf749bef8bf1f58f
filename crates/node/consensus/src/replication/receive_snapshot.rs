//! Receives a snapshot. Rows are written into a new state next to the current one. That state is
//! complete, checked and durable before it is handed to Raft.

use std::{io, sync::Arc, time::Duration};

use chancery_credential::{ClusterId, NodeNumber};
use chancery_storage::{Row, StagedState, StateStore, Tally};
use chancery_wire::peer as pb;
use openraft::{
    errors::{Fatal, RaftError},
    raft::{AppendEntriesRequest, SnapshotResponse},
};
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::send_snapshot::bytes_of;
use crate::{
    codec::{AppliedRecord, peer as codec},
    disk_work::run_blocking,
    raft::{Raft, Snapshot, Types, Vote},
    state_machine::{Received, SnapshotSource, applied_of},
    transfers::{Transfer, Transfers},
};

/// The timeout for each snapshot chunk. Only one snapshot is received at a time, so a stalled
/// sender would block others.
const PART_LIMIT: Duration = Duration::from_secs(20);

/// Reads a whole snapshot from a peer that was already identified. `may_send` decides whether the
/// peer may send one with the vote that comes with it.
///
/// # Errors
/// The error of `may_send`; chunks that are missing, out of order or of another sender; or a disk
/// that fails. The rows that were received are then discarded.
pub(crate) async fn receive(
    store: StateStore,
    cluster_id: ClusterId,
    from: NodeNumber,
    transfers: &Arc<Transfers>,
    may_send: impl Fn(&Vote) -> Result<(), Status>,
    chunks: impl Stream<Item = Result<pb::SnapshotChunk, Status>> + Unpin,
) -> Result<(Vote, Snapshot), Status> {
    use pb::snapshot_chunk::Part;
    let mut parts = chunks.map(|chunk| {
        let chunk = chunk?;
        if chunk.from == from.0 {
            Ok(chunk.part)
        } else {
            Err(other_sender(from, chunk.from))
        }
    });
    let Some(Part::Header(header)) = next(&mut parts).await? else {
        return Err(out_of_order("a snapshot must begin with its header"));
    };
    let head = codec::read_snapshot_header(header)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    may_send(&head.vote)?;
    let transfer = transfers.receive(from, head.rows);
    let mut staged = blocking(move || Ok(store.stage()?)).await?;
    loop {
        match next(&mut parts).await? {
            Some(Part::Rows(rows)) => {
                // A node that is no longer a peer must not fill this disk.
                may_send(&head.vote)?;
                staged = push(staged, rows, &transfer).await?;
            }
            Some(Part::Trailer(trailer)) => {
                if next(&mut parts).await?.is_some() {
                    return Err(out_of_order("a snapshot must end with its trailer"));
                }
                let received = finish(staged, &head, &trailer, cluster_id).await?;
                // Receiving took time, so check again that the sender may lead.
                may_send(&head.vote)?;
                let snapshot = Snapshot {
                    meta: head.meta,
                    snapshot: SnapshotSource::Received(Box::new(received)),
                };
                return Ok((head.vote, snapshot));
            }
            Some(Part::Header(_)) => {
                return Err(out_of_order("a snapshot must have only one header"));
            }
            None => return Err(out_of_order("a snapshot must end with its trailer")),
        }
    }
}

/// Hands a received snapshot to Raft.
///
/// On a slow disk, the log can pass the snapshot while that is being stored. Installing it would
/// then move openraft's record of submitted writes backwards. Its entries are committed from the
/// log instead, after which openraft ignores it.
pub(crate) async fn install(
    raft: &Raft,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<Types>, Fatal<Types>> {
    let last = snapshot.meta.last_log_id;
    let is_overtaken = raft.with_raft_state(move |state| {
        let log = &state.log_ids;
        last.is_some_and(|last| log.get(last.index) == Some(last) && log.last() > Some(&last))
    });
    if is_overtaken.await? {
        let commit = AppendEntriesRequest {
            vote,
            prev_log_id: last,
            entries: Vec::new(),
            leader_commit: last,
        };
        // If the vote is outdated, the snapshot is refused too.
        if let Err(RaftError::Fatal(fatal)) = raft.append_entries(commit).await {
            return Err(fatal);
        }
    }
    raft.install_full_snapshot(vote, snapshot).await
}

async fn next(
    parts: &mut (impl Stream<Item = Result<Option<pb::snapshot_chunk::Part>, Status>> + Unpin),
) -> Result<Option<pb::snapshot_chunk::Part>, Status> {
    let part = tokio::time::timeout(PART_LIMIT, parts.next()).await;
    match part.map_err(|_| stalled())? {
        None => Ok(None),
        Some(Ok(Some(part))) => Ok(Some(part)),
        Some(Ok(None)) => Err(out_of_order(
            "a snapshot has a part that this build does not know: upgrade this node",
        )),
        Some(Err(status)) => Err(status),
    }
}

async fn push(
    mut staged: StagedState,
    rows: pb::SnapshotRows,
    transfer: &Transfer,
) -> Result<StagedState, Status> {
    let rows = rows
        .rows
        .into_iter()
        .map(|row| {
            let table = u8::try_from(row.table).map_err(|_| {
                out_of_order(
                    "a snapshot has a table that this build does not know: upgrade this node",
                )
            })?;
            Ok(Row {
                table,
                key: row.key,
                value: row.value,
            })
        })
        .collect::<Result<Vec<_>, Status>>()?;
    let (count, bytes) = (rows.len(), bytes_of(&rows));
    let staged = blocking(move || {
        staged.push(rows)?;
        Ok(staged)
    })
    .await?;
    transfer.add(count as u64, bytes as u64);
    Ok(staged)
}

async fn finish(
    staged: StagedState,
    head: &codec::SnapshotHead,
    trailer: &pb::SnapshotTrailer,
    cluster_id: ClusterId,
) -> Result<Received, Status> {
    let digest: [u8; 32] = trailer
        .sha256
        .as_ref()
        .try_into()
        .map_err(|_| out_of_order("a snapshot's digest must be 32 bytes long"))?;
    let tally = Tally {
        rows: trailer.rows,
        digest,
    };
    let applied = applied_of(&AppliedRecord {
        differs_at: None,
        last: head.meta.last_log_id,
        membership: head.meta.last_membership.clone(),
        digest: head.digest,
    });
    let meta = head.meta.clone();
    blocking(move || {
        let finished = staged.finish(applied, &tally)?;
        Ok(Received::read(finished, &meta, cluster_id)?)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    match run_blocking(work).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(
            Status::invalid_argument(format!("the snapshot cannot be used: {error}")),
        ),
        Ok(Err(error)) => Err(Status::internal(error.to_string())),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

fn stalled() -> Status {
    Status::deadline_exceeded(
        "the next part of the snapshot did not arrive in time; send the snapshot again",
    )
}

fn out_of_order(what: &'static str) -> Status {
    Status::invalid_argument(what)
}

fn other_sender(from: NodeNumber, claimed: u64) -> Status {
    Status::permission_denied(format!(
        "the connection belongs to node {from}, but the chunk names node {claimed} as its sender"
    ))
}
