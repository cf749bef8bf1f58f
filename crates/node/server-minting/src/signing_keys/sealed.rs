//! An ES256 key that is encrypted under a node's sealing key, and its file.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    error::Unspecified,
    hkdf::{HKDF_SHA256, Salt},
};
use chancery_consensus::Consensus;
use chancery_credential::{KeyId, Lineage, NodeNumber};
use chancery_files::{FileError, durable};
use thiserror::Error;
use zeroize::Zeroizing;

const LABEL: &str = "CHANCERY SEALED KEY";
const LEAD: usize = 8;
const SALT: usize = 32;
const KEY: usize = 32;
const TAG: usize = 16;

/// A node's stored signing keys, and the secret that opens them.
pub struct Sealing {
    pub(crate) files: Files,
    pub(crate) secret: Zeroizing<Vec<u8>>,
    /// The contents of the files when the node started.
    pub(crate) found: Vec<Sealed>,
    /// Whether the keys are stored only while the node is a voter.
    pub(crate) only_while_voting: bool,
}

impl Sealing {
    const DIRECTORY: &str = "shared-keys";

    /// Whether the node's directory has any stored key.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn has_keys(data_dir: &Path) -> Result<bool, FileError> {
        Ok(!Files::new(data_dir.join(Self::DIRECTORY))
            .read()?
            .is_empty())
    }

    /// Reads the key files in the node's directory.
    ///
    /// # Errors
    /// A file cannot be read. One that is malformed is skipped, because nothing can restore it.
    pub fn open(
        data_dir: &Path,
        secret: Zeroizing<Vec<u8>>,
        only_while_voting: bool,
    ) -> Result<Self, FileError> {
        let files = Files::new(data_dir.join(Self::DIRECTORY));
        Ok(Self {
            found: files.read()?,
            files,
            secret,
            only_while_voting,
        })
    }
}

/// Decryption failed: the file was encrypted with a different key, or for another node.
#[derive(Debug, Error)]
#[error("the signing key was encrypted with a different key-encryption key")]
pub(crate) struct WrongKey;

/// A sealed private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sealed {
    /// The delay between registering the key and signing with it.
    pub lead: Duration,
    salt: [u8; SALT],
    /// The ciphertext, followed by the authentication tag.
    encrypted: [u8; KEY + TAG],
}

/// The cluster and node that an encrypted key is bound to. Decryption fails for any other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyBinding {
    pub lineage: Lineage,
    pub node: NodeNumber,
}

impl KeyBinding {
    /// Returns this node's cluster ID and node number, to which its encrypted keys are bound.
    pub(crate) fn of(consensus: &Consensus) -> Self {
        Self {
            lineage: consensus.view().lineage(),
            node: consensus.node(),
        }
    }

    fn bytes(self, lead: Duration) -> Vec<u8> {
        let Lineage { generation, random } = self.lineage;
        let numbers = [generation, random, self.node.0, lead.as_secs()];
        numbers.into_iter().flat_map(u64::to_be_bytes).collect()
    }
}

impl Sealed {
    /// Seals `key`. The salt is random, so each file has an encryption key of its own, and the
    /// nonce can be constant.
    pub(crate) fn seal(
        sealing_key: &[u8],
        salt: [u8; SALT],
        key: &[u8; KEY],
        binding: KeyBinding,
        lead: Duration,
    ) -> Result<Self, Unspecified> {
        let mut encrypted = [0; KEY + TAG];
        let (room, end) = encrypted.split_at_mut(KEY);
        room.copy_from_slice(key);
        let cipher = cipher(sealing_key, &salt)?;
        let about = Aad::from(binding.bytes(lead));
        let tag = cipher.seal_in_place_separate_tag(nonce(), about, room)?;
        end.copy_from_slice(tag.as_ref());
        Ok(Self {
            lead,
            salt,
            encrypted,
        })
    }

    /// Decrypts the private key into `key`.
    pub(crate) fn open(
        &self,
        sealing_key: &[u8],
        binding: KeyBinding,
        key: &mut [u8; KEY],
    ) -> Result<(), WrongKey> {
        let cipher = cipher(sealing_key, &self.salt).map_err(|_| WrongKey)?;
        let about = Aad::from(binding.bytes(self.lead));
        let (encrypted, tag) = self.encrypted.split_at(KEY);
        cipher
            .open_separate_gather(nonce(), about, encrypted, tag, key)
            .map_err(|_| WrongKey)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let lead = self.lead.as_secs().to_be_bytes();
        let parts: [&[u8]; 3] = [&lead, &self.salt, &self.encrypted];
        parts.concat()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (lead, rest) = bytes.split_at_checked(LEAD)?;
        let (salt, encrypted) = rest.split_at_checked(SALT)?;
        Some(Self {
            lead: Duration::from_secs(u64::from_be_bytes(lead.try_into().ok()?)),
            salt: salt.try_into().ok()?,
            encrypted: encrypted.try_into().ok()?,
        })
    }
}

/// Encodes a key file: one private key, encrypted once under each key-encryption key.
pub(crate) fn to_pem(sealed: &[Sealed]) -> String {
    let encode = |sealed: &Sealed| pem::encode(&pem::Pem::new(LABEL, sealed.to_bytes()));
    sealed.iter().map(encode).collect()
}

