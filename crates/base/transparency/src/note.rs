//! Signed notes: <https://c2sp.org/signed-note>.

use std::fmt;
use std::str::FromStr;

use chancery_credential::{Ed25519PublicKey, SigningKey};
use sha2::{Digest as _, Sha256};

use crate::Malformed;
use crate::encoded::{bytes_of, encode};

/// The algorithm byte for Ed25519, used in encoded keys and key ids.
const ED25519: u8 = 1;
/// Maximum size of a note. A checkpoint signed by a hundred nodes takes a third of it.
const MAX_BYTES: usize = 64 << 10;
const SIGNATURE: &str = "— ";

/// A text and its signatures, none of which is verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// What is signed. It ends with a newline.
    pub text: String,
    /// The signatures, each with the name and the id of its key.
    pub(crate) signatures: Vec<Signature>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Signature {
    name: String,
    /// The id of the key, and the signature itself.
    bytes: Vec<u8>,
}

impl Note {
    /// Whether the note's signature by `key` is valid; `None` if it has no signature with that
    /// key's id.
    #[must_use]
    pub fn is_signed_by(&self, key: &VerifierKey) -> Option<bool> {
        let mut own = self.signatures.iter().filter_map(|signature| {
            let (id, bytes) = signature.bytes.split_first_chunk::<4>()?;
            (signature.name == key.name && *id == key.id).then_some(bytes)
        });
        let bytes = own.next()?;
        let is_valid = |bytes: &[u8; 64]| key.key.verify_note(&self.text, bytes);
        Some(bytes.try_into().is_ok_and(is_valid))
    }

    /// Adds the signatures that another copy of the same note has.
    pub fn add_signatures_of(&mut self, other: &Self) {
        if other.text != self.text {
            return;
        }
        for signature in &other.signatures {
            if !self.signatures.contains(signature) {
                self.signatures.push(signature.clone());
            }
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.text)?;
        for signature in &self.signatures {
            let bytes = encode(&signature.bytes);
            writeln!(f, "{SIGNATURE}{} {bytes}", signature.name)?;
        }
        Ok(())
    }
}

impl FromStr for Note {
    type Err = Malformed;

    fn from_str(note: &str) -> Result<Self, Malformed> {
        let malformed = |why: &str| Malformed::new("invalid signed note", why);
        if note.len() > MAX_BYTES {
            return Err(malformed("the note is longer than 64 KiB"));
        }
        if note.bytes().any(|byte| byte < 0x20 && byte != b'\n') {
            return Err(malformed("the note has control characters"));
        }
        let (text, lines) = note
            .rsplit_once("\n\n")
            .ok_or_else(|| malformed("the note has no empty line before its signatures"))?;
        let lines = lines
            .strip_suffix('\n')
            .ok_or_else(|| malformed("the note does not end with a signature and a newline"))?;
        let signatures: Option<_> = lines.split('\n').map(signature_of).collect();
        Ok(Self {
            text: format!("{text}\n"),
            signatures: signatures.ok_or_else(|| malformed("a signature line is malformed"))?,
        })
    }
}

fn signature_of(line: &str) -> Option<Signature> {
    let (name, bytes) = line.strip_prefix(SIGNATURE)?.split_once(' ')?;
    let bytes = bytes_of(bytes)?;
    (is_name(name) && bytes.len() > 4).then(|| Signature {
        name: name.to_owned(),
        bytes,
    })
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(|letter: char| letter.is_whitespace() || letter == '+')
}

/// Signs `text` under the key name `name`. Returns `None` if either is not allowed in a note.
#[must_use]
pub fn sign(text: &str, name: &str, key: &SigningKey) -> Option<Note> {
    let signer = VerifierKey::new(name, key.public())?;
    let signature = key.sign_note(text)?;
    Some(Note {
        text: text.to_owned(),
        signatures: vec![Signature {
            name: signer.name,
            bytes: [&signer.id[..], &signature].concat(),
        }],
    })
}

/// The public half of a key that signs notes, with its name: `<name>+<id>+<key>`.
#[derive(Clone)]
pub struct VerifierKey {
    name: String,
    id: [u8; 4],
    key: Ed25519PublicKey,
}

impl VerifierKey {
    /// Names a public key. Returns `None` if the name is not allowed in a note.
    #[must_use]
    pub fn new(name: &str, key: Ed25519PublicKey) -> Option<Self> {
        let hash = Sha256::new()
            .chain_update(name)
            .chain_update([b'\n', ED25519])
            .chain_update(key.as_bytes());
        let [a, b, c, d, ..] = <[u8; 32]>::from(hash.finalize());
        is_name(name).then(|| Self {
            name: name.to_owned(),
            id: [a, b, c, d],
            key,
        })
    }

    /// The name: for the key of a log, the log's origin.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn is_same_key(&self, other: &Self) -> bool {
        self.key.as_bytes() == other.key.as_bytes()
    }
}

impl PartialEq for VerifierKey {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.is_same_key(other)
    }
}

impl Eq for VerifierKey {}

impl fmt::Display for VerifierKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = [&[ED25519], &self.key.as_bytes()[..]].concat();
        write!(f, "{}+{}+{}", self.name, hex::encode(self.id), encode(&key))
    }
}

impl fmt::Debug for VerifierKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VerifierKey({self})")
    }
}

impl FromStr for VerifierKey {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let malformed = |why: &str| Malformed::new("invalid verifier key", why);
        let mut parts = text.splitn(3, '+');
        let (Some(name), Some(id), Some(key)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(malformed("the key is not of the form NAME+ID+KEY"));
        };
        let key = bytes_of(key)
            .ok_or_else(|| malformed("the KEY part of NAME+ID+KEY is not valid base64"))?;
        let Some((&ED25519, key)) = key.split_first() else {
            return Err(malformed("the key is not an Ed25519 key"));
        };
        let key = Ed25519PublicKey::parse(key).map_err(|error| malformed(&error.to_string()))?;
        let read = Self::new(name, key).ok_or_else(|| malformed("the key's name is not valid"))?;
        match hex::encode(read.id) == id {
            true => Ok(read),
            false => Err(malformed(
                "the key's id does not match its name and public key",
            )),
        }
    }
}
