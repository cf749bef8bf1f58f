//! Reads the stored parts of the transparency log.

use std::io;

use chancery_credential::NodeNumber;
use chancery_storage::StateStore;
use chancery_transparency::{Frontier, Hash, Head, leaf_hash};

use super::{TABLE, head_key, node_key, root_key};

/// Heads of a node that are read at once.
const READ_AT_ONCE: usize = 256;

/// The Merkle tree over the heads of all nodes' issuance logs, on this node's disk.
#[derive(Clone)]
pub struct TransparencyLog {
    store: StateStore,
}

impl TransparencyLog {
    pub(crate) const fn over(store: StateStore) -> Self {
        Self { store }
    }

    /// The number of leaves (issuance log heads) in the transparency log.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn size(&self) -> io::Result<u64> {
        let all = (head_key(0), root_key(0, 0));
        let last = self.store.last(TABLE, &all.0, &all.1, 1, 1)?;
        Ok(last.first().map_or(0, |row| index(&row.key) + 1))
    }

    /// Calls `each` with the index and value of each head that `node` committed, newest first,
    /// until it returns false.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn heads_of(
        &self,
        node: NodeNumber,
        mut each: impl FnMut(u64, Head) -> bool,
    ) -> io::Result<()> {
        let from = node_key(node.0, 0);
        let mut to = node_key(node.0, u64::MAX);
        loop {
            let rows = self
                .store
                .last(TABLE, &from, &to, READ_AT_ONCE, usize::MAX)?;
            let Some(oldest) = rows.last() else {
                return Ok(());
            };
            to = oldest.key.to_vec();
            for row in &rows {
                let index = index(&row.key);
                let head = serde_json::from_slice(&self.leaf(index)?)?;
                if !each(index, head) {
                    return Ok(());
                }
            }
        }
    }

    /// The JSON text of the leaf at `index`.
    ///
    /// # Errors
    /// A disk I/O error, or there is no leaf at that index.
    pub fn text(&self, index: u64) -> io::Result<String> {
        let leaf = self.leaf(index)?;
        String::from_utf8(leaf.into()).map_err(|_| missing(0, index))
    }

    pub(super) fn frontier(&self) -> io::Result<Frontier> {
        Frontier::of(self.size()?, |level, index| self.subtree(level, index))
    }

    fn leaf(&self, index: u64) -> io::Result<bytes::Bytes> {
        let leaf = self.store.get(TABLE, &head_key(index))?;
        leaf.ok_or_else(|| missing(0, index))
    }

    /// The root of the `index`th complete subtree with 2^`level` leaves. Roots and proofs are
    /// computed from these.
    ///
    /// # Errors
    /// A disk I/O error, or the log is too short to have this subtree.
    pub fn subtree(&self, level: u32, index: u64) -> io::Result<Hash> {
        if level == 0 {
            return Ok(leaf_hash(&self.leaf(index)?));
        }
        let root = self.store.get(TABLE, &root_key(level, index))?;
        let root = root.and_then(|root| Hash::try_from(&*root).ok());
        root.ok_or_else(|| missing(level, index))
    }
}

/// Decodes the leaf index from the last eight bytes of a row key.
fn index(key: &[u8]) -> u64 {
    key.last_chunk()
        .map_or(0, |index| u64::from_be_bytes(*index))
}

fn missing(level: u32, index: u64) -> io::Error {
    let why = format!("the transparency log's Merkle tree lacks hash {index} of level {level}");
    io::Error::new(io::ErrorKind::InvalidData, why)
}