/// Parses a key file. Returns nothing if it is malformed.
pub(crate) fn parse(text: &str) -> Vec<Sealed> {
    let blocks = pem::parse_many(text).unwrap_or_default();
    let own = blocks.iter().filter(|block| block.tag() == LABEL);
    own.filter_map(|block| Sealed::from_bytes(block.contents()))
        .collect()
}

fn cipher(sealing_key: &[u8], salt: &[u8]) -> Result<LessSafeKey, Unspecified> {
    let derived = Salt::new(HKDF_SHA256, salt).extract(sealing_key);
    let about: [&[u8]; 1] = [b"chancery lasting issuer"];
    let key = UnboundKey::from(derived.expand(&about, &AES_256_GCM)?);
    Ok(LessSafeKey::new(key))
}

/// Random bytes for a salt or a key-encryption key.
pub(crate) fn random() -> io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

/// The files of a node's sealed keys.
#[derive(Clone, Debug)]
pub(crate) struct Files(PathBuf);

impl Files {
    pub(crate) const fn new(directory: PathBuf) -> Self {
        Self(directory)
    }

    fn path(&self, key: KeyId) -> PathBuf {
        self.0.join(format!("{key}.pem"))
    }

    /// Reads all encrypted keys.
    fn read(&self) -> Result<Vec<Sealed>, FileError> {
        let unreadable = |source| FileError::Read {
            path: self.0.clone(),
            source,
        };
        let entries = durable::if_present(fs::read_dir(&self.0)).map_err(unreadable)?;
        let mut sealed = Vec::new();
        for entry in entries.into_iter().flatten() {
            match chancery_files::read_secret(&entry.map_err(unreadable)?.path()) {
                Ok(text) => sealed.extend(parse(&text)),
                Err(FileError::NotText { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(sealed)
    }

    /// Replaces the file of a key.
    pub(crate) fn write(&self, key: KeyId, sealed: &[Sealed]) -> io::Result<()> {
        durable::create_private_directory(&self.0)?;
        let staged = self.0.join("next.pem");
        durable::replace(&self.path(key), &staged, durable::PRIVATE, |file| {
            file.write_all(to_pem(sealed).as_bytes())
        })?;
        // The directory itself may be new.
        durable::sync_parent(&self.0)
    }

    /// Removes the files of other keys than these.
    pub(crate) fn keep_only(&self, keys: &[KeyId]) {
        let kept: Vec<_> = keys.iter().map(|key| self.path(*key)).collect();
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            if !kept.contains(&entry.path()) {
                // Ignore failure: the key signs no more, and the next change tries again.
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BINDING: KeyBinding = KeyBinding {
        lineage: Lineage {
            generation: 1,
            random: 2,
        },
        node: NodeNumber(3),
    };
    const LEAD: Duration = Duration::from_secs(60);

    fn sealed() -> Sealed {
        Sealed::seal(&[1; 32], [2; 32], &[7; 32], BINDING, LEAD).unwrap()
    }

    #[test]
    fn a_sealed_key_decrypts_only_with_its_sealing_key_on_its_node() {
        let (sealed, mut key) = (sealed(), [0; 32]);
        sealed.open(&[1; 32], BINDING, &mut key).unwrap();
        assert_eq!(key, [7; 32]);
        let elsewhere = KeyBinding {
            node: NodeNumber(4),
            ..BINDING
        };
        let sooner = Sealed {
            lead: Duration::ZERO,
            ..sealed.clone()
        };
        assert!(sealed.open(&[3; 32], BINDING, &mut key).is_err());
        assert!(sealed.open(&[1; 32], elsewhere, &mut key).is_err());
        assert!(sooner.open(&[1; 32], BINDING, &mut key).is_err());
    }

    #[test]
    fn the_fuzz_corpus_has_a_valid_and_a_corrupt_key_file() {
        let whole = to_pem(&[sealed(), sealed()]);
        let cut = to_pem(&[sealed()]).replacen('A', "", 4);
        for (name, text) in [("ok-whole", &whole), ("bad-cut", &cut)] {
            chancery_fuzzing::keep("sealed_key", name, text.as_bytes());
        }
    }

    #[test]
    fn the_key_file_round_trips_and_contains_no_plaintext_key() {
        let home = tempfile::tempdir().unwrap();
        let files = Files::new(home.path().join("keys"));
        let [first, second] = [5, 6].map(|seed| {
            let key = chancery_credential::P256SigningKey::from_seed(&[seed; 32]).unwrap();
            key.public().key_id()
        });
        assert_eq!(files.read().unwrap(), []);
        let sealed = sealed();
        assert!(!sealed.encrypted.windows(4).any(|bytes| bytes == [7; 4]));
        files.write(first, std::slice::from_ref(&sealed)).unwrap();
        files
            .write(first, &[sealed.clone(), sealed.clone()])
            .unwrap();
        files.write(second, std::slice::from_ref(&sealed)).unwrap();
        assert_eq!(files.read().unwrap().len(), 3);
        files.keep_only(&[second]);
        assert_eq!(files.read().unwrap(), [sealed]);

        fs::write(files.path(second), "nonsense").unwrap();
        assert_eq!(files.read().unwrap(), []);
        let readable_by_others = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        fs::set_permissions(files.path(second), readable_by_others).unwrap();
        assert!(matches!(files.read(), Err(FileError::Exposed { .. })));
    }
}
