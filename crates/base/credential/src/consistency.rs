//! Positions in the replicated log.

use std::fmt;
use std::str::FromStr;

use crate::base64url::{self, EncodingError};
use crate::number::number;

number! {
    /// An applied Raft log index. Comparable only within its [`ClusterId`].
    Revision(u64)
}

/// The cluster ID, which identifies one Raft log. It is chosen when the cluster is created, and
/// changes on every restore.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId {
    /// Starts at 1, and increases with every restore.
    pub generation: u64,
    /// Tells two restores of the same backup apart.
    pub random: u64,
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.generation, self.random)
    }
}

/// A revision with its cluster ID, opaque to clients: 24 bytes big-endian (generation, random,
/// revision), in base64url.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConsistencyToken {
    /// The cluster ID that the revision belongs to.
    pub lineage: ClusterId,
    /// The position in its log.
    pub revision: Revision,
}

impl ConsistencyToken {
    /// The binary form.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 24] {
        let mut bytes = [0; 24];
        let words = [
            self.lineage.generation,
            self.lineage.random,
            self.revision.0,
        ];
        for (target, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
            *target = word.to_be_bytes();
        }
        bytes
    }

    /// Reads the binary form.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 24]) -> Self {
        let mut words = bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        let mut next = || words.next().unwrap_or_default();
        Self {
            lineage: ClusterId {
                generation: next(),
                random: next(),
            },
            revision: Revision(next()),
        }
    }
}

impl fmt::Display for ConsistencyToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        base64url::display(&self.to_bytes(), f)
    }
}

impl FromStr for ConsistencyToken {
    type Err = EncodingError;

    fn from_str(text: &str) -> Result<Self, EncodingError> {
        base64url::parse_array(text).map(Self::from_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consistency_token_is_24_bytes_big_endian() {
        let token = ConsistencyToken {
            lineage: ClusterId {
                generation: 1,
                random: 0x0203_0405_0607_0809,
            },
            revision: Revision(0xfffe),
        };
        assert_eq!(
            hex::encode(token.to_bytes()),
            "0000000000000001\
             0203040506070809\
             000000000000fffe"
        );
        let text = token.to_string();
        assert_eq!(text.len(), 32);
        assert_eq!(text.parse::<ConsistencyToken>().unwrap(), token);
        assert!(text.get(1..).unwrap().parse::<ConsistencyToken>().is_err());
    }
}
