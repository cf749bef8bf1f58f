//! Keeps a list of the profiles in which this user has logged in as a person. A program that runs
//! without isolation can read the keys in all of these profiles. The list lets a run find those
//! keys, and report them to the cluster as exposed.

use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use chancery_files::managed::{create_private_directory, lock, replace_public};

use crate::{Failure, directories};

/// The file in the state directory that lists the profiles: absolute paths, each followed by a NUL
/// byte.
const FILE: &str = "logins";

/// The profiles' directories that still exist.
#[must_use]
pub fn profiles() -> Vec<PathBuf> {
    let list = directories::state().and_then(|it| fs::read(it.join(FILE)).ok());
    let names = list.iter().flat_map(|it| it.split(|byte| *byte == 0));
    let paths = names.map(|it| PathBuf::from(OsStr::from_bytes(it)));
    paths.filter(|it| it.is_dir()).collect()
}

/// Adds a profile's directory to the list.
pub fn remember(profile: &Path) -> Result<(), Failure> {
    let state = directories::state().ok_or_else(|| Failure::local("there is no home directory"))?;
    create_private_directory(&state)?;
    let _lock = lock(&state.join(FILE).with_extension("lock"))?;
    let (mut all, profile) = (profiles(), profile.canonicalize().map_err(Failure::local)?);
    if all.contains(&profile) {
        return Ok(());
    }
    all.push(profile);
    let entries = all.iter().flat_map(|it| [it.as_os_str().as_bytes(), b"\0"]);
    Ok(replace_public(
        &state.join(FILE),
        &Vec::from_iter(entries).concat(),
    )?)
}
