//! Where Chancery keeps a user's own files, by the XDG Base Directory Specification.

use std::{env, path::PathBuf};

/// The user's choices: saved isolation options, recipes and confirmed plans.
pub fn config() -> Option<PathBuf> {
    below("XDG_CONFIG_HOME", ".config")
}

/// Agents' homes, the records of runs, and the personal cluster.
pub fn state() -> Option<PathBuf> {
    below("XDG_STATE_HOME", ".local/state")
}

/// The development cluster that `chancery run` creates if no profile is configured.
pub fn personal_cluster() -> Option<PathBuf> {
    Some(state()?.join("cluster"))
}

/// Each running `agent run` has a directory here, in which it locks the file [`RUN_LOCK`].
pub fn runs() -> Option<PathBuf> {
    Some(state()?.join("runs"))
}

pub const RUN_LOCK: &str = "lock";

fn below(variable: &str, default: &str) -> Option<PathBuf> {
    let is_below_root = |it: &PathBuf| it.is_absolute() && it.parent().is_some();
    let given = env::var_os(variable)
        .map(PathBuf::from)
        .filter(is_below_root);
    let default = || Some(env::home_dir().filter(is_below_root)?.join(default));
    Some(given.or_else(default)?.join("chancery"))
}
