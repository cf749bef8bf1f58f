//! The hash function of the Merkle trees and the hash chains.

use aws_lc_rs::digest::{Context, SHA256};

use crate::Hash;

/// The SHA-256 hash of the concatenated parts. It runs for every mint, call and write, so it uses
/// AWS-LC, which is faster than the `sha2` crate on processors without SHA instructions.
#[must_use]
pub fn sha256(parts: &[&[u8]]) -> Hash {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    let mut hash = Hash::default();
    hash.copy_from_slice(context.finish().as_ref());
    hash
}
