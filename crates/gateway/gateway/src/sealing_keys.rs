//! Reads a directory of sealing keys.

use std::{fs, path::Path};

use chancery_connection::SealingKey;

use crate::Error;

/// Reads every `*.key` file in a directory, and returns the keys in order of their ids. Hidden files
/// are ignored.
///
/// # Errors
/// The directory has no key, or a key is unreadable, damaged, or readable by other users.
pub fn read_sealing_keys(directory: &Path) -> Result<Vec<SealingKey>, Error> {
    let mut keys = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| Error::file(directory, error))? {
        let entry = entry.map_err(|error| Error::file(directory, error))?;
        let name = entry.file_name();
        let name = name.as_encoded_bytes();
        if name.starts_with(b".") || !name.ends_with(b".key") {
            continue;
        }
        let path = entry.path();
        let text = chancery_files::read_secret(&path).map_err(Error::unreadable)?;
        let key = SealingKey::from_secret_text(&text).map_err(|error| Error::file(&path, error))?;
        keys.push(key);
    }
    if keys.is_empty() {
        return Err(Error::NoSealingKey(directory.to_owned()));
    }
    keys.sort_by_key(|key| key.public().id());
    keys.dedup_by_key(|key| key.public().id());
    Ok(keys)
}
