//! The files of an SSO session: a profile whose key is in `login.key`. Keys created by `chancery
//! operator key` are never replaced.

use std::path::{Path, PathBuf};

use chancery_admin::{
    ClusterAccess, Failure, Notes,
    profile::{ROOT_FILE, certificate_beside, read_pin, write_pin},
};
use chancery_client::{CLIENT_FILE, ClusterId, ClusterPin, Identity, Profile, v1};
use chancery_files::{
    durable::remove_if_present,
    managed::{create_private_directory, replace_private, replace_public, write_new_private},
};
use serde::Serialize;
use zeroize::Zeroizing;

pub const KEY_FILE: &str = "login.key";

/// The profile directory for the session. It must not contain a key other than an SSO session's.
pub fn directory(cluster: &ClusterAccess) -> Result<PathBuf, Failure> {
    let directory = cluster.profile_to_make().ok_or_else(|| {
        Failure::usage("cannot find a home directory in which to save the profile")
            .next("give --profile DIR")
    })?;
    if !directory.join(CLIENT_FILE).exists() {
        return Ok(directory);
    }
    let profile = Profile::read(&directory).map_err(Failure::local)?;
    match profile.identity {
        Some(key) if key != Path::new(KEY_FILE) => Err(Failure::usage(format_args!(
            "the profile `{}` already has its own key, so it cannot be used for single sign-on",
            directory.display()
        ))
        .next(
            "use a different directory with --profile, and identify the cluster with --endpoint \
         and --root",
        )),
        _ => Ok(directory),
    }
}

/// The PEM private key and certificate of an SSO session.
pub struct KeyFiles {
    private_key: Zeroizing<String>,
    certificate: String,
}

impl KeyFiles {
    pub fn of(identity: &Identity) -> Self {
        Self {
            private_key: identity.private_key_pem(),
            certificate: identity.certificate_pem(),
        }
    }

    /// Saves the session's key and the cluster's endpoints after a successful sign-in.
    pub fn keep(&self, directory: &Path, endpoints: &[String], root: &str) -> Result<(), Failure> {
        create_private_directory(directory)?;
        let key = directory.join(KEY_FILE);
        remove(&key)?;
        write_new_private(&key, self.private_key.as_bytes())?;
        replace_public(&certificate_beside(&key), self.certificate.as_bytes())?;
        replace_public(&directory.join(ROOT_FILE), root.as_bytes())?;
        write_profile(directory, endpoints, Some(KEY_FILE.into()))
    }
}

/// Pins the profile to the cluster that committed the sign-in, and reports if that changes the pin.
pub fn pin(
    directory: &Path,
    committed: Option<&v1::Committed>,
    notes: Notes,
) -> Result<(), Failure> {
    let cluster = committed.and_then(|it| ClusterId::of_consistency_token(&it.consistency_token));
    let cluster = cluster.ok_or_else(|| Failure::unexpected("consistency token"))?;
    match read_pin(directory)?.map(|pin| pin.cluster_id) {
        Some(before) if before == cluster => return Ok(()),
        Some(before) => notes.note_always(&format!(
            "the profile `{}` was switched to cluster {cluster} from cluster {before}",
            directory.display()
        )),
        None => {}
    }
    write_pin(directory, &ClusterPin::new(cluster))
}

/// Deletes the session's key, and keeps the profile's endpoints for the next sign-in.
pub fn forget(directory: &Path) -> Result<(), Failure> {
    let profile = Profile::read(directory).map_err(Failure::local)?;
    write_profile(directory, &profile.endpoints, None)?;
    let key = directory.join(KEY_FILE);
    remove(&key)?;
    remove(&certificate_beside(&key))
}

fn write_profile(
    directory: &Path,
    endpoints: &[String],
    identity: Option<PathBuf>,
) -> Result<(), Failure> {
    let profile = Profile {
        endpoints: endpoints.to_vec(),
        root: ROOT_FILE.into(),
        identity,
    };
    chancery_admin::profile::replace(directory, &profile)
}

/// Creates or replaces a JSON file that only its owner can read.
pub fn write_private(file: &Path, value: &impl Serialize) -> Result<(), Failure> {
    let text = Zeroizing::new(serde_json::to_string(value).map_err(Failure::local)?);
    match file.exists() {
        true => Ok(replace_private(file, text.as_bytes())?),
        false => Ok(write_new_private(file, text.as_bytes())?),
    }
}

pub fn remove(file: &Path) -> Result<(), Failure> {
    remove_if_present(file).map_err(|error| {
        Failure::local(format_args!("cannot remove `{}`: {error}", file.display()))
    })
}
