//! What a development cluster remembers of its last start.

use std::{fs, path::Path};

use chancery_admin::Failure;
use chancery_files::managed::replace_public;
use serde::{Deserialize, Serialize};

const FILE: &str = "dev.json";
/// A copy of the certificates of `--upstream-ca`, whose files may be gone at the next start.
pub(crate) const ROOTS_FILE: &str = "dev-upstream-ca.pem";
const RELEASE: &str = env!("CARGO_PKG_VERSION");

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Remembered {
    release: String,
    /// The gateway's options, except `--upstream-ca`.
    pub(crate) options: Vec<String>,
    pub(crate) has_roots: bool,
    pub(crate) is_started_by_user: bool,
}

impl Remembered {
    pub(crate) fn load(directory: &Path) -> Self {
        let bytes = fs::read(directory.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub(crate) fn save(&mut self, directory: &Path) -> Result<(), Failure> {
        RELEASE.clone_into(&mut self.release);
        if *self != Self::load(directory) {
            let bytes = serde_json::to_vec(self).map_err(Failure::local)?;
            replace_public(&directory.join(FILE), &bytes)?;
        }
        Ok(())
    }

    /// Only an older release is replaced, so that two installed ones do not keep restarting each other.
    pub(crate) fn is_older(&self) -> bool {
        let numbers = |it: &str| Vec::from_iter(it.split('.').map(|it| it.parse::<u32>().ok()));
        numbers(&self.release) < numbers(RELEASE)
    }
}
