//! P-256 public keys (FIPS 186-5), with which tokens signed by ES256 (RFC 7518 §3.4) are verified.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

use crate::jwk;
use crate::public_key::{KeyError, KeyId};
use crate::statement;

/// An uncompressed point (SEC 1 §2.3.3): 4, x, y.
const POINT_BYTES: usize = 65;

/// A P-256 public key, with its id. Always a point of the curve.
#[derive(Copy, Clone)]
pub struct P256PublicKey {
    point: [u8; POINT_BYTES],
    id: KeyId,
}

impl P256PublicKey {
    /// Reads an uncompressed point.
    ///
    /// # Errors
    ///
    /// [`KeyError::Uncompressed`] for any other form, and for what is not on the curve.
    pub fn parse(bytes: &[u8]) -> Result<Self, KeyError> {
        let point: [u8; POINT_BYTES] = bytes.try_into().map_err(|_| KeyError::Uncompressed)?;
        if point.first() != Some(&4) {
            return Err(KeyError::Uncompressed);
        }
        p256::PublicKey::from_sec1_bytes(&point).map_err(|_| KeyError::Uncompressed)?;
        Ok(Self::of(point))
    }

    /// The key of a point that is known to be on the curve.
    pub(crate) fn of(point: [u8; POINT_BYTES]) -> Self {
        let mut key = Self {
            point,
            id: KeyId::from_bytes([0; 32]),
        };
        let (x, y) = key.coordinates();
        key.id = KeyId::from_bytes(jwk::p256_thumbprint(x, y));
        key
    }

    /// The uncompressed point.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; POINT_BYTES] {
        &self.point
    }

    /// The two coordinates, 32 bytes each.
    pub(crate) fn coordinates(&self) -> (&[u8], &[u8]) {
        let coordinates = self.point.get(1..).unwrap_or_default();
        coordinates.split_at_checked(32).unwrap_or_default()
    }

    /// The RFC 7638 thumbprint.
    #[must_use]
    pub const fn key_id(&self) -> KeyId {
        self.id
    }

    /// Whether `signature` was made by [`P256SigningKey::sign`](crate::P256SigningKey::sign) over
    /// the statement `message`.
    #[must_use]
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.verify_bytes(&statement::signed_bytes(message), signature)
    }

    /// Verifies an ES256 signature over raw bytes. `signature` is r and s, 32 bytes each.
    pub(crate) fn verify_bytes(&self, bytes: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, self.point)
            .verify(bytes, signature)
            .is_ok()
    }
}

impl PartialEq for P256PublicKey {
    fn eq(&self, other: &Self) -> bool {
        self.point == other.point
    }
}

impl Eq for P256PublicKey {}

impl PartialOrd for P256PublicKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for P256PublicKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.point.cmp(&other.point)
    }
}

impl Hash for P256PublicKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.point.hash(state);
    }
}

impl fmt::Debug for P256PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "P256PublicKey({})", hex::encode(self.point))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base64url;

    /// The x coordinate of the example key in RFC 7515 appendix A.3.
    const X: &str = "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU";
    const Y: &str = "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0";

    fn rfc_point() -> Vec<u8> {
        let coordinate = |text| base64url::parse_array::<32>(text).unwrap();
        [&[4][..], &coordinate(X), &coordinate(Y)].concat()
    }

    #[test]
    fn the_example_signature_of_rfc_7515_verifies() {
        let key = P256PublicKey::parse(&rfc_point()).unwrap();
        let input = b"eyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
        let signature = "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";
        let signature = base64url::parse_array::<64>(signature).unwrap();
        assert!(key.verify_bytes(input, &signature));
        assert!(!key.verify_bytes(b"another text", &signature));
        assert!(!key.verify_bytes(input, &signature[..63]));
    }

    #[test]
    fn only_uncompressed_points_of_the_curve_are_keys() {
        let good = rfc_point();
        let mut off_the_curve = good.clone();
        *off_the_curve.last_mut().unwrap() ^= 1;
        let compressed = [&[2][..], &good[1..33]].concat();
        for wrong in [vec![], off_the_curve, compressed, good[..64].to_vec()] {
            assert_eq!(P256PublicKey::parse(&wrong), Err(KeyError::Uncompressed));
        }
    }
}
