//! Sets of ASCII characters, with which a text is validated or decoded by one look-up for each byte.

const ABSENT: u8 = u8::MAX;

pub(crate) const UPPER_CASE: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ";
pub(crate) const LOWER_CASE: &[u8] = b"abcdefghijklmnopqrstuvwxyz";
pub(crate) const DIGITS: &[u8] = b"0123456789";

/// The position of each byte in an alphabet.
pub(crate) struct Alphabet([u8; 256]);

impl Alphabet {
    /// The characters of `parts`, in that order.
    #[expect(clippy::indexing_slicing, reason = "the table has every byte")]
    pub(crate) const fn of(mut parts: &[&[u8]]) -> Self {
        let (mut positions, mut next) = ([ABSENT; 256], 0);
        while let [part, later @ ..] = parts {
            let mut rest = *part;
            while let [byte, tail @ ..] = rest {
                positions[*byte as usize] = next;
                (next, rest) = (next + 1, tail);
            }
            parts = later;
        }
        Self(positions)
    }

    /// The position of `byte`, or 255 if it is not in the alphabet.
    #[inline]
    pub(crate) fn position(&self, byte: u8) -> u8 {
        self.0.get(usize::from(byte)).copied().unwrap_or(ABSENT)
    }

    /// Whether every character of `text` is in the alphabet.
    #[inline]
    pub(crate) fn covers(&self, text: &str) -> bool {
        // No position has the high bit, and the loop needs no branch.
        text.bytes()
            .fold(0, |bits, byte| bits | self.position(byte))
            != ABSENT
    }
}
