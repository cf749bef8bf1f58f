//! Finds the end of a JSON string without decoding it. This must be fast, because requests to model
//! APIs consist mostly of long strings.

/// The number of bytes that are tested for a closing quote at once.
const BLOCK: usize = 64;

/// The length of the string that `text` begins with, including its quotes.
#[must_use]
pub fn string_length(text: &[u8]) -> Option<usize> {
    let content = text.strip_prefix(b"\"")?;
    let mut at = 0;
    loop {
        at += memchr::memchr(b'"', content.get(at..)?)?;
        let before = content.get(..at)?.iter().rev();
        if before
            .take_while(|byte| **byte == b'\\')
            .count()
            .is_multiple_of(2)
        {
            return Some(at + 2);
        }
        at += 1;
        // Skip whole blocks that cannot contain the closing quote. Source code has an escaped quote
        // every few bytes, and stopping at each would be slow.
        while (content.get(at - 2..).and_then(<[u8]>::first_chunk)).is_some_and(has_no_end) {
            at += BLOCK;
        }
    }
}

/// Returns true if the block cannot contain the string's closing quote, because each quote in it is
/// escaped by exactly one backslash. `bytes` is the block plus the two bytes before it, which are
/// needed to check the block's first quotes.
///
/// The loop has no branch, so that the compiler vectorizes it.
fn has_no_end(bytes: &[u8; BLOCK + 2]) -> bool {
    let mut may_end = 0;
    for at in 0..BLOCK {
        if let Some([first, second, third]) = bytes.get(at..at + 3) {
            may_end |= u8::from((*third == b'"') & ((*second != b'\\') | (*first == b'\\')));
        }
    }
    may_end == 0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn string_length_agrees_with_serde_json_on_where_a_string_ends(
            parts in prop::collection::vec(
                prop::sample::select(vec!["a", "some longer text", "\"", "\"", "\\", "\n"]),
                0..120,
            ),
            rest in "[ \"\\\\a]{0,100}",
        ) {
            let literal = serde_json::to_string(&parts.concat()).unwrap();
            let length = string_length(format!("{literal}{rest}").as_bytes());
            prop_assert_eq!(length, Some(literal.len()));
            prop_assert_eq!(string_length(&literal.as_bytes()[..literal.len() - 1]), None);
        }
    }
}
