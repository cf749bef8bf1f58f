//! Creates, updates and reads a client's profile directory. [`chancery_client::Profile`] defines
//! its contents.

use std::path::{Path, PathBuf};

use chancery_client::{
    CLIENT_FILE, ClusterId, ClusterPin, Identity, InvalidIdentity, InvalidProfile, PIN_FILE,
    Profile,
};
use chancery_files::{
    managed::{
        create_private_directory, read, replace_public, write_new_private, write_new_public,
    },
    spki_pem,
};

use crate::Failure;

/// The file of the cluster's root certificate in a profile.
pub const ROOT_FILE: &str = "root.pem";
/// The file of the private key in a profile.
pub const IDENTITY_FILE: &str = "identity.key";

/// Reads the profile in a directory. Its paths include the directory.
pub fn load(directory: &Path) -> Result<Profile, Failure> {
    Profile::load(directory).map_err(|error| load_failure(directory, error))
}

/// Adds a node to the end of the profile's list, unless the list has it already.
pub fn add_endpoint(directory: &Path, endpoint: &str) -> Result<(), Failure> {
    let mut profile = Profile::read(directory).map_err(|error| load_failure(directory, error))?;
    if profile.endpoints.iter().any(|known| known == endpoint) {
        return Ok(());
    }
    profile.endpoints.push(endpoint.to_owned());
    replace(directory, &profile)
}

/// Replaces the profile's list of nodes.
pub fn set_endpoints(directory: &Path, endpoints: &[String]) -> Result<(), Failure> {
    let mut profile = Profile::read(directory).map_err(|error| load_failure(directory, error))?;
    if profile.endpoints == endpoints {
        return Ok(());
    }
    profile.endpoints = endpoints.to_vec();
    replace(directory, &profile)
}

/// Reads the cluster ID that a profile is pinned to, if any.
pub fn read_pin(directory: &Path) -> Result<Option<ClusterPin>, Failure> {
    ClusterPin::read(directory).map_err(|error| {
        Failure::local(error).next(
            "correct the profile's `pin.toml`, or remove the file and run `chancery profile \
             pin`",
        )
    })
}

/// Pins a profile to a cluster ID.
pub fn write_pin(directory: &Path, pin: &ClusterPin) -> Result<(), Failure> {
    let text = toml::to_string(pin).map_err(Failure::local)?;
    Ok(replace_public(&directory.join(PIN_FILE), text.as_bytes())?)
}

/// Pins a profile to `cluster` and replaces its endpoints. If the cluster changes, the pin records
/// the dropped endpoints and those in `previous`. Prints nothing.
pub fn repoint(
    directory: &Path,
    cluster: ClusterId,
    endpoints: &[String],
    previous: &[String],
) -> Result<(), Failure> {
    let profile = Profile::read(directory).map_err(|error| load_failure(directory, error))?;
    let before = read_pin(directory)?;
    let is_same = (before.as_ref()).is_some_and(|pin| pin.cluster_id == cluster);
    let mut pin = before.unwrap_or_else(|| ClusterPin::new(cluster));
    pin.cluster_id = cluster;
    let known = &mut pin.previous_endpoints;
    if !is_same {
        known.extend(profile.endpoints.iter().chain(previous).cloned());
    }
    known.retain(|endpoint| !endpoints.contains(endpoint));
    known.sort();
    known.dedup();
    // The pin comes first: after an interruption, commands are refused instead of misdirected.
    write_pin(directory, &pin)?;
    set_endpoints(directory, endpoints)
}

/// Removes a node from the profile's list, unless it is the only one left.
pub fn remove_endpoint(directory: &Path, endpoint: &str) -> Result<(), Failure> {
    let mut profile = Profile::read(directory).map_err(|error| load_failure(directory, error))?;
    let before = profile.endpoints.len();
    profile.endpoints.retain(|known| known != endpoint);
    if profile.endpoints.is_empty() || profile.endpoints.len() == before {
        return Ok(());
    }
    replace(directory, &profile)
}

/// Replaces a profile's `client.toml`.
pub fn replace(directory: &Path, profile: &Profile) -> Result<(), Failure> {
    let text = profile.text().map_err(Failure::local)?;
    Ok(replace_public(
        &directory.join(CLIENT_FILE),
        text.as_bytes(),
    )?)
}

/// Completes a profile in a directory to which [`write_identity`] has written a key.
pub fn create(directory: &Path, endpoints: &[String], root_pem: &str) -> Result<(), Failure> {
    let profile = Profile {
        endpoints: endpoints.to_vec(),
        root: ROOT_FILE.into(),
        identity: Some(IDENTITY_FILE.into()),
    };
    let text = profile.text().map_err(Failure::local)?;
    // `client.toml` is written last, so that an interrupted run leaves no partial profile.
    replace_public(&directory.join(ROOT_FILE), root_pem.as_bytes())?;
    write_new_public(&directory.join(CLIENT_FILE), text.as_bytes())?;
    Ok(())
}

