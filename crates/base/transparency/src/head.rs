//! The leaves of the cluster's transparency log: the head of each node's issuance log, recorded
//! every minute.

use serde::{Deserialize, Serialize};

use crate::tree::{Hash, TreeHead};

/// The end of a node's issuance log at one time. Its JSON is a leaf of the transparency log, so it
/// must be the same in every build.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The number of the node whose issuance log this head describes.
    pub node: u64,
    /// When the head was recorded, in seconds since the Unix epoch by the cluster wall clock.
    pub noted_at: u64,
    /// The revision at which the head was committed to the Raft log.
    pub revision: u64,
    /// The issuance log segment that was being written.
    pub segment: u64,
    /// The segment's length at that time, in bytes.
    pub length: u64,
    /// The issuance log's chain hash at that position.
    #[serde(with = "crate::encoded")]
    pub chain: Hash,
    /// The total number of records in the node's issuance log up to this head.
    pub records: u64,
    /// The Merkle tree over the most recent records; `None` if the node could not read them back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree: Option<RecordsTree>,
}

/// A Merkle tree over a node's issuance log, from record `first` up to a head.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsTree {
    /// The number of the first record, counted from 0.
    pub first: u64,
    /// The Merkle root hash of the records that the tree covers.
    #[serde(with = "crate::encoded")]
    pub root: Hash,
    /// The lowest and highest signing key numbers in those records.
    pub issuers: (u32, u32),
}

impl Head {
    /// Serializes the head as the JSON leaf of the transparency log.
    #[must_use]
    pub fn leaf(&self) -> String {
        // Serialization cannot fail, because JSON can represent every field.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The size and root of the Merkle tree over this head's mints, if it has one.
    #[must_use]
    pub fn mints(&self) -> Option<TreeHead> {
        let tree = self.tree?;
        Some(TreeHead {
            size: self.records.checked_sub(tree.first)?,
            root: tree.root,
        })
    }
}
