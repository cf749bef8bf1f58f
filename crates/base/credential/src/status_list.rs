//! Token status lists (draft-ietf-oauth-status-list): one revocation bit per token, for verifiers
//! that have only the JWKS.

use std::fmt;
use std::str::FromStr;

use crate::number::SigningKeyNumber;
use crate::token_id::TokenId;

/// Identifies a status list by signing key number and list number, written as in `17-3`.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StatusListId {
    /// The minting process's own signing key. The tokens were signed by this key, or by a
    /// persistent key of the same node.
    pub issuer: SigningKeyNumber,
    /// The number of the list among those of the process.
    pub number: u32,
}

impl fmt::Display for StatusListId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.issuer, self.number)
    }
}

/// The text names no status list.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a status list id must be two numbers separated by a hyphen")]
pub struct StatusListIdError;

impl FromStr for StatusListId {
    type Err = StatusListIdError;

    fn from_str(text: &str) -> Result<Self, StatusListIdError> {
        let (signing_key, number) = text.split_once('-').ok_or(StatusListIdError)?;
        let read = |number: &str| number.parse::<u32>().map_err(|_| StatusListIdError);
        let id = Self {
            issuer: SigningKeyNumber(read(signing_key)?),
            number: read(number)?,
        };
        // Accept only the canonical spelling, so that each list has exactly one URL.
        (id.to_string() == text)
            .then_some(id)
            .ok_or(StatusListIdError)
    }
}

/// A token's position in a status list. It is encoded in the token's id.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct StatusPosition {
    /// The list.
    pub list: StatusListId,
    /// The token's zero-based index in the list, below [`LIST_LENGTH`](Self::LIST_LENGTH).
    pub index: u32,
}

impl StatusPosition {
    /// The number of tokens per status list. At one bit each, a list has 16 KiB uncompressed.
    pub const LIST_LENGTH: u32 = 1 << 17;

    /// The position of the `count`th token that a process mints.
    #[must_use]
    pub const fn new(signing_key: SigningKeyNumber, count: u32) -> Self {
        Self {
            list: StatusListId {
                issuer: signing_key,
                number: count / Self::LIST_LENGTH,
            },
            index: count % Self::LIST_LENGTH,
        }
    }

    /// Extracts the position from the id of a token that is in a status list.
    #[must_use]
    pub const fn of(id: &TokenId) -> Self {
        let [_, _, _, _, a, b, c, d, e, f, g, h, ..] = *id.as_bytes();
        let signing_key = SigningKeyNumber(u32::from_be_bytes([a, b, c, d]));
        Self::new(signing_key, u32::from_be_bytes([e, f, g, h]))
    }

    /// Embeds the position in a random token id, leaving 32 bits random.
    #[must_use]
    pub const fn put_into(self, id: TokenId) -> TokenId {
        let before = self.list.number.wrapping_mul(Self::LIST_LENGTH);
        let count = before.wrapping_add(self.index);
        let [a, b, c, d] = self.list.issuer.0.to_be_bytes();
        let [e, f, g, h] = count.to_be_bytes();
        let [s, t, u, v, .., w, x, y, z] = *id.as_bytes();
        TokenId::from_bytes([s, t, u, v, a, b, c, d, e, f, g, h, w, x, y, z])
    }
}

/// The claim `status` of a token (§6.2 of the draft).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusReference {
    /// The URL of the list.
    pub uri: String,
    /// The token's index in the list.
    pub index: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_id_encodes_its_status_list_position_and_signing_key() {
        let random = TokenId::new(SigningKeyNumber(9), [0xab; 12]);
        for count in [0, 1, StatusPosition::LIST_LENGTH, u32::MAX] {
            let place = StatusPosition::new(SigningKeyNumber(17), count);
            let id = place.put_into(random);
            assert_eq!(StatusPosition::of(&id), place);
            assert_eq!(id.issuer(), SigningKeyNumber(9));
            assert!(id.as_bytes().ends_with(&[0xab; 4]));
        }
        let second = StatusPosition::new(SigningKeyNumber(17), StatusPosition::LIST_LENGTH + 5);
        assert_eq!(
            (second.list.to_string().as_str(), second.index),
            ("17-1", 5)
        );
    }
}
