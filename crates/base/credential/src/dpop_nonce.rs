//! DPoP nonces (RFC 9449 §8). A nonce is signed with a node's signing key, whose public key every
//! node has. Any node can therefore check another node's nonces without a shared secret.

use crate::base64url;
use crate::number::SigningKeyNumber;
use crate::public_key::Ed25519PublicKey;
use crate::signing_key::SigningKey;

/// A nonce's size: signing key number (4 bytes), time (8) and signature (64).
const BYTES: usize = 76;

/// A signed DPoP nonce. It carries its creation time, which bounds the age of any proof that
/// includes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DpopNonce {
    /// The number of the signing key that signed the nonce.
    pub issuer: SigningKeyNumber,
    /// When the nonce was created, in seconds since the Unix epoch.
    pub made_at: u64,
    signature: [u8; 64],
}

fn message(signing_key: SigningKeyNumber, made_at: u64) -> Vec<u8> {
    let (signing_key, made_at) = (signing_key.0.to_be_bytes(), made_at.to_be_bytes());
    [b"DPoP nonce\0", &signing_key[..], &made_at].concat()
}

impl DpopNonce {
    /// Makes a nonce.
    #[must_use]
    pub fn sign(signing_key: SigningKeyNumber, made_at: u64, key: &SigningKey) -> Self {
        Self {
            issuer: signing_key,
            made_at,
            signature: key.sign(&message(signing_key, made_at)),
        }
    }

    /// Whether `key` signed the nonce.
    #[must_use]
    pub fn is_signed_by(&self, key: &Ed25519PublicKey) -> bool {
        key.verify(&message(self.issuer, self.made_at), &self.signature)
    }

    /// Reads a nonce. Its signature is not checked.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        if text.len() != base64url::encoded_len(BYTES) {
            return None;
        }
        let bytes = base64url::decode(text.as_bytes())?;
        let (signing_key, rest) = bytes.split_first_chunk()?;
        let (made_at, signature) = rest.split_first_chunk()?;
        Some(Self {
            issuer: SigningKeyNumber(u32::from_be_bytes(*signing_key)),
            made_at: u64::from_be_bytes(*made_at),
            signature: signature.try_into().ok()?,
        })
    }
}

/// Formats the nonce as it appears in a proof's `nonce` claim.
impl std::fmt::Display for DpopNonce {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (signing_key, made_at) = (self.issuer.0.to_be_bytes(), self.made_at.to_be_bytes());
        f.pad(&base64url::encode(
            &[&signing_key[..], &made_at, &self.signature].concat(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nonces_signature_covers_its_key_number_and_time() {
        let (key, other) = (
            SigningKey::from_seed(&[1; 32]),
            SigningKey::from_seed(&[2; 32]),
        );
        let nonce = DpopNonce::sign(SigningKeyNumber(7), 1_000, &key);
        let read = DpopNonce::read(&nonce.to_string()).unwrap();
        assert_eq!(read, nonce);
        assert!(read.is_signed_by(&key.public()) && !read.is_signed_by(&other.public()));
        let younger = DpopNonce {
            made_at: 2_000,
            ..read
        };
        assert!(!younger.is_signed_by(&key.public()));
        let text = nonce.to_string();
        for bad in [
            "",
            "x",
            &text[1..],
            &format!("{text}A"),
            &text.replace('A', "+"),
        ] {
            assert_eq!(DpopNonce::read(bad), None, "{bad}");
        }
    }
}
