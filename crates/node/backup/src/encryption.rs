//! Encryption in the format of age (<https://age-encryption.org>), so that `age` and `rage` can
//! also decrypt a backup.

use std::{
    io::{BufRead, Write},
    path::Path,
};

use age::{
    DecryptError, Decryptor, Encryptor, IdentityFile, pq,
    secrecy::ExposeSecret,
    stream::{StreamReader, StreamWriter},
    x25519,
};
use zeroize::Zeroizing;

use crate::error::BackupError;

/// The prefix by which an age-encrypted file is recognized.
const MAGIC: &[u8] = b"age-encryption.org/";

/// A new key for backups.
pub struct KeyPair {
    /// The private key, in the form of an identity file.
    pub identity: Zeroizing<String>,
    /// The public key.
    pub recipient: String,
}

impl KeyPair {
    /// Generates a post-quantum key pair.
    #[must_use]
    pub fn generate() -> Self {
        let identity = pq::Identity::generate();
        let recipient = identity.to_public().to_string();
        let secret = identity.to_string();
        Self {
            identity: Zeroizing::new(format!(
                "# public key: {recipient}\n{}\n",
                secret.expose_secret()
            )),
            recipient,
        }
    }
}

/// The public keys that a backup is encrypted for.
pub struct Recipients(Vec<Box<dyn age::Recipient + Send>>);

impl Recipients {
    /// Reads a file with one public key a line. Lines that begin with `#` are comments.
    ///
    /// # Errors
    /// The file cannot be read, has a line that is no public key, or has none.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let text = chancery_files::read(path, chancery_files::MAX_KEY_FILE)
            .map_err(|error| BackupError::Keys(error.to_string()))?;
        Self::parse(&text).map_err(|why| BackupError::Keys(format!("`{}`: {why}", path.display())))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let lines = (text.lines().map(str::trim).enumerate())
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let keys: Vec<_> = lines
            .map(|(at, line)| recipient(line).map_err(|why| format!("line {}: {why}", at + 1)))
            .collect::<Result<_, _>>()?;
        if keys.is_empty() {
            return Err("the file contains no public key".to_owned());
        }
        let recipients = keys.iter().map(|key| &**key as &dyn age::Recipient);
        if Encryptor::with_recipients(recipients).is_err() {
            return Err(
                "a backup cannot be encrypted to both post-quantum age keys (`age1pq1…`) and \
                 older age keys: list keys of one kind only"
                    .to_owned(),
            );
        }
        Ok(Self(keys))
    }

    /// Wraps `output` in a writer that encrypts to all recipients.
    ///
    /// # Errors
    /// The recipients' key types cannot be combined, or writing fails.
    pub fn encrypt<W: Write>(&self, output: W) -> Result<StreamWriter<W>, BackupError> {
        let recipients = self.0.iter().map(|key| &**key as &dyn age::Recipient);
        let encryptor = Encryptor::with_recipients(recipients)
            .map_err(|error| BackupError::Keys(error.to_string()))?;
        Ok(encryptor.wrap_output(output)?)
    }
}

#[expect(deprecated, reason = "people have keys of the older kind")]
fn recipient(text: &str) -> Result<Box<dyn age::Recipient + Send>, String> {
    if text.to_ascii_uppercase().starts_with("AGE-SECRET-KEY-") {
        return Err(
            "found a private key where a public key is expected: use the file with the public key"
                .to_owned(),
        );
    }
    if let Ok(key) = text.parse::<pq::Recipient>() {
        return Ok(Box::new(key));
    }
    // Fall back to X25519 keys, which older releases of age generate.
    match text.parse::<x25519::Recipient>() {
        Ok(key) => Ok(Box::new(key)),
        Err(_) => Err(
            "the line is not an age public key: an age public key begins with `age1`".to_owned(),
        ),
    }
}

/// The private keys that open backups.
pub struct Keys(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Keys {
    /// Reads an identity file.
    ///
    /// # Errors
    /// The file cannot be read, others may read it too, or it has no key.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let text = chancery_files::read_secret(path).map_err(|error| {
            // The user may have passed the public key's file, which is world-readable.
            let text = chancery_files::read(path, chancery_files::MAX_KEY_FILE);
            let is_public = text.is_ok_and(|text| Recipients::parse(&text).is_ok());
            BackupError::Keys(if is_public {
                format!(
                    "`{}` contains the public key: use the file with the private key",
                    path.display()
                )
            } else {
                error.to_string()
            })
        })?;
        let unusable = |why: String| BackupError::Keys(format!("`{}`: {why}", path.display()));
        // `age` refuses lines with spaces around them.
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let text = Zeroizing::new(lines.join("\n"));
        let file = IdentityFile::from_buffer(text.as_bytes());
        let file = file.map_err(|_| unusable("the file is not an age private key file".into()))?;
        let keys = file.into_identities();
        let keys = keys.map_err(|error| unusable(error.to_string()))?;
        if keys.is_empty() {
            return Err(unusable("the file contains no private key".into()));
        }
        Ok(Self(keys))
    }

    fn decrypt<R: BufRead>(&self, input: R) -> Result<StreamReader<R>, BackupError> {
        let decryptor = Decryptor::new_buffered(input).map_err(unreadable)?;
        let keys = self.0.iter().map(|key| &**key as &dyn age::Identity);
        decryptor.decrypt(keys).map_err(unreadable)
    }
}

fn unreadable(error: DecryptError) -> BackupError {
    match error {
        DecryptError::Io(error) => error.into(),
        DecryptError::NoMatchingKeys => BackupError::WrongKey,
        other => BackupError::Damaged(other.to_string()),
    }
}

/// Returns a reader of the plaintext, and whether the backup was encrypted.
///
/// # Errors
/// [`BackupError::KeyMissing`], [`BackupError::WrongKey`], or a read error.
pub(crate) fn open<'a, R: BufRead + 'a>(
    mut input: R,
    keys: Option<&Keys>,
) -> Result<(Box<dyn std::io::Read + 'a>, bool), BackupError> {
    if !input.fill_buf()?.starts_with(MAGIC) {
        return Ok((Box::new(input), false));
    }
    let keys = keys.ok_or(BackupError::KeyMissing)?;
    let decrypted = std::io::BufReader::new(keys.decrypt(input)?);
    Ok((Box::new(decrypted), true))
}
