//! The files of a development cluster.

use std::path::{Path, PathBuf};

use chancery_admin::Failure;
use chancery_admission::JOIN_BUNDLE_FILE;
use chancery_machine::Disk;
use chancery_provision::{node::CONFIG_FILE, serve::unusable};
use chancery_server::Config;

/// Keeps the keys out of a project's repository. `*` would also ignore the user's own files.
const GITIGNORE: &str = "/.gitignore\n/ca/\n/dev-node-*\n/dev-upstream-ca.pem\n/dev.json\n/dev.log\n/dev.pid\n\
    /gateway/\n/gateway.log\n/node/\n/node.admission.json\n/profile/\n";

/// The directory of a development cluster. A temporary one is removed when the process ends.
pub(crate) struct DevDirectory {
    pub(crate) path: PathBuf,
    temporary: bool,
}

impl DevDirectory {
    pub(crate) fn of(given: Option<&Path>) -> Result<Self, Failure> {
        if let Some(given) = given {
            let path = std::path::absolute(given).map_err(Failure::local)?;
            return Ok(Self {
                path,
                temporary: false,
            });
        }
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(Failure::local)?;
        let mut home = std::env::temp_dir();
        if home.as_os_str().is_empty() {
            home.push("/tmp");
        }
        let path = home.join(format!("chancery-dev-{}", hex::encode(random)));
        Ok(Self {
            path,
            temporary: true,
        })
    }

    pub(crate) fn create(&self) -> Result<(), Failure> {
        chancery_files::managed::create_private_directory(&self.path)?;
        let ignore = self.path.join(".gitignore");
        if !ignore.exists() {
            std::fs::write(ignore, GITIGNORE).map_err(Failure::local)?;
        }
        Ok(())
    }

    pub(crate) fn node(&self, number: u16) -> PathBuf {
        match number {
            1 => self.path.join("node"),
            _ => self.path.join(format!("dev-node-{number}")),
        }
    }

    pub(crate) fn node_count(&self) -> u16 {
        let missing =
            (1..u16::MAX).find(|number| !self.node(*number).join(JOIN_BUNDLE_FILE).exists());
        missing.map_or(0, |number| number - 1)
    }

    pub(crate) fn join_bundle(&self, number: u16) -> PathBuf {
        self.node(number).with_extension("admission.json")
    }

    pub(crate) fn log(&self, number: u16) -> PathBuf {
        self.node(number).with_extension("log")
    }

    pub(crate) fn config(&self, number: u16) -> Result<Config, Failure> {
        let file = self.node(number).join(CONFIG_FILE);
        // A copy of a development directory uses its own files, not those of the original.
        let config = Config::from_file_in_place(&file);
        let mut config = config.map_err(|error| unusable(&file, error))?;
        // The disk is not the cluster's own, so the logs do not grow with it.
        for keep_bytes in [&mut config.records.keep_bytes, &mut config.calls.keep_bytes] {
            keep_bytes.get_or_insert(Disk::LEAST_LOG_BYTES);
        }
        Ok(config)
    }

    pub(crate) fn profile(&self) -> PathBuf {
        self.path.join("profile")
    }
}

impl Drop for DevDirectory {
    fn drop(&mut self) {
        if self.temporary {
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
