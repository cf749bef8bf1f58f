//! Base64url without padding (RFC 4648 §5, RFC 7515 §2). Only the canonical encoding is accepted,
//! so a token has exactly one textual form.

use std::fmt;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::Simd;
use base64::engine::general_purpose::{NO_PAD, URL_SAFE_NO_PAD};

/// An encoder that uses SIMD instructions where the processor has them.
static ENCODER: LazyLock<Simd> = LazyLock::new(|| Simd::url_safe(NO_PAD));

/// The text is not the canonical encoding of a value of the expected size.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected {bytes} bytes encoded as {encoding}: copy the whole value exactly as it was printed"
)]
pub struct EncodingError {
    /// The name of the expected encoding, such as `unpadded base64url`.
    pub encoding: &'static str,
    /// The expected length of the decoded value, in bytes.
    pub bytes: usize,
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    ENCODER.encode(bytes)
}

/// Displays the encoding of `N` bytes, at most 48, without an allocation.
pub(crate) fn display<const N: usize>(bytes: &[u8; N], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut buffer = [0; 64];
    let text = buffer.get_mut(..encoded_len(N)).ok_or(fmt::Error)?;
    encode_into(bytes, text);
    f.pad(str::from_utf8(text).map_err(|_| fmt::Error)?)
}

/// Appends the encoding of `bytes`.
pub(crate) fn encode_onto(out: &mut Vec<u8>, bytes: &[u8]) {
    let at = out.len();
    out.resize(at + encoded_len(bytes.len()), 0);
    if let Some(target) = out.get_mut(at..) {
        encode_into(bytes, target);
    }
}

/// Encodes `bytes` into `target`, which must be exactly `encoded_len(bytes.len())` long.
pub(crate) fn encode_into(bytes: &[u8], target: &mut [u8]) {
    let written = ENCODER.encode_slice(bytes, target);
    debug_assert!(written.is_ok(), "the target is as long as encoded_len says");
}

/// Length of the encoding of `bytes` bytes.
pub(crate) const fn encoded_len(bytes: usize) -> usize {
    bytes / 3 * 4
        + match bytes % 3 {
            0 => 0,
            1 => 2,
            _ => 3,
        }
}

/// Decodes base64url. Refuses padding, other alphabets, white space and non-zero trailing bits.
pub(crate) fn decode(text: &[u8]) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

/// Decodes exactly `N` bytes, `N` at most 64.
pub(crate) fn decode_array<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    if text.len() != encoded_len(N) {
        return None;
    }
    let mut target = [0_u8; 66];
    let length = URL_SAFE_NO_PAD.decode_slice(text, &mut target).ok()?;
    target.get(..length)?.try_into().ok()
}

pub(crate) fn parse_array<const N: usize>(text: &str) -> Result<[u8; N], EncodingError> {
    decode_array(text.as_bytes()).ok_or(EncodingError {
        encoding: "unpadded base64url",
        bytes: N,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_canonical_encodings_are_rejected() {
        assert_eq!(decode(b"AQ"), Some(vec![1]));
        assert_eq!(decode(b"AR"), None, "trailing bits");
        assert_eq!(decode(b"AQ=="), None, "padding");
        assert_eq!(decode(b"A+/_"), None, "the other alphabet");
        assert_eq!(decode(b"AQ\n"), None, "white space");
        assert_eq!(decode(b"A"), None, "an impossible length");
    }

    #[test]
    fn decoding_an_array_requires_the_exact_length() {
        for text in ["", "AAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAAAAA"] {
            assert_eq!(decode_array::<16>(text.as_bytes()), None);
        }
        assert_eq!(decode_array(b"AAAAAAAAAAAAAAAAAAAAAA"), Some([0_u8; 16]));
        assert_eq!(decode_array(encode(&[7; 64]).as_bytes()), Some([7_u8; 64]));
    }

    #[test]
    fn encoded_len_matches_the_actual_encoding() {
        for length in 0..1_000 {
            let bytes: Vec<u8> = (0..length).map(|at| (at * 7 % 256) as u8).collect();
            let mut out = b"before".to_vec();
            encode_onto(&mut out, &bytes);
            assert_eq!(out.len(), 6 + encoded_len(length));
            assert_eq!(
                out.split_off(6),
                URL_SAFE_NO_PAD.encode(&bytes).into_bytes()
            );
        }
    }
}
