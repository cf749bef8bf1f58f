//! The two files that hold a node's server certificate and its key.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_files::{FileError, IdentityFiles, MAX_KEY_FILE, certificates, read};
use chancery_keystore::{KeyError, StoredKey};
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey};
use thiserror::Error;

use super::identity::Validity;

/// Why a server certificate cannot be used. Each message names the file and what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A file cannot be read.
    #[error(
        "cannot read {path}: {source}; give the user that runs chancery read access, or name another file"
    )]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// An I/O error.
        source: std::io::Error,
    },
    /// A file is far longer than a certificate or key.
    #[error("{0} is larger than 64 KiB, so it is not a certificate or key; check the path")]
    TooLong(PathBuf),
    /// Others than its owner can read the key.
    #[error("{path} can be read by others (mode {mode:o}); run: chmod 600 {path}")]
    KeyExposed {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// A file is not text.
    #[error(transparent)]
    Unusable(FileError),
    /// There is no certificate in the file.
    #[error(
        "{0} contains no PEM certificate; renew the server certificate, and install the join \
         bundle that the operator returns"
    )]
    NoCertificate(PathBuf),
    /// There is no private key in the file, or one of a kind that cannot sign.
    #[error("{0} contains no usable PEM private key; renew the server certificate")]
    NoKey(PathBuf),
    /// The key's passphrase or PKCS #11 token is missing or wrong.
    #[error(transparent)]
    Locked(KeyError),
    /// The certificate cannot be read, or its key is not the one in the file.
    #[error(
        "{certificate} does not match {key}: {detail}; install the certificate that was issued \
         for this key"
    )]
    Mismatch {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The error of rustls.
        detail: String,
    },
    /// The certificate has expired, or is not valid yet.
    #[error(
        "{path} is valid from {from} to {until} (Unix time), but the current time is {now}; \
         correct the clock or renew the server certificate"
    )]
    OutOfDate {
        /// The file.
        path: PathBuf,
        /// The start of the certificate's validity, in Unix seconds.
        from: i64,
        /// The end of the certificate's validity, in Unix seconds.
        until: i64,
        /// The node's clock.
        now: i64,
    },
}

/// Reads both files and checks that they belong together.
pub(super) fn load(files: &IdentityFiles) -> Result<(Arc<CertifiedKey>, Validity), IdentityError> {
    let chain = chain(&files.certificate)?;
    let validity = chain
        .first()
        .and_then(Validity::of)
        .ok_or_else(|| IdentityError::NoCertificate(files.certificate.clone()))?;
    let certified = CertifiedKey::new(chain, signing_key(&files.key)?);
    certified
        .keys_match()
        .map_err(|error| IdentityError::Mismatch {
            certificate: files.certificate.clone(),
            key: files.key.clone(),
            detail: error.to_string(),
        })?;
    Ok((Arc::new(certified), validity))
}

fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let pem = read(path, MAX_KEY_FILE)?;
    certificates(&pem).map_err(|_| IdentityError::NoCertificate(path.to_owned()))
}

fn signing_key(path: &Path) -> Result<Arc<dyn SigningKey>, IdentityError> {
    let unusable = |error| match error {
        KeyError::File(error) => error.into(),
        KeyError::Invalid { .. } | KeyError::Crypto(_) => IdentityError::NoKey(path.to_owned()),
        error => IdentityError::Locked(error),
    };
    StoredKey::open(path)
        .and_then(|key| key.for_tls())
        .map_err(unusable)
}

impl From<FileError> for IdentityError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Read { path, source } => Self::Unreadable { path, source },
            FileError::Exposed { path, mode } => Self::KeyExposed { path, mode },
            FileError::TooLong { path, .. } => Self::TooLong(path),
            error => Self::Unusable(error),
        }
    }
}
