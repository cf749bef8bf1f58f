//! Records every path that has been writable in one of the user's sandboxes, so that later runs can
//! distrust the programs and symbolic links there. The record is kept across runs, because files
//! that an agent wrote remain after the agent is removed.

use std::{env, fs, path::PathBuf};

use chancery_admin::{Failure, directories};
use chancery_files::{
    durable::if_present,
    managed::{create_private_directory, lock, replace_public},
};
use chancery_sandbox::outside::Writable;

const HEADING: &str = "\
# Agents could write to these paths, since these times. Chancery runs no program from them, and follows
# no newer link in them. After you have checked a path, you can delete its line.
";

/// The path of the file that lists the writable paths. It is in the user's Chancery configuration
/// directory, which no sandboxed program can reach.
fn file() -> Option<PathBuf> {
    Some(directories::config()?.join("projects/writable.toml"))
}

/// The paths that earlier runs have recorded.
pub fn recorded() -> Result<Writable, Failure> {
    let mut writable = Writable::default();
    if let Some(file) = file() {
        let bytes = if_present(fs::read(&file)).map_err(|it| Failure::of_file(&file, it))?;
        writable.since = toml::from_slice(&bytes.unwrap_or_default()).map_err(|error| {
            Failure::usage(format_args!("`{}`: {error}", file.display()))
                .next("correct the file. Each line has a quoted path, `=` and a number")
        })?;
    }
    Ok(writable)
}

/// Adds a sandbox's writable paths to `writable.toml`, and drops recorded paths that no longer
/// exist. Call it after the sandbox has validated its paths, and before the program starts.
pub(crate) fn record(sandbox: &Writable) -> Result<(), Failure> {
    // Skip the home directory and its ancestors. A sandbox mounts the agent's own home there, so
    // the user's home is not writable even if a directory above it is.
    let home = env::home_dir().and_then(|it| it.canonicalize().ok());
    let mut paths = sandbox.since.clone();
    paths.retain(|path, _| !home.as_ref().is_some_and(|it| it.starts_with(path)));
    let known = recorded()?;
    let Some(file) = file().filter(|_| paths.keys().any(|it| !known.since.contains_key(it))) else {
        return Ok(());
    };
    create_private_directory(file.parent().unwrap_or(&file))?;
    let _lock = lock(&file.with_extension("lock"))?;
    paths.extend(recorded()?.since);
    // Keep a path whose existence cannot be checked. Otherwise an agent could get a path dropped
    // from the record by removing a directory's permissions.
    paths.retain(|path, _| path.try_exists().unwrap_or(true));
    let text = toml::to_string(&paths).map_err(Failure::local)?;
    Ok(replace_public(
        &file,
        format!("{HEADING}{text}").as_bytes(),
    )?)
}
