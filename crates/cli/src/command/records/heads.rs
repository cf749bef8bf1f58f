//! Reads the heads (position and hash) of its logs that a node committed to the Raft log.

use chancery_admin::{ClusterAccess, Failure, pages};
use chancery_calls::Head;
use chancery_client::v1;
use chancery_credential::{ClusterId, NodeNumber};
use chancery_records::{CommittedHead, RecordsHead, RollupsHead};

const PAGE: u32 = 1_000;

/// The issuance log heads that a node committed up to `until_ms`, in milliseconds since the Unix
/// epoch.
pub async fn noted_heads(
    cluster: &ClusterAccess,
    node: NodeNumber,
    until_ms: Option<u64>,
) -> Result<Vec<CommittedHead>, Failure> {
    heads_of("NOTE_RECORDS", cluster, node.0, until_ms).await
}

async fn heads_of(
    command: &str,
    cluster: &ClusterAccess,
    node: u64,
    until_ms: Option<u64>,
) -> Result<Vec<CommittedHead>, Failure> {
    let client = cluster.client()?;
    let request = v1::ListHistoryRequest {
        command: command.to_owned(),
        via: node,
        until_ms: until_ms.unwrap_or(0),
        page_size: PAGE,
        ..v1::ListHistoryRequest::default()
    };
    let mut heads = Vec::new();
    pages::for_each(&client, request, |entry| {
        if entry.done {
            heads.extend(noted(&entry));
        }
    })
    .await?;
    Ok(heads)
}

fn noted(entry: &v1::HistoryEntry) -> Option<CommittedHead> {
    let head = entry.records_head.as_ref()?;
    Some(CommittedHead {
        head: RecordsHead {
            node: NodeNumber(head.node),
            cluster_id: ClusterId {
                generation: head.lineage_generation,
                random: head.lineage_random,
            },
            segment: head.segment,
            length: head.length,
            records: head.records,
            hash: head.hash.as_slice().try_into().ok()?,
            rollups: head.sums.as_ref().and_then(|sums| {
                let hash = sums.hash.as_slice().try_into().ok()?;
                Some(RollupsHead {
                    file: sums.file,
                    hash,
                })
            }),
            // The files are checked against the hash chain only, so no Merkle root is needed.
            tree: None,
        },
        at_ms: entry.log_time_ms,
    })
}

/// The same for a node's call log.
pub async fn call_log_heads(
    cluster: &ClusterAccess,
    node: u64,
    until_ms: Option<u64>,
) -> Result<Vec<Head>, Failure> {
    let noted = heads_of("NOTE_CALLS", cluster, node, until_ms).await?;
    let heads = noted.into_iter().map(|CommittedHead { head, .. }| Head {
        segment: head.segment,
        length: head.length,
        hash: head.hash,
    });
    Ok(heads.collect())
}
