//! Merkle trees (RFC 6962 §2.1). This module stores no tree. The caller supplies the hashes of
//! complete subtrees, which never change.

use ct_merkle::{ConsistencyProof, InclusionProof, RootHash};
use sha2::Sha256;

use crate::sha256;

/// A SHA-256 hash.
pub type Hash = [u8; 32];

/// Maximum number of leaves. The library that verifies paths panics from 2^63 on.
pub(crate) const MAX_SIZE: u64 = 1 << 62;

/// The hash of a leaf.
#[must_use]
pub fn leaf_hash(leaf: &[u8]) -> Hash {
    sha256(&[&[0], leaf])
}

fn parent_hash(left: &Hash, right: &Hash) -> Hash {
    sha256(&[&[1], left, right])
}

/// The right edge of a growing tree: the roots of the largest whole subtrees, from left to right. There is one for each
/// bit that is set in the size.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frontier {
    size: u64,
    roots: Vec<Hash>,
}

impl Frontier {
    /// Builds the frontier of a tree with `size` leaves. `subtree` returns a complete subtree's
    /// root by level and index.
    ///
    /// # Errors
    /// Those of `subtree`.
    pub fn of<E>(
        size: u64,
        mut subtree: impl FnMut(u32, u64) -> Result<Hash, E>,
    ) -> Result<Self, E> {
        let mut roots = Vec::new();
        let mut start = 0_u64;
        for level in (0..u64::BITS).rev().filter(|level| size >> level & 1 == 1) {
            roots.push(subtree(level, start >> level)?);
            start += 1 << level;
        }
        Ok(Self { size, roots })
    }

    /// How many leaves there are.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Appends a leaf hash. Calls `whole` with the level, index and root of each subtree that this
    /// completes, starting with the leaf.
    pub fn push(&mut self, leaf: Hash, mut whole: impl FnMut(u32, u64, Hash)) {
        let (mut hash, mut index) = (leaf, self.size);
        whole(0, index, hash);
        for level in 1..=self.size.trailing_ones() {
            let Some(left) = self.roots.pop() else { break };
            hash = parent_hash(&left, &hash);
            index >>= 1;
            whole(level, index, hash);
        }
        self.roots.push(hash);
        self.size += 1;
    }

    /// The root of the tree.
    #[must_use]
    pub fn root(&self) -> Hash {
        let mut roots = self.roots.iter().rev();
        let Some(last) = roots.next() else {
            return empty_root();
        };
        roots.fold(*last, |right, left| parent_hash(left, &right))
    }
}

fn empty_root() -> Hash {
    sha256(&[])
}

/// The largest power of two that is less than `size`. Requires `size >= 2`.
const fn left_size(size: u64) -> u64 {
    1 << (size - 1).ilog2()
}

/// Computes the root of any subtree from the roots of complete subtrees.
fn subtree_root<E>(
    start: u64,
    size: u64,
    subtree: &mut impl FnMut(u32, u64) -> Result<Hash, E>,
) -> Result<Hash, E> {
    if size.is_power_of_two() {
        let level = size.trailing_zeros();
        return subtree(level, start >> level);
    }
    let left = left_size(size);
    let (before, after) = (
        subtree_root(start, left, subtree)?,
        subtree_root(start + left, size - left, subtree)?,
    );
    Ok(parent_hash(&before, &after))
}

/// The root of the tree that the first `size` leaves make.
///
/// # Errors
/// Those of `subtree`.
pub fn root<E>(size: u64, mut subtree: impl FnMut(u32, u64) -> Result<Hash, E>) -> Result<Hash, E> {
    match size {
        0 => Ok(empty_root()),
        _ => subtree_root(0, size, &mut subtree),
    }
}

/// The inclusion proof for the leaf at index `leaf` in a tree of `size` leaves (RFC 6962 §2.1.1).
/// Empty if the index is out of range.
///
/// # Errors
/// Those of `subtree`.
pub fn inclusion_path<E>(
    leaf: u64,
    size: u64,
    mut subtree: impl FnMut(u32, u64) -> Result<Hash, E>,
) -> Result<Vec<Hash>, E> {
    let mut path = Vec::new();
    let (mut start, mut size) = (0, if leaf < size { size } else { 1 });
    while size > 1 {
        let left = left_size(size);
        if leaf < start + left {
            path.push(subtree_root(start + left, size - left, &mut subtree)?);
            size = left;
        } else {
            path.push(subtree_root(start, left, &mut subtree)?);
            (start, size) = (start + left, size - left);
        }
    }
    path.reverse();
    Ok(path)
}

/// The proof that the tree of `size` leaves extends the tree of its first `previous` leaves (RFC
/// 6962 §2.1.2). Empty unless `0 < previous < size`.
///
/// # Errors
/// Those of `subtree`.
pub fn consistency_path<E>(
    previous: u64,
    size: u64,
    mut subtree: impl FnMut(u32, u64) -> Result<Hash, E>,
) -> Result<Vec<Hash>, E> {
    let mut path = Vec::new();
    if previous == 0 || previous >= size {
        return Ok(path);
    }
    // The subtree that contains the old tree's last leaf.
    let (mut start, mut size) = (0, size);
    while previous - start < size {
        let left = left_size(size);
        if previous - start <= left {
            path.push(subtree_root(start + left, size - left, &mut subtree)?);
            size = left;
        } else {
            path.push(subtree_root(start, left, &mut subtree)?);
            (start, size) = (start + left, size - left);
        }
    }
    // If this subtree is the entire old tree, the verifier already has its root.
    if start > 0 {
        path.push(subtree_root(start, size, &mut subtree)?);
    }
    path.reverse();
    Ok(path)
}

/// A tree's size and root hash, as a checkpoint states them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TreeHead {
    /// How many leaves it has.
    pub size: u64,
    /// The Merkle tree's root hash.
    pub root: Hash,
}

impl TreeHead {
    /// Whether the inclusion proof `path` shows that the tree has `leaf` at `index`.
    #[must_use]
    pub fn has(&self, leaf: &[u8], index: u64, path: &[Hash]) -> bool {
        let path = InclusionProof::from_digests(path.iter().map(Into::into));
        self.size <= MAX_SIZE
            && self
                .verified()
                .verify_inclusion(&leaf, index, &path)
                .is_ok()
    }

    /// Whether the consistency proof `path` shows that `previous` is a prefix of this tree.
    #[must_use]
    pub fn extends(&self, previous: &Self, path: &[Hash]) -> bool {
        if self.size > MAX_SIZE || previous.size > self.size {
            return false;
        }
        if previous.size == 0 || previous.size == self.size {
            let is_same = previous.size == 0 || previous.root == self.root;
            return is_same && path.is_empty();
        }
        let path = ConsistencyProof::from_digests(path.iter().map(Into::into));
        let verified = self.verified();
        verified
            .verify_consistency(&previous.verified(), &path)
            .is_ok()
    }

    fn verified(&self) -> RootHash<Sha256> {
        RootHash::new(self.root.into(), self.size)
    }
}
