//! Heads of the nodes' issuance logs and call logs, as they are stored in the Raft log.

use chancery_authority::{CallLogHead, RecordsHead, RecordsTree, RollupsHead};
use chancery_credential::{ClusterId, NodeNumber};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    scalar::{array, bytes},
};

pub(super) fn records_head(head: &RecordsHead) -> pb::RecordsHead {
    pb::RecordsHead {
        node: head.node.0,
        segment: head.segment,
        length: head.length,
        records: head.records,
        hash: bytes(&head.hash),
        lineage_generation: head.cluster_id.generation,
        lineage_random: head.cluster_id.random,
        sums: head.rollups.map(|rollups| pb::SumsHead {
            file: rollups.file,
            hash: bytes(&rollups.hash),
        }),
        tree: head.tree.map(|tree| pb::RecordsTree {
            first: tree.first,
            root: bytes(&tree.root),
            lowest_issuer: tree.issuers.0,
            highest_issuer: tree.issuers.1,
        }),
    }
}

pub(super) fn read_records_head(it: &pb::RecordsHead) -> Result<RecordsHead, Undecodable> {
    let rollups = |it: &pb::SumsHead| {
        Ok::<_, Undecodable>(RollupsHead {
            file: it.file,
            hash: array("the hash of the hourly rollups", &it.hash)?,
        })
    };
    let tree = |it: &pb::RecordsTree| {
        Ok::<_, Undecodable>(RecordsTree {
            first: it.first,
            root: array("the Merkle root of the issuance log", &it.root)?,
            issuers: (it.lowest_issuer, it.highest_issuer),
        })
    };
    Ok(RecordsHead {
        node: NodeNumber(it.node),
        segment: it.segment,
        length: it.length,
        records: it.records,
        hash: array("the hash of the issuance log", &it.hash)?,
        cluster_id: ClusterId {
            generation: it.lineage_generation,
            random: it.lineage_random,
        },
        rollups: it.sums.as_ref().map(rollups).transpose()?,
        tree: it.tree.as_ref().map(tree).transpose()?,
    })
}

pub(super) fn call_log_head(head: &CallLogHead) -> pb::CallLogHead {
    pb::CallLogHead {
        node: head.node.0,
        segment: head.segment,
        length: head.length,
        hash: bytes(&head.hash),
    }
}

pub(super) fn read_call_log_head(it: &pb::CallLogHead) -> Result<CallLogHead, Undecodable> {
    Ok(CallLogHead {
        node: NodeNumber(it.node),
        segment: it.segment,
        length: it.length,
        hash: array("the hash of the call log", &it.hash)?,
    })
}
