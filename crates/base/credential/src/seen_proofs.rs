//! The replay cache of recently accepted DPoP proofs (RFC 9449 §11.1).

use std::collections::HashSet;

use sha2::{Digest as _, Sha256};

use crate::dpop::{DpopError, DpopProof};

/// Maximum number of proofs in each of the cache's two time windows, about 40 MB.
const MAX_PROOFS_PER_WINDOW: usize = 1 << 20;

/// A replay cache that remembers each proof for at least as long as it could be accepted again.
#[derive(Debug, Default)]
pub struct SeenProofs {
    /// When the current time window began, in seconds.
    began_s: u64,
    present: HashSet<[u8; 16]>,
    previous: HashSet<[u8; 16]>,
}

impl SeenProofs {
    /// Records a proof as used. `now_s` is in seconds on a monotonic clock.
    ///
    /// # Errors
    /// [`DpopError::Replayed`] if the proof was already used, and [`DpopError::TooMany`].
    pub fn take(&mut self, proof: &DpopProof, now_s: u64) -> Result<(), DpopError> {
        self.take_signed(proof.key.as_bytes(), proof.id.as_bytes(), now_s)
    }

    /// Like [`take`](Self::take), for any other signed message with an id and the same lifetime as
    /// a proof.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub fn take_signed(&mut self, key: &[u8], id: &[u8], now_s: u64) -> Result<(), DpopError> {
        let passed = now_s.saturating_sub(self.began_s);
        if passed >= DpopProof::longest_life() {
            self.previous = std::mem::take(&mut self.present);
            if passed >= 2 * DpopProof::longest_life() {
                self.previous.clear();
            }
            self.began_s = now_s;
        }
        let mut hash = Sha256::new();
        hash.update(key);
        hash.update(id);
        let hash: [u8; 32] = hash.finalize().into();
        let mut id = [0; 16];
        for (to, from) in id.iter_mut().zip(hash) {
            *to = from;
        }
        if self.previous.contains(&id) || self.present.contains(&id) {
            return Err(DpopError::Replayed);
        }
        if self.present.len() >= MAX_PROOFS_PER_WINDOW {
            return Err(DpopError::TooMany);
        }
        self.present.insert(id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::p256_signing_key::P256SigningKey;

    fn proof(random: u8) -> DpopProof {
        let key = P256SigningKey::from_seed(&[7; 32]).unwrap();
        let request = ("GET", "https://ledger.example/");
        let text = key.prove_possession(request, None, None, (1_000, [random; 16]));
        DpopProof::verify(&text).unwrap()
    }

    #[test]
    fn a_replayed_proof_is_rejected_throughout_its_lifetime() {
        let mut seen = SeenProofs::default();
        let began = 5_000;
        assert_eq!(seen.take(&proof(1), began), Ok(()));
        for later in [0, 1, 119, 120, 239] {
            let again = seen.take(&proof(1), began + later);
            assert_eq!(again, Err(DpopError::Replayed), "after {later} s");
        }
        assert_eq!(seen.take(&proof(2), began + 240), Ok(()));
        assert_eq!(seen.take(&proof(1), began + 600), Ok(()));
        assert_eq!(seen.present.len() + seen.previous.len(), 1);
    }
}
