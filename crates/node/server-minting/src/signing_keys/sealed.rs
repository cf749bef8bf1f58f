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
use chancery_credential::{ClusterId, KeyId, NodeNumber};
use chancery_files::{FileError, durable};
use thiserror::Error;
use zeroize::Zeroizing;

const LABEL: &str = "CHANCERY SEALED KEY";
const LEAD: usize = 8;
const SALT: usize = 32;
const KEY: usize = 32;
const TAG: usize = 16;

/// Why a node's stored signing keys cannot be loaded.
#[derive(Debug, Error)]
pub enum KeyFileError {
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// A file holds no encrypted key.
    #[error(
        "`{}` is damaged: restore the file, or move it out of its directory; the node then fetches \
         the key from a peer, and the cluster replaces the key if no node has it",
        .0.display()
    )]
    Malformed(PathBuf),
}

/// A key file, as it was when the node started.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyFile {
    pub path: PathBuf,
    pub copies: Vec<Sealed>,
}

/// A node's stored signing keys, and the secret that opens them.
pub struct Sealing {
    pub(crate) files: Files,
    pub(crate) secret: Zeroizing<Vec<u8>>,
    pub(crate) found: Vec<KeyFile>,
    /// Whether the keys are stored only while the node is a voter.
    pub(crate) only_while_voting: bool,
}

impl Sealing {
    const DIRECTORY: &str = "shared-keys";

    /// Whether the node's directory has any stored key.
    ///
    /// # Errors
    /// A file cannot be read, or is malformed.
    pub fn has_keys(data_dir: &Path) -> Result<bool, KeyFileError> {
        let found = Files(data_dir.join(Self::DIRECTORY)).read()?;
        Ok(!found.is_empty())
    }

    /// Reads the key files in the node's directory.
    ///
    /// # Errors
    /// A file cannot be read, or is malformed.
    pub fn open(
        data_dir: &Path,
        secret: Zeroizing<Vec<u8>>,
        only_while_voting: bool,
    ) -> Result<Self, KeyFileError> {
        let files = Files(data_dir.join(Self::DIRECTORY));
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
    pub cluster_id: ClusterId,
    pub node: NodeNumber,
}

impl KeyBinding {
    /// Returns this node's cluster ID and node number, to which its encrypted keys are bound.
    pub(crate) fn of(consensus: &Consensus) -> Self {
        Self {
            cluster_id: consensus.view().cluster_id(),
            node: consensus.node(),
        }
    }

    fn bytes(self, lead: Duration) -> Vec<u8> {
        let ClusterId { generation, random } = self.cluster_id;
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
    /// The file that is written and then renamed. A crash can leave it incomplete.
    const STAGED: &str = "next.pem";

    fn path(&self, key: KeyId) -> PathBuf {
        self.0.join(format!("{key}.pem"))
    }

    fn list(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in durable::if_present(fs::read_dir(&self.0))?
            .into_iter()
            .flatten()
        {
            paths.push(entry?.path());
        }
        paths.retain(|path| path.extension() == Some("pem".as_ref()));
        Ok(paths)
    }

    /// Reads all encrypted keys.
    fn read(&self) -> Result<Vec<KeyFile>, KeyFileError> {
        let paths = self.list().map_err(|source| FileError::Read {
            path: self.0.clone(),
            source,
        })?;
        let mut found = Vec::new();
        for path in paths {
            let copies = match chancery_files::read_secret(&path) {
                Ok(text) => parse(&text),
                Err(FileError::NotText { .. }) => Vec::new(),
                Err(error) => return Err(error.into()),
            };
            if !copies.is_empty() {
                found.push(KeyFile { path, copies });
            } else if !path.ends_with(Self::STAGED) {
                return Err(KeyFileError::Malformed(path));
            }
        }
        Ok(found)
    }

    /// Replaces the file of a key.
    pub(crate) fn write(&self, key: KeyId, sealed: &[Sealed]) -> io::Result<()> {
        durable::create_private_directory(&self.0)?;
        let staged = self.0.join(Self::STAGED);
        durable::replace(&self.path(key), &staged, durable::PRIVATE, |file| {
            file.write_all(to_pem(sealed).as_bytes())
        })?;
        // The directory itself may be new.
        durable::sync_parent(&self.0)
    }

    /// Removes the files of other keys than these.
    pub(crate) fn keep_only(&self, keys: &[KeyId]) -> io::Result<()> {
        for path in self.list()? {
            if !keys.iter().any(|key| self.path(*key) == path) {
                durable::remove_if_present(&path)?;
            }
        }
        Ok(())
    }

    /// Moves a key file to a directory in which the node never replaces or deletes a file. Returns
    /// its new path.
    pub(crate) fn set_aside(&self, path: &Path, now_ms: u64) -> io::Result<PathBuf> {
        let directory = self.0.with_extension("undecryptable");
        durable::create_private_directory(&directory)?;
        durable::sync_parent(&directory)?;
        let kept = directory.join(path.file_name().unwrap_or_default());
        let kept = kept.with_extension(format!("{now_ms}.pem"));
        // The file is gone if an earlier attempt failed only at the sync.
        durable::if_present(durable::rename(path, &kept))?;
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BINDING: KeyBinding = KeyBinding {
        cluster_id: ClusterId {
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
        let files = Files(home.path().join("keys"));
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
        let found = files.read().unwrap();
        assert_eq!(found.iter().flat_map(|file| &file.copies).count(), 3);
        files.keep_only(&[second]).unwrap();
        let kept = KeyFile {
            path: files.path(second),
            copies: vec![sealed],
        };
        assert_eq!(files.read().unwrap(), [kept]);

        let readable_by_others = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        fs::set_permissions(files.path(second), readable_by_others).unwrap();
        assert!(matches!(
            files.read(),
            Err(KeyFileError::File(FileError::Exposed { .. }))
        ));
    }

    #[test]
    fn a_malformed_key_file_is_an_error_unless_a_crash_left_it_staged() {
        for content in [&b""[..], b"nonsense", b"\xff\x00"] {
            let home = tempfile::tempdir().unwrap();
            let files = Files(home.path().to_owned());
            let staged = home.path().join(Files::STAGED);
            chancery_files::managed::write_new_private(&staged, content).unwrap();
            assert_eq!(files.read().unwrap(), []);
            fs::rename(staged, home.path().join("key.pem")).unwrap();
            let error = files.read().unwrap_err().to_string();
            assert!(error.contains("key.pem` is damaged"), "{error}");
        }
    }
}
