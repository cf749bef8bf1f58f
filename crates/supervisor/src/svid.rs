//! Requests an agent's X.509 certificate (SVID), and writes its files.

use std::path::Path;

use chancery_admin::{Failure, credential_file::CredentialFile};
use chancery_client::{CertifiedKey, Client, Error};

/// The private key.
pub const SVID_KEY_FILE: &str = "svid.key";

/// The certificate and the issuing CA's.
pub const SVID_FILE: &str = "svid.pem";

/// The root by which others are verified.
pub const ROOT_FILE: &str = "workload-root.pem";

/// Has a new key certified for the agent of the client.
pub async fn certify(client: &Client, names: &[String]) -> Result<CertifiedKey, Error> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    client.certify(&names).await
}

/// Replaces the files of a certificate. The key comes first: a program that reads between the two has
/// a pair that does not fit, and reads again.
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
