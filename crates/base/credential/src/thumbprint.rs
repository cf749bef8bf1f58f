//! SHA-256 of keys, certificates and enrolment secrets.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

use crate::base64url::{self, EncodingError};

/// Implements byte accessors and `Display` for a type that wraps a SHA-256 hash. `$encode` turns
/// the bytes into text.
macro_rules! sha256_value {
    ($name:ident, $encode:path) => {
        impl $name {
            /// A hash that was computed before.
            #[must_use]
            pub const fn from_bytes(bytes: [u8; 32]) -> Self {
                Self(bytes)
            }

            /// The 32 bytes.
            #[must_use]
            pub const fn as_bytes(&self) -> &[u8; 32] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&$encode(self.as_bytes()))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }
    };
}
pub(crate) use sha256_value;

/// SHA-256 of a key's SubjectPublicKeyInfo (RFC 5280 §4.1.2.7, DER), by which a caller is looked
/// up. Text: 64 hexadecimal digits, lower case.
#[derive(Copy, Clone, PartialEq, Eq, Hash)]
pub struct KeyThumbprint([u8; 32]);

/// Lexicographic byte order. The first eight bytes nearly always decide, so they are compared as
/// one integer, which speeds up searches among millions of keys.
impl Ord for KeyThumbprint {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let first = |key: &Self| key.0.first_chunk().copied().map(u64::from_be_bytes);
        (first(self).cmp(&first(other))).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for KeyThumbprint {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl KeyThumbprint {
    /// Hashes `spki` as it is, without checking that it is a key.
    #[must_use]
    pub fn of_spki(spki: &[u8]) -> Self {
        Self(Sha256::digest(spki).into())
    }
}

sha256_value!(KeyThumbprint, hex::encode);

impl FromStr for KeyThumbprint {
    type Err = EncodingError;

    fn from_str(text: &str) -> Result<Self, EncodingError> {
        let wrong = EncodingError {
            encoding: "lower-case hexadecimal",
            bytes: 32,
        };
        if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Err(wrong);
        }
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| wrong)?;
        Ok(Self(bytes))
    }
}

/// The SHA-256 hash of an enrolment secret, a provider's token or other text that the cluster must
/// recognize without storing it. Displayed as hexadecimal.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretHash([u8; 32]);

impl SecretHash {
    /// Hashes the text of the secret.
    #[must_use]
    pub fn of_secret(secret: &str) -> Self {
        Self(Sha256::digest(secret).into())
    }
}

sha256_value!(SecretHash, hex::encode);

/// SHA-256 of an X.509 certificate (DER): the `x5t#S256` of RFC 8705 §3.1, which
/// binds a token to the certificate that its holder presents. Text: 43
/// characters of base64url.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CertificateThumbprint([u8; 32]);

impl CertificateThumbprint {
    /// Hashes the certificate as the handshake carried it.
    #[must_use]
    pub fn of_certificate(der: &[u8]) -> Self {
        Self(Sha256::digest(der).into())
    }
}

sha256_value!(CertificateThumbprint, base64url::encode);

impl FromStr for CertificateThumbprint {
    type Err = EncodingError;

    fn from_str(text: &str) -> Result<Self, EncodingError> {
        base64url::parse_array(text).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// FIPS 180-4: SHA-256 of `abc`.
    const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    proptest::proptest! {
        #[test]
        fn keys_are_in_the_order_of_their_bytes((one, other) in proptest::prelude::any::<([u8; 32], [u8; 32])>(), same in 0..=32_usize) {
            let mut other = other;
            other[..same].copy_from_slice(&one[..same]);
            assert_eq!(KeyThumbprint(one).cmp(&KeyThumbprint(other)), one.cmp(&other));
        }
    }

    #[test]
    fn a_key_thumbprint_round_trips_as_lowercase_hex() {
        let thumbprint = KeyThumbprint::of_spki(b"abc");
        assert_eq!(thumbprint.to_string(), ABC);
        assert_eq!(ABC.parse::<KeyThumbprint>().unwrap(), thumbprint);
        assert!(ABC.to_uppercase().parse::<KeyThumbprint>().is_err());
        assert!(ABC[..62].parse::<KeyThumbprint>().is_err());
    }

    #[test]
    fn a_certificate_thumbprint_round_trips_as_base64url() {
        let thumbprint = CertificateThumbprint::of_certificate(b"abc");
        let text = "ungWv48Bz-pBQUDeXa4iI7ADYaOWF3qctBD_YfIAFa0";
        assert_eq!(thumbprint.to_string(), text);
        assert_eq!(text.parse::<CertificateThumbprint>().unwrap(), thumbprint);
        assert!(ABC.parse::<CertificateThumbprint>().is_err());
    }
}
