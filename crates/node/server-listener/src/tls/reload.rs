//! Loads a renewed server certificate while the node serves, and warns before a certificate
//! expires.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use chancery_machine::SystemClock;
use chancery_revocation::Clock;
use tracing::{info, warn};

use super::identity::ServerIdentity;

/// A warning is logged when the certificate is valid for less than this, in seconds.
const WARN_BELOW: i64 = 30 * 24 * 3600;
/// How often the warning is repeated, in seconds.
const WARN_EVERY: i64 = 24 * 3600;

/// How often the files are checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Checks the files every second, and reloads them when either changed. Never returns:
/// drop it to end it.
///
/// The two files cannot be replaced at once. Between the two replacements they do not belong
/// together: that pair is refused, the previous one stays in use, and the next check tries again.
pub async fn follow_files(identity: Arc<ServerIdentity>) {
    let mut watcher = FileWatcher::new(identity, SystemClock);
    loop {
        watcher.check();
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

struct FileWatcher<C> {
    identity: Arc<ServerIdentity>,
    clock: C,
    /// The versions of the files that the pair in use was read from; `None` until it was read
    /// here.
    loaded: Option<(FileVersion, FileVersion)>,
    /// Why the last reload of the certificate and key failed; `None` if it succeeded.
    refused: Option<String>,
    warned_at: i64,
}

impl<C: Clock> FileWatcher<C> {
    fn new(identity: Arc<ServerIdentity>, clock: C) -> Self {
        Self {
            identity,
            clock,
            loaded: None,
            refused: None,
            warned_at: i64::MIN,
        }
    }

    fn check(&mut self) {
        let now = i64::try_from(self.clock.now().wall).unwrap_or(i64::MAX);
        // Taken before the files are read, so that a file that is replaced meanwhile is read
        // again.
        let present = Some(file_versions(&self.identity));
        if present != self.loaded {
            match self.identity.reload(now) {
                Ok(changed) => {
                    self.loaded = present;
                    self.refused = None;
                    if changed {
                        let not_after = self.identity.validity().not_after;
                        info!(not_after, "server certificate replaced");
                    }
                }
                Err(error) => self.refuse(error.to_string()),
            }
        }
        self.warned_at = warn_of_expiry(&self.identity, now, self.warned_at);
    }

    /// Warns that a new certificate was rejected, unless the error is the same as the last one.
    fn refuse(&mut self, error: String) {
        if self.refused.as_ref() != Some(&error) {
            warn!(%error, "the new server certificate was rejected; the previous certificate stays in use");
            self.refused = Some(error);
        }
    }
}

/// Warns if the certificate expires soon, and returns when it last warned.
fn warn_of_expiry(identity: &ServerIdentity, now: i64, warned_at: i64) -> i64 {
    let remaining = identity.validity().remaining(now);
    metrics::gauge!("chancery_server_certificate_remaining_seconds").set(remaining as f64);
    if remaining >= WARN_BELOW || now.saturating_sub(warned_at) < WARN_EVERY {
        return warned_at;
    }
    warn!(
        days = remaining / 86_400,
        certificate = %identity.files().certificate.display(),
        "the server certificate expires soon, or has expired; renew it",
    );
    now
}

/// What distinguishes a replaced file from the one that was read: the time of its change, its
/// length and its inode.
type FileVersion = Option<(SystemTime, u64, u64)>;

fn file_versions(identity: &ServerIdentity) -> (FileVersion, FileVersion) {
    (
        file_version(&identity.files().certificate),
        file_version(&identity.files().key),
    )
}

fn file_version(path: &Path) -> FileVersion {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.modified().ok()?, metadata.len(), metadata.ino()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use chancery_revocation::{BootTime, Now};

    use super::*;
    use crate::tls::IdentityFiles;

    const NOW: Now = Now {
        wall: 1_800_000_000,
        boot: BootTime(0),
    };

    fn write(path: &Path, pem: &str) {
        let new = path.with_extension("new");
        fs::write(&new, pem).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(0o600)).unwrap();
        fs::rename(new, path).unwrap();
    }

    fn pair() -> (String, String) {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2100, 1, 1);
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    fn files_in(directory: &Path) -> IdentityFiles {
        IdentityFiles {
            certificate: directory.join("server.crt"),
            key: directory.join("server.key"),
        }
    }

    #[test]
    fn a_certificate_is_warned_of_in_its_last_thirty_days_once_a_day() {
        let directory = tempfile::tempdir().unwrap();
        let files = files_in(directory.path());
        let (certificate, key) = pair();
        write(&files.certificate, &certificate);
        write(&files.key, &key);
        let identity = ServerIdentity::load(files).unwrap();
        let (never, day) = (i64::MIN, 24 * 3600);
        let ends = identity.validity().not_after;

        let early = ends - 30 * day;
        assert_eq!(warn_of_expiry(&identity, early, never), never);
        let first = early + 1;
        assert_eq!(warn_of_expiry(&identity, first, never), first);
        let soon = first + day - 1;
        assert_eq!(warn_of_expiry(&identity, soon, first), first);
        let again = first + day;
        assert_eq!(warn_of_expiry(&identity, again, first), again);
        let expired = ends + 1;
        assert_eq!(warn_of_expiry(&identity, expired, again), expired);
    }

    #[test]
    fn a_certificate_is_reloaded_only_once_its_key_matches() {
        let directory = tempfile::tempdir().unwrap();
        let files = files_in(directory.path());
        let (certificate, key) = pair();
        write(&files.certificate, &certificate);
        write(&files.key, &key);
        let identity = ServerIdentity::load(files.clone()).unwrap();
        let mut watcher = FileWatcher::new(identity, NOW);
        watcher.check();
        let in_order = watcher.loaded;
        assert!(in_order.is_some() && watcher.refused.is_none());

        let (certificate, key) = pair();
        write(&files.certificate, &certificate);
        watcher.check();
        assert_eq!(
            watcher.loaded, in_order,
            "half a pair was taken for a whole one"
        );
        assert!(watcher.refused.is_some());

        write(&files.key, &key);
        watcher.check();
        assert_ne!(watcher.loaded, in_order);
        assert!(watcher.refused.is_none());
        assert!(watcher.warned_at == i64::MIN, "there is no reason to warn");
    }
}
