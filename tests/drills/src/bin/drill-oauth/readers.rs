//! JWKS readers: simulated verifiers that fetch the JWKS every two hours, and do not refetch it
//! when they see an unknown key.

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, RwLock},
};

use chancery_tests::{agent::AUDIENCE, cluster::ISSUER};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};

pub const READERS: usize = 2_000;

/// The JWKS that each simulated verifier (reader) has cached. Readers with the same JWKS accept the
/// same tokens, so each distinct JWKS is stored only once.
#[derive(Default)]
pub struct Readers(RwLock<Caches>);

#[derive(Default)]
struct Caches {
    of_reader: HashMap<usize, Arc<JwkSet>>,
    by_text: HashMap<String, Arc<JwkSet>>,
}

impl Readers {
    /// Splits the readers into `groups` equal groups that take turns. Returns the indexes of the
    /// group for `turn`.
    pub const fn group(turn: usize, groups: usize) -> Range<usize> {
        let size = READERS / groups;
        turn % groups * size..(turn % groups + 1) * size
    }

    pub fn store(&self, reader: usize, text: String) {
        let Caches { of_reader, by_text } = &mut *self.0.write().unwrap();
        let keys = by_text
            .entry(text)
            .or_insert_with_key(|text| Arc::new(serde_json::from_str(text).unwrap()));
        of_reader.insert(reader, keys.clone());
        by_text.retain(|_, keys| Arc::strong_count(keys) > 1);
    }

    /// Verifies a token as every reader would. Returns its `jti` (empty if no reader accepts it),
    /// and the reason if any reader refuses it.
    pub fn verify(&self, token: &str) -> (String, Option<String>) {
        let kid = key_id(token);
        let caches = self.0.read().unwrap();
        let lacking = caches
            .by_text
            .values()
            .filter(|keys| keys.find(&kid).is_none());
        let lacking: usize = lacking.map(|keys| Arc::strong_count(keys) - 1).sum();
        let unknown = (lacking > 0).then(|| format!("{lacking} readers lack the key {kid}"));
        // Check the signature only once. A `kid` is the key's thumbprint, so every reader that
        // knows this `kid` has the same key.
        let Some(key) = caches.by_text.values().find_map(|keys| keys.find(&kid)) else {
            return (String::new(), unknown);
        };
        let mut rules = Validation::new(Algorithm::ES256);
        rules.set_audience(&[AUDIENCE]);
        rules.set_issuer(&[ISSUER]);
        rules.leeway = 2;
        match jsonwebtoken::decode::<serde_json::Value>(
            token,
            &DecodingKey::from_jwk(key).unwrap(),
            &rules,
        ) {
            Ok(token) => (token.claims["jti"].as_str().unwrap().to_owned(), unknown),
            Err(error) => (String::new(), Some(error.to_string())),
        }
    }
}

pub fn key_id(token: &str) -> String {
    jsonwebtoken::decode_header(token).unwrap().kid.unwrap()
}