fn load_failure(directory: &Path, error: InvalidProfile) -> Failure {
    match error {
        InvalidProfile::Malformed { .. } => Failure::local(error)
            .next("correct the file, or create another profile with `chancery init`"),
        InvalidProfile::File(error) => missing_profile(&directory.join(CLIENT_FILE), error.into()),
        error => Failure::local(error),
    }
}

/// Adds a remedy to the error for a missing profile. It suggests `DIR/profile` if that exists,
/// because users often give the `DIR` of `chancery dev DIR`.
fn missing_profile(file: &Path, failure: Failure) -> Failure {
    let inside = file.with_file_name("profile");
    if !file.exists() && inside.join(CLIENT_FILE).exists() {
        return failure.next(format_args!(
            "the profile is in `{}`: set --profile to that directory",
            inside.display()
        ));
    }
    failure
        .next("set --profile to a directory that `chancery init` or `chancery agent key` created")
}

/// Writes an identity into a directory of its own: the private key (0600), the
/// certificate, and the public key, which the registrar needs.
pub fn write_identity(directory: &Path, identity: &Identity) -> Result<(), Failure> {
    create_private_directory(directory)?;
    let key = directory.join(IDENTITY_FILE);
    write_new_private(&key, identity.private_key_pem().as_bytes())?;
    write_new_public(
        &certificate_beside(&key),
        identity.certificate_pem().as_bytes(),
    )?;
    write_new_public(
        &public_key_beside(&key),
        spki_pem(identity.public_key()).as_bytes(),
    )?;
    Ok(())
}

/// Reads a private key, and its certificate if one is stored with it.
pub fn read_identity(key: &Path) -> Result<Identity, Failure> {
    reject_certificate(key)?;
    Identity::from_file(key).map_err(|error| match error {
        InvalidIdentity::Key(_) | InvalidIdentity::Certificate(_) => Failure::of_file(key, error)
            .next("`chancery agent key DIR` generates a key and its certificate"),
        error => Failure::local(error),
    })
}

/// Rejects a certificate that was given instead of its private key. Otherwise the user would get a
/// misleading error about the file's permissions.
fn reject_certificate(key: &Path) -> Result<(), Failure> {
    let endings = ["pem", "crt", "cert", "cer"];
    let is_certificate = key
        .extension()
        .is_some_and(|ending| endings.iter().any(|known| ending == *known))
        && read(key).is_ok_and(|text| {
            text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY-----")
        });
    if !is_certificate {
        return Ok(());
    }
    let failure = Failure::local(format_args!(
        "`{}` is a certificate, but a private key is required",
        key.display()
    ));
    Err(failure.next(format_args!(
        "use the private key, which `chancery agent key` writes to `{}`",
        key.with_extension("key").display()
    )))
}

/// The path to which [`write_identity`] writes the certificate of a key.
pub fn certificate_beside(key: &Path) -> PathBuf {
    key.with_extension("pem")
}

/// The path to which [`write_identity`] writes the public key.
pub fn public_key_beside(key: &Path) -> PathBuf {
    key.with_extension("pub")
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn a_saved_profile_loads_with_the_same_key_and_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let made = Identity::generate().unwrap();
        write_identity(directory.path(), &made).unwrap();
        create(directory.path(), &["127.0.0.1:7411".to_owned()], "root").unwrap();
        add_endpoint(directory.path(), "127.0.0.1:7421").unwrap();
        add_endpoint(directory.path(), "127.0.0.1:7421").unwrap();

        let profile = load(directory.path()).unwrap();
        assert_eq!(profile.endpoints, ["127.0.0.1:7411", "127.0.0.1:7421"]);
        for gone in ["127.0.0.1:7411", "127.0.0.1:7499", "127.0.0.1:7421"] {
            remove_endpoint(directory.path(), gone).unwrap();
        }
        let left = load(directory.path()).unwrap().endpoints;
        assert_eq!(left, ["127.0.0.1:7421"], "the last one stays");
        let key = profile.identity.unwrap();
        assert_eq!(
            fs::metadata(&key).unwrap().permissions().mode() & 0o777,
            0o600
        );
        let read = read_identity(&key).unwrap();
        assert_eq!(read.key_thumbprint(), made.key_thumbprint());
        assert_eq!(read.certificate_thumbprint(), made.certificate_thumbprint());
    }

    #[test]
    fn an_identity_is_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        write_identity(directory.path(), &Identity::generate().unwrap()).unwrap();
        assert!(write_identity(directory.path(), &Identity::generate().unwrap()).is_err());
    }

    #[test]
    fn a_misspelt_setting_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(
            directory.path().join(CLIENT_FILE),
            "endpoint = []\nroot = 'r'",
        )
        .unwrap();
        let failure = load(directory.path()).unwrap_err();
        assert!(failure.message.contains("endpoint"), "{}", failure.message);
    }
}
