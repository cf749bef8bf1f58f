//! Requests an agent's X.509 certificate (SVID), and writes its files.

use std::path::Path;

use chancery_admin::{Failure, credential_file::CredentialFile};
use chancery_client::{CertifiedKey, Client, Error};

/// The name of the file with the private key of the agent's certificate.
pub const SVID_KEY_FILE: &str = "svid.key";

/// The file with the agent's certificate, followed by the issuing CA's.
pub const SVID_FILE: &str = "svid.pem";

/// The file with the root CA for verifying other agents' certificates.
pub const ROOT_FILE: &str = "workload-root.pem";

/// Generates a key, and requests a certificate for it as the client's agent.
pub async fn certify(client: &Client, names: &[String]) -> Result<CertifiedKey, Error> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    client.certify(&names).await
}

/// Replaces the key, certificate and root files, in that order. A program that reads in between
/// sees a mismatched pair, and must read again.
pub fn write(directory: &Path, certified: &CertifiedKey) -> Result<(), Failure> {
    check(directory)?;
    CredentialFile::PrivateKey.replace(&directory.join(SVID_KEY_FILE), &certified.key)?;
    CredentialFile::Certificates.replace(&directory.join(SVID_FILE), &certified.chain)?;
    CredentialFile::Certificates.replace(&directory.join(ROOT_FILE), &certified.root)
}

/// Removes the certificate and its key. The workload root stays, to verify others.
pub fn remove(directory: &Path) {
    CredentialFile::Certificates.remove(&directory.join(SVID_FILE));
    CredentialFile::PrivateKey.remove(&directory.join(SVID_KEY_FILE));
}

/// Checks that all three files can be replaced, so that none is replaced without the others.
pub fn check(directory: &Path) -> Result<(), Failure> {
    CredentialFile::PrivateKey.check(&directory.join(SVID_KEY_FILE))?;
    CredentialFile::Certificates.check(&directory.join(SVID_FILE))?;
    CredentialFile::Certificates.check(&directory.join(ROOT_FILE))
}
