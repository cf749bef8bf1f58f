//! Proofs that a token was minted, which anybody can check without the cluster: Merkle trees (RFC 6962), and the text
//! formats of <https://c2sp.org>: `signed-note`, `tlog-checkpoint`, `tlog-proof`, `tlog-policy`.
//!
//! ```text
//! mints of one node, for about a minute ─► their tree ─► its root in a head
//! heads of all nodes                    ─► the log's tree ─► its root in a checkpoint ─► signed by each node
//! ```
//!
//! - `tree`: hashes, roots and paths; it holds no tree, and asks for the hashes that it needs;
//! - `head`, `mint`: the leaves of both trees, as JSON that people can read;
//! - `note`, `checkpoint`, `proof`: what is signed, and the proof file;
//! - `log_keys`: the keys that are trusted to sign checkpoints.

#![forbid(unsafe_code)]

mod checkpoint;
mod encoded;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;
mod head;
mod log_keys;
mod mint;
mod note;
mod proof;
mod sha256;
#[cfg(test)]
mod tests;
mod tree;

pub use checkpoint::{Checkpoint, origin};
pub use head::{Head, RecordsTree};
pub use log_keys::{LogKeys, SignedCheckpoint, Untrusted};
pub use mint::{Mint, MintProof, Unproved};
pub use note::{Note, VerifierKey, sign};
pub use proof::TlogProof;
pub use sha256::sha256;
pub use tree::{Frontier, Hash, TreeHead, consistency_path, inclusion_path, leaf_hash, root};

/// A parse error in one of the transparency log's text formats.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {why}")]
pub struct Malformed {
    /// Which kind of text is invalid.
    pub what: &'static str,
    /// What is wrong with it.
    pub why: String,
}

impl Malformed {
    fn new(what: &'static str, why: impl Into<String>) -> Self {
        Self {
            what,
            why: why.into(),
        }
    }
}
