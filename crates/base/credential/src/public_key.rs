//! Ed25519 public keys (RFC 8032), with which tokens are verified.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::LazyLock;

use curve25519_dalek::constants::EIGHT_TORSION;
use ed25519_dalek::Verifier as _;

use crate::base64url::{self, EncodingError};
use crate::jwk;
use crate::statement;
use crate::thumbprint::sha256_value;

/// Why some bytes are not a public key.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The input does not have the 32 bytes of an Ed25519 public key.
    #[error("an Ed25519 public key must have 32 bytes")]
    Length,
    /// Not a point, or not its canonical encoding (RFC 8032 §5.1.3).
    #[error("the key is not a valid point on the curve")]
    Point,
    /// A point of small order: signatures under it prove nothing.
    #[error("the key is a small-order point, which is not a safe public key")]
    Weak,
    /// Not an uncompressed point of P-256.
    #[error("the key is not an uncompressed P-256 point")]
    Uncompressed,
    /// Not the DER SubjectPublicKeyInfo of an uncompressed P-256 point.
    #[error("not the SubjectPublicKeyInfo (DER) of a P-256 key with an uncompressed point")]
    Spki,
    /// Not a PKCS #8 P-256 private key.
    #[error("not the PKCS #8 (DER) form of a P-256 private key")]
    Pkcs8,
}

/// Why signature verification failed.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSignature {
    /// The token names another key than the one it was to be verified with.
    #[error("the token was signed with a different key")]
    OtherKey,
    /// The signature is not that key's over these bytes.
    #[error("the signature does not verify")]
    Invalid,
}

/// A key's id, `kid`: its JWK thumbprint (RFC 7638) with SHA-256. Text: 43
/// characters of base64url.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId([u8; 32]);

sha256_value!(KeyId, base64url::encode);

impl FromStr for KeyId {
    type Err = EncodingError;

    fn from_str(text: &str) -> Result<Self, EncodingError> {
        base64url::parse_array(text).map(Self)
    }
}

/// A public key, decompressed once, with its id. Never of small order, always
/// canonically encoded.
#[derive(Copy, Clone)]
pub struct Ed25519PublicKey {
    key: ed25519_dalek::VerifyingKey,
    id: KeyId,
}

impl Ed25519PublicKey {
    /// Reads the 32 bytes of RFC 8032 §5.1.5.
    ///
    /// # Errors
    ///
    /// [`KeyError::Length`], [`KeyError::Point`], [`KeyError::Weak`].
    pub fn parse(bytes: &[u8]) -> Result<Self, KeyError> {
        let bytes: &[u8; 32] = bytes.try_into().map_err(|_| KeyError::Length)?;
        if !is_canonical(bytes) {
            return Err(KeyError::Point);
        }
        let key = ed25519_dalek::VerifyingKey::from_bytes(bytes).map_err(|_| KeyError::Point)?;
        if key.is_weak() {
            return Err(KeyError::Weak);
        }
        Ok(Self::of(key))
    }

    pub(crate) fn of(key: ed25519_dalek::VerifyingKey) -> Self {
        let id = KeyId(jwk::thumbprint(key.as_bytes()));
        Self { key, id }
    }

    /// The 32 bytes of RFC 8032 §5.1.5.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 32] {
        self.key.as_bytes()
    }

    /// The RFC 7638 thumbprint.
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        self.id
    }

    /// Whether `signature` was made by
    /// [`SigningKey::sign`](crate::SigningKey::sign) over the statement
    /// `message`.
    #[must_use]
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        <&[u8; 64]>::try_from(signature)
            .is_ok_and(|signature| self.verify_bytes(&statement::signed_bytes(message), signature))
    }

    /// The strict check of RFC 8032 §5.1.7: canonical `S`, no small order. `verify_strict` does the same, and
    /// takes an eighth longer: it decompresses `R`, which `verify` has compared with a canonical encoding.
    pub(crate) fn verify_bytes(&self, message: &[u8], signature: &[u8; 64]) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(signature);
        self.key.verify(message, &signature).is_ok() && !SMALL_ORDER.contains(signature.r_bytes())
    }
}

/// The canonical encodings of all points of small order.
static SMALL_ORDER: LazyLock<[[u8; 32]; 8]> =
    LazyLock::new(|| EIGHT_TORSION.map(|point| point.compress().to_bytes()));

