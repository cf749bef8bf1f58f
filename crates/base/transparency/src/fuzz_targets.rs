//! Fuzz targets for what auditors read from files (`chancery-fuzzing` says what a fuzz target is).

use std::fmt::Display;
use std::str::FromStr;

use crate::{Checkpoint, LogKeys, MintProof, Note, TlogProof, TreeHead, VerifierKey, leaf_hash};

/// Parses the input as `T`, and asserts that the value survives formatting and parsing again.
fn is_read<T: FromStr + Display + PartialEq>(input: &[u8]) -> Option<T> {
    let read: T = std::str::from_utf8(input).ok()?.parse().ok()?;
    let written = read.to_string();
    assert!(written.parse().ok().as_ref() == Some(&read), "{written}");
    Some(read)
}

/// Fuzzes the parser of signed notes. An accepted note must round-trip.
pub fn signed_note(input: &[u8]) -> bool {
    is_read::<Note>(input).is_some()
}

/// Fuzzes the parser of checkpoints. An accepted checkpoint must round-trip.
pub fn log_checkpoint(input: &[u8]) -> bool {
    is_read::<Checkpoint>(input).is_some()
}

/// Fuzzes the parser of a note signer's name, key id and public key.
pub fn verifier_key(input: &[u8]) -> bool {
    is_read::<VerifierKey>(input).is_some()
}

/// Fuzzes the parser of an auditor's trusted keys.
pub fn log_keys(input: &[u8]) -> bool {
    is_read::<LogKeys>(input).is_some()
}

/// Fuzzes the proof parser. Also verifies the mint against the tree that the proof claims, and
/// against a tree that contains its head.
pub fn tlog_proof(input: &[u8]) -> bool {
    let Some(proof) = is_read::<TlogProof>(input) else {
        return false;
    };
    if let Ok(checkpoint) = proof.checkpoint.text.parse::<Checkpoint>() {
        let _ = MintProof::verify(&proof, &checkpoint.tree);
    }
    let Ok(mint) = serde_json::from_slice::<MintProof>(&proof.extra) else {
        return true;
    };
    let alone = TlogProof {
        index: 0,
        path: Vec::new(),
        ..proof
    };
    let root = leaf_hash(mint.head.as_bytes());
    let _ = MintProof::verify(&alone, &TreeHead { size: 1, root });
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! {
        signed_note, log_checkpoint, verifier_key, log_keys, tlog_proof,
    }
}
