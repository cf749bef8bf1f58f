//! The public JSON record of a mint, and the proof that the transparency log includes it.

use std::borrow::Cow;

use chancery_credential::TokenId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::head::Head;
use crate::proof::TlogProof;
use crate::tree::{Hash, TreeHead};

/// The public record of one minted token. Its JSON is a Merkle tree leaf, so every later build must
/// serialize the same record identically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mint<'a> {
    /// The id of the token (`jti`). It has 96 random bits, without which nobody can guess a record from its hash.
    pub token_id: Cow<'a, str>,
    /// The agent that the token is about.
    pub subject: Cow<'a, str>,
    /// The agents that act for the subject, the outermost first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actors: Vec<Cow<'a, str>>,
    /// The owners who are accountable for the agents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<Cow<'a, str>>,
    /// The service that it is for.
    pub audience: Cow<'a, str>,
    /// The token's scopes; absent if only their hash was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Cow<'a, str>>,
    /// The SHA-256 hash of the scopes, in hex. Present only if `scope` is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope_sha256: Option<Cow<'a, str>>,
    /// The grant that allowed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Cow<'a, str>>,
    /// The grant sets under which the token was minted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grant_sets: Vec<Cow<'a, str>>,
    /// The tokens that it was derived from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Cow<'a, str>>,
    /// The thumbprint of the key that authenticated the mint request.
    pub key: Cow<'a, str>,
    /// The network that the request came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Cow<'a, str>>,
    /// The revision at which the token was minted (`rev`).
    pub revision: u64,
    /// When the token was issued, in seconds since the Unix epoch.
    pub issued_at: u64,
    /// When the token expires, in seconds since the Unix epoch.
    pub expires_at: u64,
    /// Whether the token is bound to a key.
    pub bound: bool,
    /// Whether the token is in a status list.
    pub listed: bool,
}

/// A proof that a head's tree includes a mint. It is the `extra` data of a [`TlogProof`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MintProof {
    /// The JSON of the [`Mint`].
    pub mint: String,
    /// The mint's zero-based leaf index in the head's tree.
    pub index: u64,
    /// The inclusion path from that leaf to the root.
    #[serde(with = "crate::encoded::path")]
    pub path: Vec<Hash>,
    /// The JSON of the [`Head`], which is the leaf of the log.
    pub head: String,
}

/// Why a mint proof fails to verify.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Unproved {
    /// The proof does not describe a mint.
    #[error("the proof contains no issuance record, so it is not a proof of a Chancery token")]
    NoMint,
    /// The mint is not in the head's tree, or its signing key is outside the head's range.
    #[error("the token's record in the proof does not match the hash of the node's issuance log")]
    OtherMint,
    /// The inclusion path does not prove that the node's head is in the transparency log.
    #[error("the signed checkpoint does not cover the issuance log hash that the proof relies on")]
    OtherHead,
}

impl MintProof {
    /// Verifies that `log` includes the proof's head, and that the head includes its mint. The
    /// caller must first verify the checkpoint's signatures with [`LogKeys`](crate::LogKeys).
    ///
    /// # Errors
    /// [`Unproved`].
    pub fn verify(proof: &TlogProof, log: &TreeHead) -> Result<(Mint<'static>, Head), Unproved> {
        let read: Self = serde_json::from_slice(&proof.extra).map_err(|_| Unproved::NoMint)?;
        let mint = serde_json::from_str(&read.mint).map_err(|_| Unproved::NoMint)?;
        let head: Head = serde_json::from_str(&read.head).map_err(|_| Unproved::NoMint)?;
        if !log.has(read.head.as_bytes(), proof.index, &proof.path) {
            return Err(Unproved::OtherHead);
        }
        let mints = head.mints().ok_or(Unproved::OtherMint)?;
        let has_issuer = |mint: &Mint<'_>| {
            let (first, last) = head.tree.map(|tree| tree.issuers)?;
            let id: TokenId = mint.token_id.parse().ok()?;
            Some((first..=last).contains(&id.issuer().0))
        };
        let is_its = mints.has(read.mint.as_bytes(), read.index, &read.path);
        match is_its && has_issuer(&mint) == Some(true) {
            true => Ok((mint, head)),
            false => Err(Unproved::OtherMint),
        }
    }
}
