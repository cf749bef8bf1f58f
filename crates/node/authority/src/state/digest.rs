//! An incremental hash of a set of rows.

use chancery_transparency::sha256;
use sha2::{Digest as _, Sha256};

use crate::state::encoding::canonical;
use crate::state::row::{Row, Table};

/// Separates these hashes from any other use of SHA-256.
const DOMAIN: &[u8] = b"chancery row v1\0";

/// The sum, modulo 2^256, of the SHA-256 of each row's canonical bytes.
///
/// A sum can be kept up to date with each row written, in any order, which lets every node compare
/// its state without walking it. Addition, not XOR: a row that is there twice shows in a sum and
/// vanishes in an XOR. The sum finds nodes that differ by a fault. It is no protection against an
/// attacker who chooses the rows, and who would need a quorum anyway.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowSetHash([u64; 4]);

impl RowSetHash {
    pub(crate) fn add(&mut self, row: &Row) {
        self.combine(hash(row), u64::overflowing_add);
    }

    pub(crate) fn subtract(&mut self, row: &Row) {
        self.combine(hash(row), u64::overflowing_sub);
    }

    pub(crate) fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = limb.to_le_bytes();
        }
        bytes
    }

    /// Adds or subtracts `hash` as a 256-bit number, applying `step` to each limb and propagating
    /// the carry or borrow.
    fn combine(&mut self, hash: [u64; 4], step: fn(u64, u64) -> (u64, bool)) {
        let mut carry = false;
        for (limb, other) in self.0.iter_mut().zip(hash) {
            let (partial, first) = step(*limb, other);
            let (whole, second) = step(partial, u64::from(carry));
            *limb = whole;
            carry = first || second;
        }
    }
}

fn hash(row: &Row) -> [u64; 4] {
    let hash = sha256(&[DOMAIN, &canonical(row)]);
    let mut limbs = [0; 4];
    for (limb, bytes) in limbs.iter_mut().zip(hash.as_chunks().0) {
        *limb = u64::from_le_bytes(*bytes);
    }
    limbs
}

/// One hash over the sums of several tables. An empty table is left out unless it
/// [`is_first`](Table::is_first), so that adding a table changes no digest.
pub(crate) fn combined<'a>(hashes: impl IntoIterator<Item = (Table, &'a RowSetHash)>) -> [u8; 32] {
    let mut hasher = Sha256::new();
    hasher.update(b"chancery state v1\0");
    for (table, sum) in hashes {
        if table.is_first() || *sum != RowSetHash::default() {
            hasher.update(sum.to_bytes());
        }
    }
    hasher.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_credential::TokenId;

    fn row(byte: u8) -> Row {
        Row::RevokedToken(TokenId::from_bytes([byte; 16]), None)
    }

    #[test]
    fn hash_ignores_row_order_but_not_duplicates() {
        let (mut forth, mut back) = (RowSetHash::default(), RowSetHash::default());
        for byte in 0..100 {
            forth.add(&row(byte));
            back.add(&row(99 - byte));
        }
        assert_eq!(forth, back);
        back.add(&row(7));
        back.add(&row(7));
        assert_ne!(forth, back, "an even number of a row is not none");
    }

    #[test]
    fn subtracting_added_rows_restores_the_hash() {
        let mut sum = RowSetHash::default();
        for byte in 0..100 {
            sum.add(&row(byte));
        }
        for byte in 0..100 {
            sum.subtract(&row(byte));
        }
        assert_eq!(sum, RowSetHash::default());
        sum.subtract(&row(1));
        sum.add(&row(1));
        assert_eq!(sum, RowSetHash::default(), "below nothing and back");
    }
}
