//! The shared keys in this process's memory, and their copies on disk, which are encrypted with
//! `sealing_key`.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use chancery_authority::IssuerRecord;
use chancery_credential::{IssuerNumber, KeyId, P256SigningKey};
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::signing_keys::{
    PersistentIssuer, Sealing, draw_p256,
    sealed::{KeyBinding, Sealed, random},
};

/// The shared keys that this process holds, and supplies to its peers.
#[derive(Debug, Default)]
pub struct Keyring {
    keys: Mutex<BTreeMap<IssuerNumber, Arc<PersistentIssuer>>>,
    /// The active keys that this process has looked for, and found neither in memory nor on disk.
    missing: Mutex<Vec<IssuerNumber>>,
}

impl Keyring {
    pub(super) fn get(&self, number: IssuerNumber) -> Option<Arc<PersistentIssuer>> {
        self.keys.lock().get(&number).cloned()
    }

    pub(super) fn has(&self, number: IssuerNumber) -> bool {
        self.keys.lock().contains_key(&number)
    }

    /// The keys, oldest first.
    pub fn all(&self) -> Vec<Arc<PersistentIssuer>> {
        self.keys.lock().values().cloned().collect()
    }

    pub(super) fn insert(&self, key: PersistentIssuer) {
        info!(issuer = %key.number, "loaded a shared signing key");
        self.keys.lock().insert(key.number, Arc::new(key));
    }

    /// Drops every key that is not in `allowed`. A dropped key's memory is wiped when the last mint
    /// that uses it has finished.
    pub(super) fn retain(&self, allowed: &[Arc<IssuerRecord>]) {
        let mut keys = self.keys.lock();
        keys.retain(|number, _| allowed.iter().any(|key| key.number == *number));
    }

    pub(super) fn set_missing(&self, missing: Vec<IssuerNumber>) {
        *self.missing.lock() = missing;
    }

    pub(super) fn is_missing(&self, number: IssuerNumber) -> bool {
        self.missing.lock().contains(&number)
    }
}

/// Encrypts a private key with `secret`. Decrypting it requires the same `binding` (cluster ID and
/// node number).
pub(super) fn seal(key: &P256SigningKey, secret: &[u8], binding: KeyBinding) -> io::Result<Sealed> {
    let salt = random()?;
    let sealed = key.export(|scalar| Sealed::seal(secret, salt, scalar, binding, Duration::ZERO));
    sealed.map_err(|_| io::Error::other("could not encrypt the signing key"))
}

/// Decrypts a private key into locked memory. `None` unless it is the key of `record`.
pub(super) fn unseal(
    sealed: &Sealed,
    secret: &[u8],
    binding: KeyBinding,
    record: &IssuerRecord,
) -> Option<P256SigningKey> {
    let decrypt =
        |scalar: &mut [u8; 32]| (sealed.open(secret, binding, scalar)).map_err(io::Error::other);
    let key = draw_p256(decrypt).ok()?;
    (record.keys.p256 == Some(*key.public())).then_some(key)
}

/// The directory of keys that are encrypted under `sealing_key`.
pub(super) struct SealedCopies {
    sealing: Sealing,
    /// The keys that this process has written. `None` before its first attempt.
    written: Option<Vec<KeyId>>,
    /// Whether the last attempt to write failed, so that a lasting failure is logged once.
    has_failed: bool,
}

impl SealedCopies {
    pub(super) const fn new(sealing: Sealing) -> Self {
        Self {
            sealing,
            written: None,
            has_failed: false,
        }
    }

    /// Decrypts the key of `record`. `None` if it had no file, or the sealing key has changed.
    pub(super) fn load(
        &self,
        record: &IssuerRecord,
        binding: KeyBinding,
    ) -> Option<P256SigningKey> {
        let Sealing { found, secret, .. } = &self.sealing;
        (found.iter()).find_map(|sealed| unseal(sealed, secret, binding, record))
    }

    /// Writes the `held` keys, and deletes the files of keys that are not `active`. Returns whether
    /// every held key is on disk.
    pub(super) async fn store(
        &mut self,
        held: &[Arc<PersistentIssuer>],
        active: &[Arc<IssuerRecord>],
        binding: KeyBinding,
        is_voter: bool,
    ) -> bool {
        let stores = is_voter || !self.sealing.only_while_voting;
        let (held, active) = if stores {
            (held, active)
        } else {
            Default::default()
        };
        let id_of = |held: &Arc<PersistentIssuer>| held.key.public().key_id();
        let ids = Vec::from_iter(held.iter().map(id_of));
        if self.written.as_ref() == Some(&ids) {
            return stores;
        }
        let copies =
            (held.iter()).map(|it| Ok((id_of(it), seal(&it.key, &self.sealing.secret, binding)?)));
        let copies: io::Result<Vec<_>> = copies.collect();
        let active = Vec::from_iter(active.iter().filter_map(|it| Some(it.keys.p256?.key_id())));
        let files = self.sealing.files.clone();
        let write = move || {
            files.keep_only(&active);
            (copies?.into_iter()).try_for_each(|(id, sealed)| files.write(id, &[sealed]))
        };
        let result = tokio::task::spawn_blocking(write).await;
        let result = result.unwrap_or_else(|error| Err(io::Error::other(error)));
        if let (Err(error), false) = (&result, self.has_failed) {
            warn!(%error, "could not save the shared signing keys: until they are saved, this \
                node's copies will not survive a restart");
        }
        self.has_failed = result.is_err();
        self.written = result.is_ok().then_some(ids);
        stores && !self.has_failed
    }
}
