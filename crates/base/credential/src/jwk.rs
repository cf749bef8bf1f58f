//! Published keys: JWK and JWK Set (RFC 7517), P-256 (RFC 7518 §6.2), Ed25519 (RFC 8037),
//! thumbprints (RFC 7638).

use sha2::{Digest as _, Sha256};

use crate::base64url;
use crate::token_key::TokenKey;

/// The RFC 7638 thumbprint of an OKP key (RFC 8037 §2), over its members in the order of §3.
pub(crate) fn thumbprint(x: &[u8; 32]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(br#"{"crv":"Ed25519","kty":"OKP","x":""#);
    hash.update(base64url::encode(x).as_bytes());
    hash.update(br#""}"#);
    hash.finalize().into()
}

/// The RFC 7638 thumbprint of a P-256 key.
pub(crate) fn p256_thumbprint(x: &[u8], y: &[u8]) -> [u8; 32] {
    let (x, y) = (base64url::encode(x), base64url::encode(y));
    Sha256::digest(format!(
        r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#
    ))
    .into()
}

/// One public key. Its `alg` is the one in the header of its tokens: some libraries refuse a key
/// without it, others one whose `alg` differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Jwk(TokenKey);

impl Jwk {
    /// The JSON object; its members need no escaping.
    #[must_use]
    pub fn to_json(&self) -> String {
        let key = match &self.0 {
            TokenKey::Ed25519(key) => {
                let x = base64url::encode(key.as_bytes());
                format!(r#""kty":"OKP","crv":"Ed25519","x":"{x}""#)
            }
            TokenKey::P256(key) => {
                let (x, y) = key.coordinates();
                let (x, y) = (base64url::encode(x), base64url::encode(y));
                format!(r#""kty":"EC","crv":"P-256","x":"{x}","y":"{y}""#)
            }
        };
        let (id, algorithm) = (self.0.key_id(), self.0.algorithm());
        format!(r#"{{{key},"kid":"{id}","alg":"{algorithm}","use":"sig"}}"#)
    }
}

impl From<TokenKey> for Jwk {
    fn from(key: TokenKey) -> Self {
        Self(key)
    }
}

/// A JWKS, `application/jwk-set+json`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Jwks(Vec<Jwk>);

impl Jwks {
    /// A JWKS with these keys, in the given order.
    pub fn of(keys: impl Iterator<Item = TokenKey>) -> Self {
        Self(keys.map(Jwk).collect())
    }

    /// The JSON object.
    #[must_use]
    pub fn to_json(&self) -> String {
        let keys: Vec<String> = self.0.iter().map(Jwk::to_json).collect();
        format!(r#"{{"keys":[{}]}}"#, keys.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{p256_key::P256PublicKey, public_key::Ed25519PublicKey};

    fn rfc_key() -> TokenKey {
        let x = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        let key = Ed25519PublicKey::parse(&hex::decode(x).unwrap()).unwrap();
        TokenKey::Ed25519(key)
    }

    #[test]
    fn jwk_and_thumbprint_match_rfc_8037_appendix_a() {
        let jwk: serde_json::Value = serde_json::from_str(&Jwk::from(rfc_key()).to_json()).unwrap();
        assert_eq!(
            jwk,
            serde_json::json!({
                "kty": "OKP",
                "crv": "Ed25519",
                "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
                "kid": "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k",
                "alg": "EdDSA",
                "use": "sig",
            })
        );
    }

    /// RFC 7515 appendix A.3 has the key; the thumbprint is by another implementation of RFC 7638.
    #[test]
    fn a_p256_jwk_has_the_expected_coordinates_and_thumbprint() {
        let point = "047fcdce2770f6c45d4183cbee6fdb4b7b580733357be9ef13bacf6e3c7bd15445\
                     c7f144cd1bbd9b7e872cdfedb9eeb9f4b3695d6ea90b24ad8a4623288588e5ad";
        let key = P256PublicKey::parse(&hex::decode(point).unwrap()).unwrap();
        let jwk: serde_json::Value =
            serde_json::from_str(&Jwk::from(TokenKey::P256(key)).to_json()).unwrap();
        assert_eq!(
            jwk,
            serde_json::json!({
                "kty": "EC",
                "crv": "P-256",
                "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
                "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
                "kid": "oKIywvGUpTVTyxMQ3bwIIeQUudfr_CkLMjCE19ECD-U",
                "alg": "ES256",
                "use": "sig",
            })
        );
    }

    #[test]
    fn a_jwks_serializes_with_zero_or_several_keys() {
        assert_eq!(Jwks::default().to_json(), r#"{"keys":[]}"#);
        let one = Jwk::from(rfc_key()).to_json();
        let two = Jwks::of([rfc_key(), rfc_key()].into_iter());
        assert_eq!(two.to_json(), format!(r#"{{"keys":[{one},{one}]}}"#));
    }
}
