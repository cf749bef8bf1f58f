//! The random part of token ids.

use std::cell::RefCell;

use chancery_credential::{SigningKeyNumber, TokenId};

/// Bytes of an id that are random.
const RANDOM: usize = 12;
/// The number of ids whose random bytes are drawn from the system at once. A call for each id
/// would take longer than making all the claims.
const DRAWN_AT_ONCE: usize = 64;

thread_local! {
    /// The random bytes that this thread has drawn and not used. They are only used for ids,
    /// which are no secret.
    static DRAWN: RefCell<Vec<[u8; RANDOM]>> = const { RefCell::new(Vec::new()) };
}

/// An id that no other token has.
///
/// # Errors
/// The system gives no entropy.
pub(super) fn draw(signing_key: SigningKeyNumber) -> Result<TokenId, getrandom::Error> {
    DRAWN.with_borrow_mut(|drawn| {
        if drawn.is_empty() {
            let mut random = [[0; RANDOM]; DRAWN_AT_ONCE];
            getrandom::fill(random.as_flattened_mut())?;
            drawn.extend(random);
        }
        let random = drawn.pop().ok_or(getrandom::Error::UNEXPECTED)?;
        Ok(TokenId::new(signing_key, random))
    })
}

/// Records in a token's ID which process minted it, by writing the number of that process's
/// in-memory key into bytes 4 to 7. A single-use token must be redeemed at the process that minted
/// it, and a signature by the shared key does not identify that process.
pub(super) const fn with_process_key(id: TokenId, key: SigningKeyNumber) -> TokenId {
    let mut bytes = *id.as_bytes();
    [bytes[4], bytes[5], bytes[6], bytes[7]] = key.0.to_be_bytes();
    TokenId::from_bytes(bytes)
}

/// The key number that [`with_process_key`] wrote.
pub(super) const fn process_key(id: TokenId) -> SigningKeyNumber {
    let [_, _, _, _, a, b, c, d, ..] = *id.as_bytes();
    SigningKeyNumber(u32::from_be_bytes([a, b, c, d]))
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, thread};

    use super::*;

    #[test]
    fn token_ids_are_unique_across_threads() {
        let threads: Vec<_> = (0..4)
            .map(|_| {
                thread::spawn(|| -> Vec<_> {
                    (0..1_000)
                        .filter_map(|_| draw(SigningKeyNumber(7)).ok())
                        .collect()
                })
            })
            .collect();
        let ids: Vec<_> = threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap_or_default())
            .collect();
        assert_eq!(ids.len(), 4_000);
        assert_eq!(ids.iter().collect::<HashSet<_>>().len(), 4_000);
        assert!(ids.iter().all(|id| id.issuer() == SigningKeyNumber(7)));
    }
}
