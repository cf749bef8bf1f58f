//! Standard base64 (RFC 4648 §4), as the C2SP formats use it.

use base64::{Engine as _, engine::general_purpose::STANDARD};

use crate::tree::Hash;

pub(crate) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn bytes_of(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

pub(crate) fn hash_of(text: &str) -> Option<Hash> {
    bytes_of(text)?.try_into().ok()
}

/// Parses a canonical decimal number, without a sign or leading zeros.
pub(crate) fn number_of(text: &str) -> Option<u64> {
    let number: u64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

/// Serializes a hash as base64, for `#[serde(with = "crate::encoded")]`.
pub(crate) fn serialize<S: serde::Serializer>(hash: &Hash, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&encode(hash))
}

pub(crate) fn deserialize<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Hash, D::Error> {
    let text = <String as serde::Deserialize>::deserialize(from)?;
    hash_of(&text).ok_or_else(|| serde::de::Error::custom("expected 32 bytes encoded as base64"))
}

/// Serializes a Merkle path as base64 strings, for `#[serde(with = "crate::encoded::path")]`.
pub(crate) mod path {
    use super::{Hash, encode, hash_of};

    pub(crate) fn serialize<S: serde::Serializer>(path: &[Hash], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(path.iter().map(|hash| encode(hash)))
    }

    pub(crate) fn deserialize<'de, D: serde::Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Hash>, D::Error> {
        let texts = <Vec<String> as serde::Deserialize>::deserialize(from)?;
        let path: Option<_> = texts.iter().map(|text| hash_of(text)).collect();
        path.ok_or_else(|| serde::de::Error::custom("expected 32 bytes encoded as base64"))
    }
}
