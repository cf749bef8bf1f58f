//! The byte array of a status list (§4.1 of draft-ietf-oauth-status-list), with a bit for each token.

use miniz_oxide::deflate::compress_to_vec_zlib;

/// The highest level of zlib's own scale, as the draft recommends.
const LEVEL: u8 = 9;

/// A list of `length` tokens, of which those at the `revoked` indexes are invalid. Unassigned
/// indexes are valid, because verifiers cache a list while more tokens are minted.
pub(super) fn compressed(length: u32, revoked: impl Iterator<Item = u32>) -> Vec<u8> {
    let bytes = usize::try_from(length.div_ceil(8)).unwrap_or_default();
    let mut list = vec![0_u8; bytes];
    for index in revoked {
        let byte = usize::try_from(index / 8).ok();
        if let Some(byte) = byte.and_then(|at| list.get_mut(at)) {
            *byte |= 1 << (index % 8);
        }
    }
    compress_to_vec_zlib(&list, LEVEL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_matches_the_drafts_example() {
        let revoked = [0, 3, 4, 5, 7, 8, 9, 13, 15];
        let list = compressed(16, revoked.into_iter());
        assert_eq!(hex::encode(list), "78dadbb918000217015d");
    }

    #[test]
    fn an_out_of_range_index_is_ignored() {
        assert_eq!(
            compressed(16, [16, u32::MAX].into_iter()),
            compressed(16, [].into_iter())
        );
    }
}
