//! Remembers the connection settings that an operator has supplied or confirmed. A secret is never
//! sealed to unconfirmed settings from a node, because an attacker who changed the hosts would
//! receive it.

use std::path::PathBuf;

use chancery_client::v1;
use chancery_connection::account::has_account;
use chancery_files::managed::{create_private_directory, read, replace_public};
use prost::Message;
use sha2::{Digest, Sha256};

use super::definition::settings_of;
use crate::{ClusterAccess, Failure, Reporter};

/// The directory in a profile, with one file for each connection.
const DIRECTORY: &str = "connections";
const DIGEST_BYTES: usize = 16;

fn digest(spec: &v1::ConnectionSpec) -> String {
    let digest = Sha256::digest(spec.encode_to_vec());
    hex::encode(digest.get(..DIGEST_BYTES).unwrap_or(&digest))
}

fn file(cluster: &ClusterAccess, spec: &v1::ConnectionSpec) -> Option<PathBuf> {
    let directory = cluster.profile()?.join(DIRECTORY);
    Some(directory.join(format!("{}.digest", spec.name)))
}

fn remembered(cluster: &ClusterAccess, spec: &v1::ConnectionSpec) -> Option<String> {
    Some(read(&file(cluster, spec)?).ok()?.trim().to_owned())
}

/// Fails unless the digest of the connection's settings equals `given` or, if none is given, the
/// digest saved in the profile.
pub fn require(
    cluster: &ClusterAccess,
    spec: &v1::ConnectionSpec,
    given: Option<&str>,
) -> Result<(), Failure> {
    let (name, digest) = (&spec.name, digest(spec));
    let why = match (given, remembered(cluster, spec)) {
        (Some(given), _) if given == digest => return Ok(()),
        (None, Some(known)) if known == digest => return Ok(()),
        (Some(_), _) => "do not match --confirm",
        (None, Some(_)) => "differ from those that your profile last supplied or confirmed",
        (None, None) => "are not known to your profile",
    };
    let command = if has_account(spec) { "login" } else { "rotate" };
    Err(Failure::refused(format_args!(
        "the settings of connection `{name}` {why}; nothing was changed. Each of these hosts would \
         receive the secret: {}",
        settings_of(spec).join(", ")
    ))
    .next(format_args!(
        "if you trust every host, run `chancery connection {command} {name} --confirm {digest}` with \
         your other options. Otherwise, see who changed it with `chancery history --about \
         connection:{name}`, and correct it with `chancery connection add --replace`"
    )))
}

/// Saves the digest of the connection's settings in the profile. A write error only causes a
/// warning.
pub fn remember(cluster: &ClusterAccess, spec: &v1::ConnectionSpec, notes: &dyn Reporter) {
    let (Some(profile), Some(file)) = (cluster.profile(), file(cluster, spec)) else {
        return;
    };
    let digest = digest(spec);
    if remembered(cluster, spec).is_some_and(|known| known == digest) {
        return;
    }
    let written = create_private_directory(&profile.join(DIRECTORY))
        .and_then(|()| replace_public(&file, format!("{digest}\n").as_bytes()));
    if let Err(error) = written {
        notes.note_always(&format!(
            "your profile cannot remember the settings of connection `{}`: {error}",
            spec.name
        ));
    }
}
