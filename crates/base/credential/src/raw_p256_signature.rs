//! Makes an ECDSA signature with the fastest well-maintained library.
//!
//! AWS-LC signs several times as fast as `p256`, which makes the keys. Its safe wrapper would keep
//! a copy of the key on its own heap for as long as the key lives. These calls give the library the
//! key for one signature, after which it wipes its copies (`OPENSSL_free` overwrites whatever it
//! returns to the system).

#![allow(
    unsafe_code,
    reason = "the library has no safe door to a key that lies elsewhere"
)]

use std::ptr::NonNull;

use aws_lc_sys::{
    BIGNUM, BN_bin2bn, BN_bn2bin_padded, BN_free, EC_KEY, EC_KEY_free, EC_KEY_new,
    EC_KEY_set_group, EC_KEY_set_private_key, EC_group_p256, ECDSA_SIG, ECDSA_SIG_free,
    ECDSA_SIG_get0_r, ECDSA_SIG_get0_s, ECDSA_do_sign,
};
use p256::ecdsa::signature::hazmat::PrehashSigner as _;
use sha2::{Digest as _, Sha256};

/// Signs `message` with a private key: r and s, 32 bytes each (RFC 7518 §3.4). The nonce is random,
/// and depends on the key and the message too, so that two processes with one random state give
/// nothing away. Leaves key material on the stack.
pub(crate) fn raw_p256_signature(scalar: &[u8; 32], message: &[u8]) -> [u8; 64] {
    let digest: [u8; 32] = Sha256::digest(message).into();
    aws_lc_signature(scalar, &digest).unwrap_or_else(|| fallback_signature(scalar, &digest))
}

/// An owned pointer to an AWS-LC object, which is freed on drop.
struct Owned<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    /// `None` for the null pointer, which the library returns when it has no memory.
    fn new(made: *mut T, free: unsafe extern "C" fn(*mut T)) -> Option<Self> {
        NonNull::new(made).map(|made| Self(made, free))
    }

    const fn as_ptr(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: the library made the value, nothing else frees it, and `free` is for its type.
        unsafe { (self.1)(self.0.as_ptr()) }
    }
}

/// Signs a digest with AWS-LC. Returns `None` if the library cannot get memory or randomness.
fn aws_lc_signature(scalar: &[u8; 32], digest: &[u8; 32]) -> Option<[u8; 64]> {
    let mut signature = [0; 64];
    let (r, s) = signature.split_at_mut(32);
    // SAFETY: every pointer comes from a value that lives until the end of the block, or from a
    // slice, with its length. The group is a constant of the library. `EC_KEY_set_private_key`
    // copies the number. The numbers of a signature belong to it, and are read while it lives.
    unsafe {
        let number: Owned<BIGNUM> = Owned::new(
            BN_bin2bn(scalar.as_ptr(), scalar.len(), std::ptr::null_mut()),
            BN_free,
        )?;
        let key: Owned<EC_KEY> = Owned::new(EC_KEY_new(), EC_KEY_free)?;
        let is_ready = EC_KEY_set_group(key.as_ptr(), EC_group_p256()) == 1
            && EC_KEY_set_private_key(key.as_ptr(), number.as_ptr()) == 1;
        if !is_ready {
            return None;
        }
        let made: Owned<ECDSA_SIG> = Owned::new(
            ECDSA_do_sign(digest.as_ptr(), digest.len(), key.as_ptr()),
            ECDSA_SIG_free,
        )?;
        let is_written = BN_bn2bin_padded(r.as_mut_ptr(), r.len(), ECDSA_SIG_get0_r(made.as_ptr()))
            == 1
            && BN_bn2bin_padded(s.as_mut_ptr(), s.len(), ECDSA_SIG_get0_s(made.as_ptr())) == 1;
        is_written.then_some(signature)
    }
}

/// A signature by `p256`, with a nonce as in RFC 6979.
fn fallback_signature(scalar: &[u8; 32], digest: &[u8; 32]) -> [u8; 64] {
    let signed = p256::ecdsa::SigningKey::from_slice(scalar)
        .and_then(|key| key.sign_prehash(digest))
        .map(|signature: p256::ecdsa::Signature| signature.to_bytes().into());
    // The scalar was validated when the key was created, so signing cannot fail.
    signed.unwrap_or([0; 64])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::p256_signing_key::P256SigningKey;

    proptest! {
        #[test]
        fn signatures_of_both_libraries_verify(
            seed in any::<[u8; 32]>(),
            message in proptest::collection::vec(any::<u8>(), 0..2048),
        ) {
            let key = P256SigningKey::from_seed(&seed).unwrap();
            let digest = Sha256::digest(&message).into();
            let quick = aws_lc_signature(&seed, &digest).unwrap();
            prop_assert!(key.public().verify_bytes(&message, &quick));
            let slower = fallback_signature(&seed, &digest);
            prop_assert!(key.public().verify_bytes(&message, &slower));
        }
    }
}
