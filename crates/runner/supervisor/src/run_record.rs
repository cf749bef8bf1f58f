//! The directory in which a run says what it is, and what to clean up if it is killed.
//!
//! The run locks a file there for as long as it lives. No isolated program can see the directory.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use chancery_admin::{
    Failure,
    directories::{self, RUN_LOCK},
};
use chancery_files::{durable, managed::create_private_directory};
use serde::{Deserialize, Serialize};

use crate::{
    RunOptions,
    instance_dir::{open_lock_file, run_id, temporary_parents},
};

const DESCRIPTION_FILE: &str = "run.json";
const JOURNAL_FILE: &str = "journal.json";

/// What a run writes about itself before it creates a key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    /// Empty if an identity provider determines it.
    pub(crate) agent: String,
    pub(crate) directory: String,
    pub(crate) is_isolated: bool,
    pub(crate) is_exclusive: bool,
    pub(crate) temporary_parents: Vec<OsString>,
}

/// The directory of any run.
pub(crate) struct RunDirectory(pub(crate) PathBuf);

/// This process's directory. Dropping it removes the directory, unless a journal is left.
pub(crate) struct RunRecord {
    pub(crate) directory: RunDirectory,
    _lock: File,
}

impl RunDirectory {
    pub(crate) fn all() -> Vec<Self> {
        let entries = directories::runs().and_then(|it| it.read_dir().ok());
        let paths = entries.into_iter().flatten().flatten().map(|it| it.path());
        paths.filter(|it| it.is_dir()).map(Self).collect()
    }

    pub(crate) fn id(&self) -> String {
        self.0
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    pub(crate) fn description(&self) -> Option<Description> {
        serde_json::from_slice(&fs::read(self.0.join(DESCRIPTION_FILE)).ok()?).ok()
    }

    pub(crate) fn journal(&self) -> PathBuf {
        self.0.join(JOURNAL_FILE)
    }

    /// Whether the run's process has ended. Ask only once it has a description.
    pub(crate) fn has_ended(&self) -> bool {
        File::open(self.0.join(RUN_LOCK)).map_or(true, |it| it.try_lock_shared().is_ok())
    }
}

impl RunRecord {
    pub(crate) fn create(options: &RunOptions) -> Result<Self, Failure> {
        let runs = directories::runs().ok_or_else(|| {
            Failure::usage("isolation needs a home directory")
                .next("set HOME to a directory that you own")
        })?;
        let path = runs.join(run_id()?);
        let description = Description {
            agent: options.enrolment.agent.clone().unwrap_or_default(),
            directory: env::current_dir()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned(),
            is_isolated: options.isolation.is_some(),
            is_exclusive: options.exclusive,
            temporary_parents: temporary_parents().into_iter().map(Into::into).collect(),
        };
        let remedy = "set XDG_STATE_HOME to a directory that you can write to";
        create_private_directory(&path).map_err(|error| Failure::local(error).next(remedy))?;
        let lock = describe(&path, &description).map_err(|error| {
            let _ = fs::remove_dir_all(&path);
            Failure::of_file(&path, error).next(remedy)
        })?;
        Ok(Self {
            directory: RunDirectory(path),
            _lock: lock,
        })
    }
}

/// Locks the directory, and then writes its description.
fn describe(directory: &Path, description: &Description) -> io::Result<File> {
    let lock = open_lock_file(&directory.join(RUN_LOCK))?;
    lock.lock()?;
    let path = directory.join(DESCRIPTION_FILE);
    let staged = path.with_added_extension("new");
    durable::replace(&path, &staged, durable::PRIVATE, |it| {
        Ok(serde_json::to_writer(it, description)?)
    })?;
    Ok(lock)
}

impl Drop for RunRecord {
    fn drop(&mut self) {
        if !self.directory.journal().exists() {
            let _ = fs::remove_dir_all(&self.directory.0);
        }
    }
}
