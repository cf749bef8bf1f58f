//! A gateway's directory: a profile with sealing keys.

use std::path::{Path, PathBuf};

use chancery_admin::{ClusterAccess, Failure, connection::sealing_key, profile};
use chancery_client::Identity;
use chancery_connection::{PublicSealingKey, SealingKey};
use chancery_files::managed::{create_private_directory, read, write_new_private};

pub const KEYS_DIRECTORY: &str = "sealing-keys";

/// Creates a gateway's directory, and returns its identity and the key to seal secrets to. The
/// profile is not pinned to a cluster ID, so that it keeps working after a restore.
pub fn create(
    directory: &Path,
    cluster: &ClusterAccess,
    keys_from: Option<&Path>,
) -> Result<(Identity, PublicSealingKey), Failure> {
    let (endpoints, root) = cluster.endpoints_and_root()?;
    if endpoints.is_empty() {
        return Err(Failure::usage("no node was given").next("add --endpoint HOST:PORT"));
    }
    let keys = match keys_from {
        Some(other) => read_keys(&other.join(KEYS_DIRECTORY))?,
        None => vec![SealingKey::generate().map_err(Failure::local)?],
    };
    let newest = keys_from.and_then(|it| sealing_key::from_file(&it.join(sealing_key::FILE)).ok());
    let mut public = keys.iter().map(SealingKey::public);
    let current = public.clone().find(|key| Some(*key) == newest.as_ref());
    let current = current.or(public.next()).cloned();
    let current = current.ok_or_else(|| Failure::local("there is no sealing key to copy"))?;

    let identity = Identity::generate().map_err(Failure::local)?;
    create_private_directory(directory)?;
    if directory.join(KEYS_DIRECTORY).symlink_metadata().is_ok() {
        return Err(Failure::local(format_args!(
            "`{}` already has a gateway's sealing keys, which will not be overwritten",
            directory.display()
        ))
        .next(
            "keep them: nothing else can decrypt the secrets. Use this directory as it is, or give \
             a new one with --sealing-key-from for another gateway. `chancery gateway new-key` \
             adds a key",
        ));
    }
    profile::write_identity(directory, &identity)?;
    create_private_directory(&directory.join(KEYS_DIRECTORY))?;
    for key in &keys {
        write_key(&directory.join(KEYS_DIRECTORY), key)?;
    }
    sealing_key::write(directory, &current)?;
    profile::create(directory, &endpoints, &root)?;
    Ok((identity, current))
}

pub fn read_keys(directory: &Path) -> Result<Vec<SealingKey>, Failure> {
    chancery_gateway::read_sealing_keys(directory).map_err(Failure::local)
}

pub fn write_key(directory: &Path, key: &SealingKey) -> Result<PathBuf, Failure> {
    let file = directory.join(format!("{}.key", key.public().id()));
    write_new_private(&file, key.to_secret_text().as_bytes())?;
    Ok(file)
}

/// Checks that each `--upstream-ca` file has certificates.
pub fn check_roots(files: &[PathBuf]) -> Result<(), Failure> {
    for file in files {
        chancery_files::certificates(&read(file)?).map_err(|why| Failure::of_file(file, why))?;
    }
    Ok(())
}
