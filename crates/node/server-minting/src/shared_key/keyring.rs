//! The shared keys in this process's memory, and their copies on disk, which are encrypted with
//! `sealing_key`.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use chancery_authority::SigningKeyRecord;
use chancery_credential::{KeyId, P256SigningKey, SigningKeyNumber};
use chancery_machine::SystemClock;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::signing_keys::{
    PersistentSigningKey, Sealing, draw_p256,
    sealed::{KeyBinding, KeyFile, Sealed, WrongKey, random},
};

/// The shared keys that this process holds, and supplies to its peers.
#[derive(Debug, Default)]
pub struct Keyring {
    keys: Mutex<BTreeMap<SigningKeyNumber, Arc<PersistentSigningKey>>>,
    /// The active keys that this process has looked for, and found neither in memory nor on disk.
    missing: Mutex<Vec<SigningKeyNumber>>,
}

impl Keyring {
    pub(super) fn get(&self, number: SigningKeyNumber) -> Option<Arc<PersistentSigningKey>> {
        self.keys.lock().get(&number).cloned()
    }

    pub(super) fn has(&self, number: SigningKeyNumber) -> bool {
        self.keys.lock().contains_key(&number)
    }

    /// The keys, oldest first.
    pub fn all(&self) -> Vec<Arc<PersistentSigningKey>> {
        self.keys.lock().values().cloned().collect()
    }

    pub(super) fn insert(&self, key: PersistentSigningKey) {
        info!(issuer = %key.number, "loaded a shared signing key");
        self.keys.lock().insert(key.number, Arc::new(key));
    }

    /// Drops every key that is not in `allowed`. A dropped key's memory is wiped when the last mint
    /// that uses it has finished.
    pub(super) fn retain(&self, allowed: &[Arc<SigningKeyRecord>]) {
        let mut keys = self.keys.lock();
        keys.retain(|number, _| allowed.iter().any(|key| key.number == *number));
    }

    pub(super) fn set_missing(&self, missing: Vec<SigningKeyNumber>) {
        *self.missing.lock() = missing;
    }

