//! Chooses the secret under which a node stores the shared signing keys (decision 0038).

use std::path::{Path, PathBuf};

use chancery_files::{FileError, managed::write_new_private};
use chancery_server_minting::signing_keys::Sealing;
use tracing::warn;
use zeroize::Zeroizing;

use super::serve_error::ServeError;
use crate::config::{Config, read_sealing_key};

/// The name of the systemd credential that the Debian package provides.
const CREDENTIAL: &str = "chancery.sealing-key";
/// The secret that a node generates in its directory if it is given none.
const GENERATED: &str = "sealing.key";

/// Reads the secret and the stored keys. `None` if the keys are kept only in memory.
///
/// # Errors
/// A file cannot be read, or the secret of the stored keys is missing. Going on could replace the cluster's key.
pub(super) fn open(config: &Config) -> Result<Option<Sealing>, ServeError> {
    let generated = config.data_dir.join(GENERATED);
    let path = match &config.sealing_key {
        Some(path) if path.as_os_str().is_empty() => return Ok(None),
        Some(path) => path.clone(),
        // A node that has generated a secret keeps it, however it is started.
        None if !matches!(generated.try_exists(), Ok(false)) => generated,
        None => match std::env::var_os("CREDENTIALS_DIRECTORY").and_then(credential) {
            Some(path) => path,
            None if Sealing::has_keys(&config.data_dir)? => {
                return Err(ServeError::SealingKeyMissing(config.data_dir.clone()));
            }
            None => {
                // A node with a full disk must still start, so that it can apply stops.
                if let Err(error) = generate(&generated) {
                    warn!(%error, "this node keeps the shared signing keys only in memory");
                    return Ok(None);
                }
                generated
            }
        },
    };
    let (secret, only_while_voting) = (read_sealing_key(&path)?, config.sealing_key.is_none());
    Ok(Some(Sealing::open(
        &config.data_dir,
        secret,
        only_while_voting,
    )?))
}

/// The systemd credential, unless it is known to be absent.
fn credential(directory: impl AsRef<Path>) -> Option<PathBuf> {
    Some(directory.as_ref().join(CREDENTIAL)).filter(|path| !matches!(path.try_exists(), Ok(false)))
}

fn generate(path: &Path) -> Result<(), FileError> {
    let mut secret = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *secret).map_err(|error| FileError::of_write(path, &error.into()))?;
    write_new_private(path, Zeroizing::new(hex::encode(&secret)).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_that_cannot_be_examined_is_not_absent() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(credential(&directory), None);
        let path = directory.path().join(CREDENTIAL);
        std::os::unix::fs::symlink(&path, &path).unwrap();
        assert_eq!(credential(&directory), Some(path));
    }
}
