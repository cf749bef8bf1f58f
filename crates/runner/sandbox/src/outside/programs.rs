//! Starts the user's programs outside the sandbox. Always use [`Writable::command`] for that.
//!
//! Such a program is often a version manager's shim. A shim reads settings from the working
//! directory, from environment variables and from linked files, and runs the commands in them. So
//! none of those may lead to a path that an agent can write to.

use std::{
    env,
    ffi::{OsStr, OsString},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use super::Writable;
use crate::{
    paths::resolve,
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
        let search = Vec::from_iter(
            env::split_paths(&env::var_os("PATH").unwrap_or_default())
                .filter(|it| it.is_absolute() && !self.is_reached_by(it)),
        );
        let mut programs = search.iter().map(|it| it.join(&program));
        let is_executable =
            |it: &Path| (it.metadata()).is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0);
        let program = programs.find(|it| is_executable(it) && !self.is_reached_by(it))?;
        let variables = env::vars_os().filter_map(|(name, it)| Some((name, self.filtered(&it)?)));
        let mut command = Command::new(program);
        (command.env_clear().envs(variables))
            .env("PATH", env::join_paths(search).ok()?)
            .env("PWD", "/")
            .current_dir("/")
            .stdin(Stdio::null());
        Some(command)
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
        let in_path = self.command("git");
        let is_other =
            in_path.is_some_and(|it| resolve(it.get_program().as_ref()).path != *SYSTEM_GIT);
        let core = is_other.then(|| self.first_line("git", &["--exec-path"]));
        let own = core.flatten().map(|it| Path::new(&it).join("git"));
        (own.into_iter().chain([SYSTEM_GIT.into()])).find(|it| self.command(it).is_some())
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
    fn is_reached_by(&self, path: &Path) -> bool {
        let resolved = resolve(path);
        self.contains(&resolved.path) || resolved.links.iter().any(|it| self.contains(&it.0))
    }

    /// Removes the agent-writable paths from a variable's colon-separated value. Returns `None`, to
    /// drop the variable, if nothing is left or such a path appears in another form, as in
    /// `NODE_OPTIONS=--require=PATH`.
    fn filtered(&self, value: &OsStr) -> Option<OsString> {
        let is_reached = |bytes: &[u8]| {
            bytes.starts_with(b"/") && self.is_reached_by(OsStr::from_bytes(bytes).as_ref())
        };
        let entries = value.as_bytes().split(|it| *it == b':');
        let kept = Vec::from_iter(entries.filter(|it| !is_reached(it))).join(&b':');
        let mut words = kept.split(|it| b" \t\n=,;'\"".contains(it));
        let is_clean = !words.any(is_reached) && kept.is_empty() == value.is_empty();
        is_clean.then(|| OsStr::from_bytes(&kept).to_owned())
    }
}

/// The first line that a command prints, if it succeeds in time.
pub fn first_line(command: &mut Command) -> Option<String> {
    // Limit the time, because the command would hang if an agent has replaced a file that it reads
    // with a FIFO.
    limit_time(command, TIMEOUT_SECONDS);
    let output = command.output().ok().filter(|it| it.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.lines().next().map(str::to_owned)
}
