//! Files with a token, a key or a certificate, which are replaced on renewal. A file with any other
//! content is never replaced or removed.

use std::{
    fs,
    io::{ErrorKind, Write as _},
    path::Path,
};

use chancery_files::{MAX_KEY_FILE, PrivateKey, certificates, durable};
use zeroize::Zeroizing;

use crate::Failure;

/// The kind of credential that a file contains.
#[derive(Debug, Clone, Copy)]
pub enum CredentialFile {
    Token,
    PrivateKey,
    Certificates,
}

impl CredentialFile {
    /// Fails if something is at `path` that is neither empty nor a credential of this kind.
    pub fn check(self, path: &Path) -> Result<(), Failure> {
        let found = match fs::symlink_metadata(path) {
            Ok(found) => found,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(Failure::of_file(path, error)),
        };
        let read = || chancery_files::read(path, MAX_KEY_FILE).map(Zeroizing::new);
        if found.is_file() && read().is_ok_and(|text| text.is_empty() || self.matches(&text)) {
            return Ok(());
        }
        let content = match self {
            Self::Token => "a token",
            Self::PrivateKey => "a private key",
            Self::Certificates => "certificates",
        };
        Err(Failure::local(format_args!(
            "refusing to replace `{}`: it is not a regular file that contains {content}",
            path.display()
        ))
        .next("move the file away, or use a different directory"))
    }

    /// Writes the file atomically: a reader sees the old content or the new content.
    pub fn replace(self, path: &Path, content: &str) -> Result<(), Failure> {
        self.check(path)?;
        let random = getrandom::u64().map_err(Failure::local)?;
        let staged = path.with_file_name(format!(".chancery-{random:016x}"));
        let mode = match self {
            Self::Token | Self::PrivateKey => durable::PRIVATE,
            Self::Certificates => 0o644,
        };
        durable::replace(path, &staged, mode, |file| {
            file.write_all(content.as_bytes())
        })
        .map(drop)
        .map_err(|error| Failure::of_file(path, error))
    }

    /// Removes the file if it is empty or contains a credential of this kind. Ignores errors.
    pub fn remove(self, path: &Path) {
        if self.check(path).is_ok() {
            let _ = fs::remove_file(path);
        }
    }

    fn matches(self, text: &str) -> bool {
        match self {
            // A compact JWS: its header is a JSON object in base64url.
            Self::Token => {
                text.starts_with("eyJ")
                    && text.split('.').count() == 3
                    && !text.trim_end().contains(char::is_whitespace)
            }
            Self::PrivateKey => PrivateKey::from_pem(text).is_ok(),
            Self::Certificates => certificates(text).is_ok_and(|all| !all.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use chancery_client::Identity;

    use super::*;

    #[test]
    fn only_a_credential_of_the_same_kind_is_replaced_or_removed() {
        let identity = Identity::generate().unwrap();
        let (key, certificate) = (identity.private_key_pem(), identity.certificate_pem());
        for (kind, content) in [
            (CredentialFile::Token, "eyJhbGciOiJFZERTQSJ9.e30.c2ln"),
            (CredentialFile::PrivateKey, key.as_str()),
            (CredentialFile::Certificates, certificate.as_str()),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let at = |name: &str| directory.path().join(name);
            kind.replace(&at("credential"), content).unwrap();
            kind.replace(&at("credential"), content).unwrap();
            fs::write(at("notes"), "a.b.c").unwrap();
            symlink(at("credential"), at("link")).unwrap();
            for other in ["notes", "link"] {
                assert!(kind.replace(&at(other), content).is_err(), "{kind:?}");
                kind.remove(&at(other));
            }
            kind.remove(&at("credential"));
            assert!(!at("credential").exists(), "{kind:?}");
            assert_eq!(fs::read_to_string(at("notes")).unwrap(), "a.b.c");
            assert!(at("link").is_symlink());
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
        }
    }
}
