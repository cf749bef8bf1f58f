//! The files of a certificate and its key.

use std::path::PathBuf;

/// The files of the server certificate (PEM, leaf first) and its key (PEM, PKCS #8,
/// SEC 1 or PKCS #1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityFiles {
    /// The path of the PEM certificate chain, leaf first.
    pub certificate: PathBuf,
    /// The path of the leaf certificate's private key, which only its owner may read.
    pub key: PathBuf,
}
