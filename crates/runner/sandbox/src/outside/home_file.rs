//! Changes files in an agent's home directory.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::{fd::OwnedFd, unix::fs::symlink},
    path::{Path, PathBuf},
};

use crate::{
    paths::{is_real_directory, read_up_to, resolve},
    sys::fs::{open, path_of},
};

const MAX_SETTINGS_BYTES: u64 = 64 << 20;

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
            if !is_real_directory(&entry) {
                // Another run may do the same meanwhile. `open` fails if the directory is missing.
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
        self.replace(|staged| File::create_new(staged)?.write_all(bytes))
    }

    pub fn link(&self, target: &Path) -> io::Result<()> {
        self.remove_directory()?;
        self.replace(|staged| symlink(target, staged))
    }

    /// Removes a directory of this name, such as an earlier mount point, or sets it aside if it has files.
    pub fn remove_directory(&self) -> io::Result<()> {
        match is_real_directory(&self.path) {
            true => fs::remove_dir(&self.path).or_else(|_| self.set_aside()),
            false => Ok(()),
        }
    }

    /// Adds `.previous` to the name.
    pub fn set_aside(&self) -> io::Result<()> {
        fs::rename(&self.path, self.path.with_added_extension("previous"))
    }

    fn replace(&self, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let extension = format!("{}.new", std::process::id());
        let staged = self.path.with_added_extension(extension);
        // `create` fails if a leftover cannot be removed.
        let _ = fs::remove_file(&staged);
        let replaced = create(&staged).and_then(|()| fs::rename(&staged, &self.path));
        replaced.inspect_err(|_| drop(fs::remove_file(&staged)))
    }
}
