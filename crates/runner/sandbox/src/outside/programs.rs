//! Starts the user's programs outside the sandbox. Always use [`Writable::command`] for that.
//!
//! Such a program is often a version manager's shim. A shim reads settings from the working
//! directory, from environment variables and from linked files, and runs the commands in them. So
//! none of those may lead to a path that an agent can write to.

use std::{
    env,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use super::Writable;
use crate::{
    paths::{is_executable, resolve},
    sys::process::{hide_paths, limit_time},
};

const TIMEOUT_SECONDS: u32 = 5;
const SYSTEM_GIT: &str = "/usr/bin/git";
/// The directory of Snap programs. They run without agent-writable paths being hidden. Hiding needs
/// a user namespace, and Snap's set-user-ID launcher does not work in one.
const SNAPS: &str = "/snap/bin";

impl Writable {
    /// Builds a command for a program that is in `PATH` or has an absolute path. It starts in `/`.
    /// Neither the program's path nor any of its environment variables leads to a path that an
    /// agent can write to. `None` if no such program is found.
    #[must_use]
    pub fn command(&self, program: impl AsRef<Path>) -> Option<Command> {
        let directories = self.trusted_path_entries();
        let mut command = Command::new(self.find_program(program.as_ref(), &directories)?);
        command.env_clear();
        for (name, value) in env::vars_os() {
            if let Some(value) = self.without_writable_paths(&value) {
                command.env(name, value);
            }
        }
        command.env("PATH", env::join_paths(directories).ok()?);
        command.env("PWD", "/");
        command.current_dir("/");
        command.stdin(Stdio::null());
        Some(command)
    }

    /// The absolute directories in `PATH` that no agent can change.
    fn trusted_path_entries(&self) -> Vec<PathBuf> {
        let path = env::var_os("PATH").unwrap_or_default();
        env::split_paths(&path)
            .filter(|directory| directory.is_absolute() && !self.is_changeable(directory))
            .collect()
    }

    /// The first executable of this name that no agent can change.
    fn find_program(&self, name: &Path, directories: &[PathBuf]) -> Option<PathBuf> {
        directories
            .iter()
            .map(|directory| directory.join(name))
            .find(|program| is_executable(program) && !self.is_changeable(program))
    }

    /// Like [`Self::command`], but every path that an agent can write to appears empty to the
    /// program. The exception is a Snap program, which cannot run in a user namespace.
    #[must_use]
    pub fn hidden_command(&self, program: &str) -> Option<Command> {
        let mut command = self.command(program)?;
        if !self.since.is_empty() && !Path::new(command.get_program()).starts_with(SNAPS) {
            hide_paths(&mut command, self.directories()).ok()?;
        }
        Some(command)
    }

    /// Runs `program` with [`Self::hidden_command`], and returns its first line if it succeeds in time.
    #[must_use]
    pub fn first_line(&self, program: &str, arguments: &[&str]) -> Option<String> {
        first_line(self.hidden_command(program)?.args(arguments))
    }

    /// Returns the path of the user's real git binary, bypassing any version manager's shim. A shim
    /// is safe to run only with the project hidden, as in [`Self::first_line`], but git must be
    /// able to read the project.
    #[must_use]
    pub fn find_git(&self) -> Option<PathBuf> {
        if let Some(in_path) = self.command("git")
            && resolve(in_path.get_program().as_ref()).path != *SYSTEM_GIT
            && let Some(exec_path) = self.first_line("git", &["--exec-path"])
        {
            let git = Path::new(&exec_path).join("git");
            if self.command(&git).is_some() {
                return Some(git);
            }
        }
        self.command(SYSTEM_GIT).map(|_| SYSTEM_GIT.into())
    }

    /// Builds a command that runs `program`, the result of [`Self::find_git`], in `directory`. An
    /// agent may have written that directory's git settings, so use only subcommands that never
    /// execute a command from those settings.
    #[must_use]
    pub fn git(&self, program: &Path, directory: &Path) -> Option<Command> {
        let mut command = self.command(program)?;
        command.arg("-C").arg(directory);
        Some(command)
    }

    /// Whether an agent can write to `path`, or to any symbolic link that is followed to resolve
    /// it.
    fn is_changeable(&self, path: &Path) -> bool {
        resolve(path).steps().any(|step| self.contains(step))
    }

    /// Removes the agent-writable paths from a variable's colon-separated value. Returns `None`, to
    /// drop the variable, if nothing is left or such a path appears in another form, as in
    /// `NODE_OPTIONS=--require=PATH`.
    fn without_writable_paths(&self, value: &OsStr) -> Option<OsString> {
        let mut entries = Vec::from_iter(value.as_bytes().split(|byte| *byte == b':'));
        entries.retain(|entry| !self.names_changeable_path(entry));
        let kept = entries.join(&b':');
        if kept.is_empty() && !value.is_empty() {
            return None;
        }
        for word in kept.split(|byte| b" \t\n=,;'\"".contains(byte)) {
            if self.names_changeable_path(word) {
                return None;
            }
        }
        Some(OsStr::from_bytes(&kept).to_owned())
    }

    fn names_changeable_path(&self, word: &[u8]) -> bool {
        word.starts_with(b"/") && self.is_changeable(OsStr::from_bytes(word).as_ref())
    }
}

/// The first line that a command prints, if it succeeds in time.
pub fn first_line(command: &mut Command) -> Option<String> {
    // Limit the time, because the command would hang if an agent has replaced a file that it reads
    // with a FIFO.
    limit_time(command, TIMEOUT_SECONDS);
    let output = command.output().ok()?;
    if !output.status.success() {
        return None;
    }
    let text = String::from_utf8(output.stdout).ok()?;
    text.lines().next().map(str::to_owned)
}
