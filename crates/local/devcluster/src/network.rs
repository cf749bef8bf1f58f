//! The environment variables for HTTP proxies and CA certificates, which determine how a gateway
//! reaches upstream servers.

use std::{collections::BTreeMap, env, ffi::OsString, fs, path, time::SystemTime};

use serde::{Deserialize, Serialize};
use tokio::process::Command;

const PROXIES: [&str; 8] = [
    "ALL_PROXY",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "NO_PROXY",
    "all_proxy",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];
const ROOTS: [&str; 2] = ["SSL_CERT_DIR", "SSL_CERT_FILE"];

/// Maps each environment variable to its value and, if the value names a file, to that file's
/// modification time. A value can contain a password, so it is never stored or printed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NetworkSettings(BTreeMap<String, (OsString, Option<SystemTime>)>);

impl NetworkSettings {
    pub(crate) fn of_this_process() -> Self {
        let variable = |name: &str| {
            let mut value = env::var_os(name)?;
            let mut modified = None;
            if ROOTS.contains(&name) {
                // Make the path absolute, because the cluster's process has a different working
                // directory.
                value = path::absolute(&value).map_or(value, Into::into);
                modified = fs::metadata(&value).and_then(|it| it.modified()).ok();
            }
            Some((name.to_owned(), (value, modified)))
        };
        Self(names().filter_map(variable).collect())
    }

    /// The names of the variables that are set.
    pub(crate) fn variables(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// The names of the variables that differ.
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
        let differing = names().filter(|it| self.0.get(*it) != other.0.get(*it));
        differing.map(str::to_owned).collect()
    }

    pub(crate) fn apply(&self, command: &mut Command) {
        for name in names() {
            match self.0.get(name) {
                Some((value, _)) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
    }
}

fn names() -> impl Iterator<Item = &'static str> {
    PROXIES.into_iter().chain(ROOTS)
}
