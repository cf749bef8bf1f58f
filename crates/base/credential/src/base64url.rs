//! Base64url without padding (RFC 4648 §5, RFC 7515 §2). Only the canonical encoding is accepted,
//! so a token has exactly one textual form.

use std::fmt;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::Simd;
use base64::engine::general_purpose::{NO_PAD, URL_SAFE_NO_PAD};

use crate::alphabet::{Alphabet, DIGITS, LOWER_CASE, UPPER_CASE};

static ALPHABET: Alphabet = Alphabet::of(&[UPPER_CASE, LOWER_CASE, DIGITS, b"-_"]);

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

/// Decodes exactly `N` bytes, and accepts the same texts as [`decode`]. For a value as short as an
/// id, the library spends most of its time on handling the last characters.
pub(crate) fn decode_array<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    if text.len() != encoded_len(N) {
        return None;
    }
    let (mut bytes, mut positions) = ([0; N], 0);
    let mut decode_group = |group: [u8; 4]| {
        let [a, b, c, d] = group.map(|character| ALPHABET.position(character));
        positions |= a | b | c | d;
        [a << 2 | b >> 4, b << 4 | c >> 2, c << 6 | d]
    };
    let ((groups, last), (targets, last_target)) = (text.as_chunks(), bytes.as_chunks_mut());
    for (group, target) in groups.iter().zip(targets) {
        *target = decode_group(*group);
    }
    let mut padded = [b'A'; 4];
    padded.get_mut(..last.len())?.copy_from_slice(last);
    let decoded = decode_group(padded);
    let (used, trailing) = decoded.split_at_checked(last_target.len())?;
    last_target.copy_from_slice(used);
    (positions < 64 && trailing.iter().all(|bits| *bits == 0)).then_some(bytes)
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
    fn an_array_is_decoded_as_the_library_does_with_any_byte_at_any_place() {
        fn compare<const N: usize>() {
            let valid = encode(&std::array::from_fn::<u8, N, _>(|at| {
                (at * 101 % 256) as u8
            }));
            for (at, byte) in (0..valid.len()).flat_map(|at| (0..=255).map(move |it| (at, it))) {
                let mut text = valid.clone().into_bytes();
                text[at] = byte;
                let decoded = decode_array::<N>(&text).map(Vec::from);
                assert_eq!(decoded, decode(&text), "{text:?}");
            }
        }
        compare::<16>();
        compare::<32>();
        compare::<48>();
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
