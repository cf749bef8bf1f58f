//! The `chancery` binary, run as an operator runs it.

use std::{
    ffi::OsString,
    fs::File,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use serde_json::Value;

/// The environment variable that names another binary for benchmarks to measure.
const MEASURED: &str = "CHANCERY_MEASURED";

/// The commands that the state machine declares as stops. A test of the internals compares the two.
pub const STOPS: [&str; 8] = [
    "END_INSTANCE",
    "REMOVE_POOL",
    "REVOKE_EPOCH",
    "REVOKE_HELD",
    "REVOKE_ISSUER",
    "REVOKE_NODE",
    "REVOKE_TOKEN",
    "SUSPEND",
];

/// A build of `chancery`, run as an operator runs it.
#[derive(Debug, Clone)]
pub struct Build {
    path: PathBuf,
    environment: Vec<(&'static str, OsString)>,
}

impl Build {
    /// The build that was made with the tests.
    #[must_use]
    pub fn this() -> Self {
        Self::at(binary())
    }

    /// Uses the `chancery` binary at `path`.
    #[must_use]
    pub const fn at(path: PathBuf) -> Self {
        Self {
            path,
            environment: Vec::new(),
        }
    }

    /// Adds an environment variable for this build's commands and nodes.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Into<OsString>) -> Self {
        self.environment.push((name, value.into()));
        self
    }

    /// Like [`Self::with`], for several variables.
    #[must_use]
    pub fn with_all(mut self, all: impl IntoIterator<Item = (&'static str, OsString)>) -> Self {
        self.environment.extend(all);
        self
    }

    /// The extra environment variables of this build's commands and nodes.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, &OsString)> {
        self.environment.iter().map(|(name, value)| (*name, value))
    }

    /// The path of the binary.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Runs a command, and returns its output.
    #[must_use]
    pub fn run(&self, directory: &Path, arguments: &[&str]) -> Output {
        Command::new(&self.path)
            .args(arguments)
            .current_dir(directory)
            .envs(self.environment())
            .env_remove("CHANCERY_PROFILE")
            .output()
            .unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    ///
    /// # Panics
    /// When it fails, with its output.
    pub fn succeed(&self, directory: &Path, arguments: &[&str]) -> Output {
        let output = self.run(directory, arguments);
        assert!(
            output.status.success(),
            "chancery {} failed: {}{}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr),
            String::from_utf8_lossy(&output.stdout)
        );
        output
    }
}

/// The binary that was built with the tests, unless `CHANCERY_MEASURED` names another.
#[must_use]
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os(MEASURED).filter(|path| !path.is_empty()) {
        return path.into();
    }
    chancery_testing::chancery_binary()
}

/// Runs a command of this build, and returns its output.
#[must_use]
pub fn run(directory: &Path, arguments: &[&str]) -> Output {
    Build::this().run(directory, arguments)
}

/// Runs a command of this build that must succeed, and returns its JSON output.
///
/// # Panics
/// When it fails, with its output.
#[must_use]
pub fn json(directory: &Path, arguments: &[&str]) -> Value {
    let arguments = [arguments, &["--output", "json"]].concat();
    let output = Build::this().succeed(directory, &arguments);
    serde_json::from_slice(&output.stdout).unwrap_or(Value::Null)
}

/// Runs a command of this build that must succeed.
///
/// # Panics
/// When it fails, with its output.
pub fn succeed(directory: &Path, arguments: &[&str]) {
    Build::this().succeed(directory, arguments);
}

/// Writes a new file that only its owner can read, as the binary requires of secrets.
pub fn write_secret(path: &Path, text: &str) {
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    file.unwrap().write_all(text.as_bytes()).unwrap();
}
