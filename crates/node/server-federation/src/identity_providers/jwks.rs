//! Parses an identity provider's JWKS (RFC 7517).

use jsonwebtoken::{
    Algorithm, DecodingKey,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse},
};
use serde::Deserialize;
use serde_json::Value;

/// The maximum number of keys read from a JWKS. Further keys are ignored.
const MAX_JWKS_KEYS: usize = 100;

/// A key that can verify tokens.
pub struct Key {
    id: Option<String>,
    pub key: DecodingKey,
    /// The algorithms accepted with this key: its `alg` if it has one, else all for its key type.
    pub algorithms: Vec<Algorithm>,
}

/// The keys of an identity provider that can verify tokens. Others in its set are passed over.
pub struct ProviderJwks(Vec<Key>);

impl ProviderJwks {
    /// Reads a JWKS.
    pub fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Jwks {
            keys: Vec<Value>,
        }
        let set: Jwks = serde_json::from_str(text)
            .map_err(|error| format!("the document is not a JWKS: {error}"))?;
        let keys = set.keys.iter().take(MAX_JWKS_KEYS).filter_map(key);
        let keys: Vec<_> = keys.collect();
        // Reject private keys, so that whoever included them by mistake knows to rotate them.
        let is_private = |key: &Value| key.get("d").is_some();
        if set.keys.iter().any(is_private) {
            return Err(
                "the JWKS contains private keys: generate new keys, and provide only the public \
                 keys"
                    .to_owned(),
            );
        }
        if keys.is_empty() {
            return Err(
                "the JWKS has no RSA, P-256, P-384 or Ed25519 key for signatures".to_owned(),
            );
        }
        Ok(Self(keys))
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    /// The key with this ID. Without an ID, returns the only key if the JWKS has exactly one.
    pub fn find(&self, id: Option<&str>) -> Option<&Key> {
        match (id, &*self.0) {
            (None, [only]) => Some(only),
            (None, _) => None,
            (Some(id), keys) => keys.iter().find(|key| key.id.as_deref() == Some(id)),
        }
    }
}

fn key(jwk: &Value) -> Option<Key> {
    let jwk = Jwk::deserialize(jwk).ok()?;
    if !matches!(
        jwk.common.public_key_use,
        None | Some(PublicKeyUse::Signature)
    ) {
        return None;
    }
    let mut algorithms = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => vec![
            Algorithm::RS256,
            Algorithm::RS384,
            Algorithm::RS512,
            Algorithm::PS256,
            Algorithm::PS384,
            Algorithm::PS512,
        ],
        AlgorithmParameters::EllipticCurve(key) => match key.curve {
            EllipticCurve::P256 => vec![Algorithm::ES256],
            EllipticCurve::P384 => vec![Algorithm::ES384],
            _ => return None,
        },
        AlgorithmParameters::OctetKeyPair(_) => vec![Algorithm::EdDSA],
        // A shared secret in a public set protects nothing.
        _ => return None,
    };
    if let Some(named) = jwk.common.key_algorithm {
        let named = Algorithm::try_from(named).ok()?;
        algorithms.retain(|algorithm| *algorithm == named);
    }
    let key = DecodingKey::from_jwk(&jwk).ok()?;
    (!algorithms.is_empty()).then_some(Key {
        id: jwk.common.key_id,
        key,
        algorithms,
    })
}
