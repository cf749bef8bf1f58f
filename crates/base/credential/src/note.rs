//! Signed notes (<https://c2sp.org/signed-note>): text that is signed without a prefix, so that
//! third-party tools can verify it.
//!
//! A note ends with a newline and has no other control characters. The signing input of a token
//! (RFC 7515 §5.1) has no newline, and every [statement](crate::statement) starts with a prefix
//! that contains a NUL. A note's signature can therefore never be valid for a token or a statement.

use crate::public_key::Ed25519PublicKey;
use crate::signing_key::SigningKey;

/// Whether a text can be signed as a note.
fn is_note(text: &str) -> bool {
    let is_control = |byte: u8| byte < 0x20 && byte != b'\n';
    text.ends_with('\n') && !text.bytes().any(is_control)
}

impl SigningKey {
    /// Signs a note. Returns `None` if the text is not a valid note.
    #[must_use]
    pub fn sign_note(&self, text: &str) -> Option<[u8; 64]> {
        is_note(text).then(|| self.sign_bytes(text.as_bytes()))
    }
}

impl Ed25519PublicKey {
    /// Whether `signature` was made by [`SigningKey::sign_note`] over this text.
    #[must_use]
    pub fn verify_note(&self, text: &str, signature: &[u8; 64]) -> bool {
        is_note(text) && self.verify_bytes(text.as_bytes(), signature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_notes_can_be_signed() {
        let key = SigningKey::from_seed(&[7; 32]);
        let signature = key.sign_note("a log\n7\n").unwrap();
        assert!(key.public().verify_note("a log\n7\n", &signature));
        assert!(!key.public().verify_note("a log\n8\n", &signature));
        assert!(!key.public().verify(b"a log\n7\n", &signature));
        for other in [
            "",
            "eyJhbGciOiJFZERTQSJ9.e30",
            "chancery statement v1\0open\n",
            "a\tb\n",
        ] {
            assert_eq!(key.sign_note(other), None, "{other:?}");
        }
    }
}