    pub(super) fn is_missing(&self, number: SigningKeyNumber) -> bool {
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

/// Decrypts a private key into locked memory. `None` if it was encrypted with another secret or
/// binding.
pub(super) fn unseal(
    sealed: &Sealed,
    secret: &[u8],
    binding: KeyBinding,
) -> io::Result<Option<P256SigningKey>> {
    let decrypt =
        |scalar: &mut [u8; 32]| (sealed.open(secret, binding, scalar)).map_err(io::Error::other);
    match draw_p256(decrypt) {
        Err(error)
            if error
                .get_ref()
                .is_some_and(|source| source.is::<WrongKey>()) =>
        {
            Ok(None)
        }
        key => key.map(Some),
    }
}

/// The directory of keys that are encrypted under `sealing_key`.
pub(super) struct SealedCopies {
    sealing: Sealing,
    /// The keys that this process has written. `None` before its first attempt.
    written: Option<Vec<KeyId>>,
    /// Whether the last attempt to write failed, so that a persistent failure is logged once.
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

    /// Decrypts the key of `record`. `None` if no file that this node can decrypt holds it. Only
    /// that answer, and never an error, may lead to a new key.
    pub(super) fn load(
        &self,
        record: &SigningKeyRecord,
        binding: KeyBinding,
    ) -> io::Result<Option<P256SigningKey>> {
        for file in &self.sealing.found {
            if let Some(key) = self.decrypt(file, binding)?
                && record.keys.p256 == Some(*key.public())
            {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    fn decrypt(&self, file: &KeyFile, binding: KeyBinding) -> io::Result<Option<P256SigningKey>> {
        for sealed in &file.copies {
            if let Some(key) = unseal(sealed, &self.sealing.secret, binding)? {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Moves away the files that this node cannot decrypt, so that none is replaced or deleted.
    /// They are no error: an operator may change `sealing_key`, and a restore changes the binding.
    async fn set_aside_undecryptable(&mut self, binding: KeyBinding) -> io::Result<()> {
        let mut index = 0;
        while let Some(file) = self.sealing.found.get(index) {
            if self.decrypt(file, binding)?.is_some() {
                index += 1;
                continue;
            }
            let files = self.sealing.files.clone();
            let path = file.path.clone();
            let kept =
                spawn_blocking(move || files.set_aside(&path, SystemClock::wall_ms())).await??;
            warn!(path = %kept.display(), "a stored signing key was encrypted with another \
                `sealing_key`, or before a restore, and was moved to this path; the node fetches \
                the key from a peer, and the cluster replaces the key if no node has it");
            self.sealing.found.remove(index);
        }
        Ok(())
    }

    /// Writes the `held` keys, and deletes the files of keys that are not `active`. Returns whether
    /// every held key is on disk.
    pub(super) async fn store(
        &mut self,
        held: &[Arc<PersistentSigningKey>],
        active: &[Arc<SigningKeyRecord>],
        binding: KeyBinding,
        is_voter: bool,
    ) -> bool {
        let stores = is_voter || !self.sealing.only_while_voting;
        let held = if stores { held } else { &[] };
        let active = if stores { active } else { &[] };
        let ids = Vec::from_iter(held.iter().map(|held| held.key.public().key_id()));
        if self.written.as_ref() == Some(&ids) {
            return stores;
        }
        let result = self.write(held, active, binding).await;
        if let Err(error) = &result
            && !self.has_failed
        {
            warn!(%error, "could not save the shared signing keys: until they are saved, this \
                node's copies will not survive a restart");
        }
        self.has_failed = result.is_err();
        self.written = result.is_ok().then_some(ids);
        stores && !self.has_failed
    }

    async fn write(
        &mut self,
        held: &[Arc<PersistentSigningKey>],
        active: &[Arc<SigningKeyRecord>],
        binding: KeyBinding,
    ) -> io::Result<()> {
        self.set_aside_undecryptable(binding).await?;
        let mut copies = Vec::new();
        for held in held {
            let sealed = seal(&held.key, &self.sealing.secret, binding)?;
            copies.push((held.key.public().key_id(), sealed));
        }
        let active = Vec::from_iter(
            active
                .iter()
                .filter_map(|record| Some(record.keys.p256?.key_id())),
        );
        let files = self.sealing.files.clone();
        let write = move || {
            // A file that cannot be deleted must not keep the new keys off the disk.
            let removed = files.keep_only(&active);
            for (id, sealed) in copies {
                files.write(id, &[sealed])?;
            }
            removed
        };
        spawn_blocking(write).await?
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use chancery_credential::{ClusterId, NodeNumber};

    use super::*;

    #[tokio::test]
    async fn a_file_of_another_sealing_key_is_moved_aside_instead_of_deleted() {
        let home = tempfile::tempdir().unwrap();
        let open = |secret| Sealing::open(home.path(), vec![secret; 32].into(), false).unwrap();
        let binding = KeyBinding {
            cluster_id: ClusterId {
                generation: 1,
                random: 2,
            },
            node: NodeNumber(3),
        };
        let files = open(1).files;
        for secret in [1, 2] {
            let key = P256SigningKey::from_seed(&[secret; 32]).unwrap();
            let sealed = seal(&key, &[secret; 32], binding).unwrap();
            files.write(key.public().key_id(), &[sealed]).unwrap();
        }

        // Neither key is active, so the one that decrypts is deleted.
        assert!(
            SealedCopies::new(open(2))
                .store(&[], &[], binding, true)
                .await
        );
        assert_eq!(open(2).found, []);
        fs::rename(
            home.path().join("shared-keys.undecryptable"),
            home.path().join("shared-keys"),
        )
        .unwrap();
        let copies = SealedCopies::new(open(1));
        let [file] = &copies.sealing.found[..] else {
            panic!("one file is kept")
        };
        assert!(copies.decrypt(file, binding).unwrap().is_some());
    }
}
