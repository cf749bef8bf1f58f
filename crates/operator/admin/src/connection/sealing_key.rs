//! The public key that secrets are sealed to. It comes from the operator and is kept in the profile.
//! It is never fetched: whoever answered could then substitute a key and read the secret.

use std::path::Path;

use chancery_connection::PublicSealingKey;
use chancery_files::managed::{read, replace_public};

use super::{Registry, delivery};
use crate::{ClusterAccess, Failure, Reporter};

/// The file with the public key, in a profile and in a gateway's directory.
pub const FILE: &str = "sealing-key.pub";

/// Returns the gateways' public sealing key: from the argument `given`, or else from the file saved
/// in the profile. Fails if there is neither.
pub fn choose(given: Option<&str>, cluster: &ClusterAccess) -> Result<PublicSealingKey, Failure> {
    let remembered = cluster.profile().map(|profile| profile.join(FILE));
    match (given, remembered) {
        (Some(given), _) => from_argument(given),
        (None, Some(file)) if file.exists() => from_file(&file),
        (None, _) => Err(
            Failure::usage("the gateways' sealing key is not known yet").next(
                "run `chancery gateway keys DIR` on a gateway's machine, and give its output to \
                 --sealing-key; your profile then remembers the key",
            ),
        ),
    }
}

/// Refuses the profile's sealing key if it looks retired: no reachable gateway has it, and
/// connection `name` (or, for a new name, any connection) does not use it.
pub async fn require_current(
    is_given: bool,
    key: &PublicSealingKey,
    registry: &Registry,
    name: &str,
) -> Result<(), Failure> {
    let id = key.id();
    let in_use: Vec<_> = match registry.key_ids().find(|it| it.0 == name) {
        Some((_, key_id)) => vec![key_id],
        None => registry.key_ids().map(|it| it.1).collect(),
    };
    let Some(other) = in_use.first() else {
        return Ok(());
    };
    if is_given || in_use.contains(&id.as_str()) {
        return Ok(());
    }
    let probes = delivery::probe(&registry.gateways).await;
    let mut statuses = probes.iter().filter_map(|it| it.status.as_ref().ok());
    if statuses.any(|status| status.key_ids.contains(&id)) {
        return Ok(());
    }
    Err(Failure::refused(format_args!(
        "your profile's sealing key {id} may have been retired: the cluster uses key {other}, \
             and no reachable gateway has {id}; nothing was changed"
    ))
    .next(
        "run `chancery gateway keys DIR` on a gateway's machine, and give the current key to \
             --sealing-key",
    ))
}

/// Parses `argument` as a public sealing key, or reads the key from the file that it names.
pub fn from_argument(argument: &str) -> Result<PublicSealingKey, Failure> {
    let is_text = argument.trim().to_lowercase().starts_with("chancery-se");
    match is_text && !Path::new(argument).exists() {
        true => argument.parse().map_err(Failure::usage),
        false => from_file(Path::new(argument)),
    }
}

pub fn from_file(file: &Path) -> Result<PublicSealingKey, Failure> {
    let key = read(file)?.parse();
    key.map_err(|why| Failure::usage(format_args!("`{}`: {why}", file.display())))
}

/// Writes the key into a profile or a gateway's directory.
pub fn write(directory: &Path, key: &PublicSealingKey) -> Result<(), Failure> {
    let line = format!("{key}\n");
    Ok(replace_public(&directory.join(FILE), line.as_bytes())?)
}

/// Saves `key` as the profile's default sealing key. A write error only causes a warning.
pub fn remember(cluster: &ClusterAccess, key: &PublicSealingKey, notes: &dyn Reporter) {
    let Some(profile) = cluster.profile() else {
        return;
    };
    if from_file(&profile.join(FILE)).is_ok_and(|known| known == *key) {
        return;
    }
    match write(&profile, key) {
        Ok(()) => notes.note(&format!("your profile remembers sealing key {}", key.id())),
        Err(failure) => notes.note_always(&format!(
            "your profile cannot remember the sealing key: {}",
            failure.message
        )),
    }
}
