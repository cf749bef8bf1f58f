//! Signing keys and epochs. An epoch is one generation of signing keys.
//!
//! Each minting process registers a key in each epoch. A key is active ("open") until it is retired
//! or revoked, and expires once all its tokens have expired. ES256 tokens are signed with a key
//! that all nodes share (module `shared`).

mod epoch_transitions;
pub(crate) mod persistent;
pub(crate) mod registration_transitions;
pub(crate) mod shared;
mod transitions;

use chancery_credential::{EpochNumber, NodeNumber, PublicSigningKeys, Revision, SigningKeyNumber};

use self::shared::SharedKey;

/// A numbered signing key of a node, or of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SigningKeyRecord {
    /// The sequential id. Below the next number to assign; never assigned twice.
    pub number: SigningKeyNumber,
    /// The node that holds the private key. It always has a record in the node table. For a shared
    /// key, this is `NO_NODE`.
    pub node: NodeNumber,
    /// The key's epoch. Not after the newest epoch.
    pub epoch: EpochNumber,
    /// The process that registered the key. A node's active, non-persistent keys all have the same
    /// process and different epochs.
    pub process: u64,
    /// The public keys, which no other unexpired record shares.
    pub keys: PublicSigningKeys,
    /// The revision that registered the key. Its tokens with an earlier `rev` are refused.
    pub opened_at: Revision,
    /// How long after its retirement all tokens that it signed have expired, in milliseconds by the
    /// leader's monotonic clock: the longest time that the settings have demanded since it was
    /// opened.
    pub expiry_ms: u64,
    /// Its present status.
    pub status: SigningKeyStatus,
    /// Set for a persistent signing key: the log time in milliseconds until which only its own node
    /// may retire it. A persistent key always supports ES256.
    pub lasts_until_ms: Option<u64>,
    /// Set for a shared signing key, which always supports ES256.
    pub shared: Option<SharedKey>,
}

/// The status of a signing key. It only advances through the variants in order, until the key
/// expires and is deleted.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum SigningKeyStatus {
    /// The key is active and signs tokens.
    Open,
    /// The key was retired at this revision. Its tokens with a `rev` up to that revision stay
    /// valid.
    Retired(Revision),
    /// The key was revoked at this revision, which invalidated all its tokens, whatever their
    /// `rev`.
    Revoked(Revision),
}

/// The newest epoch.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct EpochRecord {
    /// The sequential id. Counts from 1.
    pub number: EpochNumber,
    /// The revision that started the epoch. Never after the applied revision.
    pub opened_at: Revision,
    /// The log time at which the epoch started, in milliseconds. Never after the current log time.
    pub opened_at_ms: u64,
    /// Whether nodes use this epoch's keys immediately, without waiting for verifiers to learn
    /// them.
    pub emergency: bool,
}