/// Whether the encoded coordinate is below the field's prime 2^255 − 19.
fn is_canonical(bytes: &[u8; 32]) -> bool {
    let [low, middle @ .., high] = bytes;
    high & 0x7f != 0x7f || middle.iter().any(|byte| *byte != 0xff) || *low < 0xed
}

impl TryFrom<&[u8]> for Ed25519PublicKey {
    type Error = KeyError;

    fn try_from(bytes: &[u8]) -> Result<Self, KeyError> {
        Self::parse(bytes)
    }
}

impl PartialEq for Ed25519PublicKey {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Ed25519PublicKey {}

impl PartialOrd for Ed25519PublicKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Ed25519PublicKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for Ed25519PublicKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Ed25519PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ed25519PublicKey({})", hex::encode(self.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::{EdwardsPoint, Scalar, constants::ED25519_BASEPOINT_POINT};
    use sha2::{Digest as _, Sha512};

    use super::*;

    /// Signs `message` with a fixed test key and the chosen nonce point `r`. Returns the public key
    /// and the signature.
    fn signed_with(
        r: EdwardsPoint,
        r_scalar: Scalar,
        message: &[u8],
    ) -> (Ed25519PublicKey, [u8; 64]) {
        let secret = ed25519_dalek::SigningKey::from_bytes(&[7; 32]);
        let r = r.compress().to_bytes();
        let public = secret.verifying_key();
        let hashed = Sha512::new()
            .chain_update(r)
            .chain_update(public.as_bytes());
        let hashed: [u8; 64] = hashed.chain_update(message).finalize().into();
        let s = r_scalar + Scalar::from_bytes_mod_order_wide(&hashed) * secret.to_scalar();
        let signature = [r, s.to_bytes()].concat().try_into().unwrap();
        (Ed25519PublicKey::of(public), signature)
    }

    #[test]
    fn a_signature_with_an_r_of_small_order_is_refused_as_the_strict_check_does() {
        let nonce = Scalar::from(1_234_567_u64);
        let (key, usual) = signed_with(ED25519_BASEPOINT_POINT * nonce, nonce, b"hello");
        assert!(key.verify_bytes(b"hello", &usual));

        let (key, degenerate) = signed_with(EIGHT_TORSION[0], Scalar::ZERO, b"hello");
        let parsed = ed25519_dalek::Signature::from_bytes(&degenerate);
        assert!(
            key.key.verify(b"hello", &parsed).is_ok(),
            "the equation holds"
        );
        assert!(key.key.verify_strict(b"hello", &parsed).is_err());
        assert!(!key.verify_bytes(b"hello", &degenerate));
    }

    #[test]
    fn small_order_public_keys_are_refused() {
        let mut weak = vec![
            "0100000000000000000000000000000000000000000000000000000000000000".to_owned(),
            "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f".to_owned(),
        ];
        for half in [
            "00000000000000000000000000000000000000000000000000000000000000",
            "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc",
            "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03",
        ] {
            let last: &[&str] = match &half[..2] {
                "00" => &["00", "80"],
                "26" => &["05", "85"],
                _ => &["7a", "fa"],
            };
            weak.extend(last.iter().map(|last| format!("{half}{last}")));
        }
        assert_eq!(weak.len(), 8, "the whole subgroup");
        for key in weak {
            let bytes = hex::decode(&key).unwrap();
            assert_eq!(
                Ed25519PublicKey::parse(&bytes),
                Err(KeyError::Weak),
                "{key}"
            );
        }
        for low in 0xed..=0xff_u8 {
            for high in [0x7f, 0xff] {
                let mut bytes = [0xff; 32];
                bytes[0] = low;
                bytes[31] = high;
                assert_eq!(Ed25519PublicKey::parse(&bytes), Err(KeyError::Point));
            }
        }
        let mut off_the_curve = [0; 32];
        off_the_curve[0] = 2;
        assert_eq!(
            Ed25519PublicKey::parse(&off_the_curve),
            Err(KeyError::Point)
        );
        for length in [0, 31, 33] {
            let error = Err(KeyError::Length);
            assert_eq!(Ed25519PublicKey::parse(&vec![1; length]), error);
        }
    }
}
