//! Work outside the sandbox on files and directories that an earlier run may have prepared.

use std::{
    env,
    fs::{self, File},
    io::{self, Write},
    os::{fd::OwnedFd, unix::fs::symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub use crate::{git::http_url, hiding::matches, paths::read_regular};
use crate::{
    paths::{read_up_to, resolve},
    sys::{
        fs::{open, path_of},
        process::limit_time,
    },
};

const TIMEOUT_SECONDS: u32 = 5;
const MAX_SETTINGS_BYTES: u64 = 64 << 20;

/// Where a path leads. `None` if a link in one of `projects` leads out of that project.
#[must_use]
pub fn follow(path: &Path, projects: &[PathBuf]) -> Option<PathBuf> {
    let resolved = resolve(path);
    (!resolved.leaves(projects)).then_some(resolved.path)
}

/// The first line that a program in `PATH` prints, if it succeeds. Programs in `projects` are
/// skipped, because `PATH` often has a project's `.venv/bin` or `node_modules/.bin`.
#[must_use]
pub fn first_line(program: &str, arguments: &[&str], projects: &[PathBuf]) -> Option<String> {
    let is_trusted = |path: &Path| {
        follow(path, projects).is_some_and(|it| !projects.iter().any(|dir| it.starts_with(dir)))
    };
    let path = env::var_os("PATH")?;
    let trusted = env::split_paths(&path).filter(|it| it.is_absolute() && is_trusted(it));
    let trusted = Vec::from_iter(trusted);
    let mut programs = trusted.iter().map(|it| it.join(program));
    let mut command = Command::new(programs.find(|it| it.is_file() && is_trusted(it))?);
    // A program can have put a FIFO in the place of a file.
    limit_time(&mut command, TIMEOUT_SECONDS);
    let output = (command.args(arguments))
        .env("PATH", env::join_paths(&trusted).ok()?)
        .stdin(Stdio::null())
        .output();
    let text = String::from_utf8(output.ok().filter(|it| it.status.success())?.stdout).ok()?;
    text.lines().next().map(str::to_owned)
}

/// A file in an agent's home. No symbolic link is followed, even while the agent runs.
pub struct HomeFile {
    /// Keeps `path` valid.
    _directory: OwnedFd,
    path: PathBuf,
}

impl HomeFile {
    /// Creates the directories above `relative`, in the place of any link or file.
    pub fn at(home: &Path, relative: &Path) -> io::Result<Self> {
        let mut directory = open(None, &resolve(home).path)?;
        for name in relative.parent().into_iter().flatten() {
            let entry = path_of(&directory).join(name);
            if !entry.symlink_metadata().is_ok_and(|it| it.is_dir()) {
                let _ = fs::remove_file(&entry);
                let _ = fs::create_dir(&entry);
            }
            directory = open(Some(&directory), Path::new(name))?;
        }
        let name = relative.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self {
            path: path_of(&directory).join(name),
            _directory: directory,
        })
    }

    pub fn read(&self) -> io::Result<Vec<u8>> {
        read_up_to(&self.path, MAX_SETTINGS_BYTES)
    }

    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.replace(|it| File::create_new(it)?.write_all(bytes))
    }

    pub fn link(&self, target: &Path) -> io::Result<()> {
        self.remove_directory()?;
        self.replace(|it| symlink(target, it))
    }

    /// Removes a directory of this name, such as an earlier mount point, or sets it aside if it has files.
    pub fn remove_directory(&self) -> io::Result<()> {
        match self.path.symlink_metadata().is_ok_and(|it| it.is_dir()) {
            true => fs::remove_dir(&self.path).or_else(|_| self.set_aside()),
            false => Ok(()),
        }
    }

    /// Adds `.previous` to the name.
    pub fn set_aside(&self) -> io::Result<()> {
        fs::rename(&self.path, self.path.with_added_extension("previous"))
    }

    fn replace(&self, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let staged = (self.path).with_added_extension(format!("{}.new", std::process::id()));
        let _ = fs::remove_file(&staged);
        let replaced = create(&staged).and_then(|()| fs::rename(&staged, &self.path));
        replaced.inspect_err(|_| drop(fs::remove_file(&staged)))
    }
}
