//! The keys that an auditor trusts to sign checkpoints, as a file in the format of
//! <https://c2sp.org/tlog-policy>.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::Malformed;
use crate::checkpoint::Checkpoint;
use crate::note::{Note, VerifierKey};

/// The node public keys that an auditor trusts to sign transparency log checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogKeys {
    keys: Vec<VerifierKey>,
}

/// A checkpoint with verified signatures from a majority of the log's trusted keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedCheckpoint {
    /// The verified checkpoint.
    pub checkpoint: Checkpoint,
    /// The number of nodes that signed.
    pub signed: usize,
    /// The number of trusted keys.
    pub keys: usize,
}

/// Why a checkpoint is not trusted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Untrusted {
    /// The text is not a checkpoint.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// None of the trusted keys belongs to the checkpoint's log.
    #[error("none of the trusted keys belongs to the log `{0}`")]
    OtherLog(String),
    /// A signature that names a trusted key does not verify.
    #[error("a signature on the checkpoint does not verify")]
    Forged,
    /// Too few nodes have signed it.
    #[error(
        "only {signed} of {keys} nodes signed the checkpoint, and a majority of {needed} is \
         required"
    )]
    TooFew {
        /// The number of nodes that signed.
        signed: usize,
        /// The number of trusted keys.
        keys: usize,
        /// The number of signatures required.
        needed: usize,
    },
}

impl LogKeys {
    /// Adds a key, unless it is there.
    pub fn add(&mut self, key: VerifierKey) {
        if !self.has(&key) {
            self.keys.push(key);
        }
    }

    /// Whether `key` is one of the trusted keys.
    #[must_use]
    pub fn has(&self, key: &VerifierKey) -> bool {
        self.keys.contains(key)
    }

    /// Adds all keys of `others`, skipping duplicates.
    pub fn add_all(&mut self, others: Self) {
        others.keys.into_iter().for_each(|key| self.add(key));
    }

    /// The number of keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Verifies that more than half of the log's nodes have signed a checkpoint, so that no node alone can make one up.
    ///
    /// # Errors
    /// [`Untrusted`].
    pub fn verify(&self, note: &Note) -> Result<SignedCheckpoint, Untrusted> {
        let checkpoint: Checkpoint = note.text.parse()?;
        let own = |key: &&VerifierKey| key.name() == checkpoint.origin;
        let own: Vec<_> = self.keys.iter().filter(own).collect();
        if own.is_empty() {
            return Err(Untrusted::OtherLog(checkpoint.origin));
        }
        let (keys, needed) = (own.len(), own.len() / 2 + 1);
        let tried: Vec<bool> = (own.into_iter())
            .filter_map(|key| note.is_signed_by(key))
            .collect();
        let signed = tried.len();
        if tried.contains(&false) {
            return Err(Untrusted::Forged);
        }
        if signed < needed {
            return Err(Untrusted::TooFew {
                signed,
                keys,
                needed,
            });
        }
        Ok(SignedCheckpoint {
            checkpoint,
            signed,
            keys,
        })
    }
}

impl fmt::Display for LogKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for key in &self.keys {
            writeln!(f, "log {key}")?;
        }
        writeln!(f, "quorum none")
    }
}

impl FromStr for LogKeys {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let mut read = Self::default();
        let mut has_quorum = false;
        for (number, line) in (1..).zip(text.lines()) {
            let malformed = |why: &str| {
                let what = "invalid log keys file";
                Malformed::new(what, format!("line {number}: {why}"))
            };
            let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
            match (words.next(), words.next()) {
                (None, _) => {}
                (Some(word), _) if word.starts_with('#') => {}
                (Some("log"), Some(key)) => {
                    let key: VerifierKey =
                        (key.parse()).map_err(|error: Malformed| malformed(&error.to_string()))?;
                    if read.keys.iter().any(|known| known.is_same_key(&key)) {
                        return Err(malformed("duplicate key"));
                    }
                    read.keys.push(key);
                }
                (Some("quorum"), Some("none")) if !has_quorum => has_quorum = true,
                _ => {
                    return Err(malformed(
                        "expected `log KEY` or `quorum none`; no other policy lines are supported",
                    ));
                }
            }
        }
        match has_quorum && !read.keys.is_empty() {
            true => Ok(read),
            false => Err(Malformed::new(
                "invalid log keys file",
                "expected a `log KEY` line for each node, and a `quorum none` line",
            )),
        }
    }
}
