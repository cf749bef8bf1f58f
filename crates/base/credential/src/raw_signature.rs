//! Makes a signature with the fastest well-maintained library that gives the bytes of RFC 8032.
//!
//! AWS-LC signs in about half the time of `ed25519-dalek`, which makes the keys and verifies. Its
//! safe wrapper would keep a copy of the key on its own heap; this call reads the key from its own
//! memory, keeps nothing, and allocates nothing.

#![allow(
    unsafe_code,
    reason = "the library has no safe door to a key that lies elsewhere"
)]

use ed25519_dalek::Signer as _;

use crate::key_memory::KeyBytes;

/// Signs `message` (RFC 8032 §5.1.6) with a seed and the public key that belongs to it: with
/// another public key, the signature would reveal the private key. Leaves key material on the
/// stack.
pub(crate) fn raw_signature(key: &KeyBytes, message: &[u8]) -> [u8; 64] {
    let mut signature = [0; 64];
    // SAFETY: the function writes 64 bytes to its first argument, reads `message.len()` bytes of
    // the second and 64 of the last, and keeps none of the pointers.
    let is_signed = unsafe {
        aws_lc_sys::ED25519_sign(
            signature.as_mut_ptr(),
            message.as_ptr(),
            message.len(),
            key.as_flattened().as_ptr(),
        )
    };
    if is_signed == 1 {
        signature
    } else {
        fallback_signature(key, message)
    }
}

/// Signs with `ed25519-dalek`, for when AWS-LC fails. Both produce the same signature.
fn fallback_signature([seed, _]: &KeyBytes, message: &[u8]) -> [u8; 64] {
    let key = ed25519_dalek::SigningKey::from_bytes(seed);
    key.sign(message).to_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::signing_key::SigningKey;

    proptest! {
        #[test]
        fn aws_lc_and_dalek_produce_the_same_ed25519_signature(
            seed in any::<[u8; 32]>(),
            message in proptest::collection::vec(any::<u8>(), 0..2048),
        ) {
            let mut key = [seed, [0; 32]];
            let public = SigningKey::complete_unwiped(&mut key);
            let signature = raw_signature(&key, &message);
            prop_assert_eq!(signature, fallback_signature(&key, &message));
            let signature = ed25519_dalek::Signature::from_bytes(&signature);
            prop_assert!(public.verify_strict(&message, &signature).is_ok());
        }
    }
}
