//! Searches shared directories for keys, sockets and git repositories.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, DirEntry},
    io::{self, ErrorKind},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileTypeExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

use crate::{
    Error, SandboxSpec,
    error::Context,
    layout::{Layout, Mount},
    paths::other_spelling,
    secrets::{self, Secret},
    sys,
};

/// The files below these are not examined, because that takes a system call for each.
const MANAGED: [&str; 3] = [".git", "node_modules", "site-packages"];
const SHALLOW_LEVELS: usize = 3;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scope {
    Whole,
    /// Every level, but no file's content.
    Directories,
    Shallow,
    /// That many levels, in which everything that other users cannot read is secret.
    System(usize),
}

#[derive(Default)]
pub(crate) struct Found {
    pub(crate) secrets: Vec<PathBuf>,
    /// The files among `secrets` that were recognized by their content.
    pub(crate) key_files: Vec<PathBuf>,
    pub(crate) possible_secrets: Vec<PathBuf>,
    /// The files that contain one of the API keys that `chancery run` has stored.
    pub(crate) api_keys: BTreeSet<PathBuf>,
    /// If this is `Some`, the search appends every file that it examines, even one whose content it
    /// does not read.
    pub(crate) files: Option<Vec<PathBuf>>,
    /// Sockets, FIFOs and devices, which work even on a read-only mount.
    pub(crate) endpoints: Vec<PathBuf>,
    pub(crate) git_directories: Vec<PathBuf>,
    /// Files and links named `.git`.
    pub(crate) git_pointers: Vec<PathBuf>,
    /// The first directory that could not be searched.
    pub(crate) error: Option<Error>,
}

impl Found {
    /// Searches `root`, except what the layout replaces or hides.
    pub(crate) fn search(
        &mut self,
        root: &Path,
        scope: Scope,
        layout: &Layout,
        plan: &SandboxSpec,
    ) {
        let (levels, is_system) = match scope {
            Scope::Whole | Scope::Directories => (usize::MAX, false),
            Scope::Shallow => (SHALLOW_LEVELS, false),
            Scope::System(levels) => (levels, true),
        };
        if scope == Scope::Whole {
            self.look_for_api_key(root, plan);
        }
        let mut pending = vec![(root.to_owned(), 1, scope == Scope::Whole)];
        while let Some((directory, level, examines_files)) = pending.pop() {
            let entries = list(&directory).at(&directory).unwrap_or_else(|error| {
                self.error.get_or_insert(error);
                Vec::new()
            });
            let names: Vec<_> = entries.iter().map(DirEntry::file_name).collect();
            let has = |name: &str| {
                names
                    .iter()
                    .any(|found| is_same_name(&directory, found, name))
            };
            let has_all = |list: &Vec<String>| list.iter().all(|name| has(name));
            if plan.secret_directories.iter().any(has_all) {
                self.secrets.push(directory.clone());
            }
            if has("HEAD") && (has("objects") && has("refs") || has("commondir")) {
                self.git_directories.push(directory.clone());
                self.look_for_api_key(&directory.join("config"), plan);
            }
            for (entry, name) in entries.iter().zip(&names) {
                let kind = match entry.file_type() {
                    Ok(kind) => kind,
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    Err(error) => {
                        self.error.get_or_insert(Error::of_path(&directory, &error));
                        continue;
                    }
                };
                if is_same_name(&directory, name, ".git") && !kind.is_dir() {
                    self.git_pointers.push(directory.join(".git"));
                } else if kind.is_symlink() {
                    // Its target is searched where it is shared, but may have a harmless name.
                    if examines_files {
                        self.possible_secrets.extend(secrets::linked_secret(entry));
                    }
                } else if is_system && layout.mounts.contains_key(&entry.path()) {
                    // It is shared or replaced on purpose.
                } else if is_system && is_private(entry) {
                    self.secrets.push(entry.path());
                } else if kind.is_dir() {
                    let path = entry.path();
                    let is_shared = layout.mounts.get(&path).is_none_or(Mount::is_shared);
                    let examines_files =
                        examines_files && !MANAGED.iter().any(|managed| name == managed);
                    if level < levels && is_shared {
                        pending.push((path, level + 1, examines_files));
                    }
                } else if !kind.is_file() {
                    self.endpoints.push(entry.path());
                } else if examines_files {
                    self.examine(entry, level, plan);
                }
            }
        }
    }

    fn examine(&mut self, file: &DirEntry, level: usize, plan: &SandboxSpec) {
        if let Some(files) = &mut self.files {
            files.push(file.path());
        }
        match secrets::examine(file, level, plan) {
            Some(Secret::Own) => {
                self.secrets.push(file.path());
                self.key_files.push(file.path());
            }
            Some(Secret::ApiKey) => drop(self.api_keys.insert(file.path())),
            Some(Secret::Possible) => self.possible_secrets.push(file.path()),
            None => {}
        }
    }

    pub(crate) fn look_for_api_key(&mut self, file: &Path, plan: &SandboxSpec) {
        if secrets::file_has_api_key(file, plan) {
            self.api_keys.insert(file.to_owned());
        }
    }

    /// Adds the sockets that are bound in this network namespace, wherever they are.
    pub(crate) fn add_bound_sockets(&mut self, layout: &Layout) -> Result<(), Error> {
        let table = Path::new("/proc/self/net/unix");
        for line in fs::read(table).at(table)?.split(|byte| *byte == b'\n') {
            let start = line.windows(2).position(|pair| pair == b" /");
            // A socket stays in the table after its file is deleted.
            if let Some(name) = start.and_then(|start| line.get(start + 1..))
                && let Ok(path) = fs::canonicalize(OsStr::from_bytes(name))
                && layout.is_visible(&path)
                && path
                    .metadata()
                    .is_ok_and(|file| file.file_type().is_socket())
            {
                self.endpoints.push(path);
            }
        }
        Ok(())
    }
}

/// Whether `name` leads to the entry `found`. The file system may ignore case.
fn is_same_name(directory: &Path, found: &OsString, name: &str) -> bool {
    found == name
        || found.eq_ignore_ascii_case(name)
            && other_spelling(&directory.join(name)).is_some()
            && directory.join(name).symlink_metadata().is_ok()
}

/// Whether other users cannot read a system file. Without metadata, the program cannot open it.
fn is_private(entry: &DirEntry) -> bool {
    entry.metadata().is_ok_and(|file| file.mode() & 0o005 == 0)
}

fn list(directory: &Path) -> io::Result<Vec<DirEntry>> {
    match fs::read_dir(directory).and_then(Iterator::collect) {
        Err(error) if is_out_of_reach(directory, &error) => Ok(Vec::new()),
        listed => listed,
    }
}

/// Whether an error in reading `path` shows that the program cannot read it either.
pub(crate) fn is_out_of_reach(path: &Path, error: &io::Error) -> bool {
    // In a user namespace, the kernel shows every other user as this one.
    const NOBODY: u32 = 65534;
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => true,
        // The program can change the mode of whatever is in the way, unless it is another user's.
        ErrorKind::PermissionDenied => {
            let obstacle = path.ancestors().find_map(|above| above.metadata().ok());
            let (user, _) = sys::process::user_and_group();
            obstacle.is_some_and(|obstacle| obstacle.uid() == NOBODY || obstacle.uid() != user)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::sys::fs::{open, path_of};

    fn sharing(directory: &Path) -> Layout {
        let mut layout = Layout::default();
        layout.mounts.insert(directory.to_owned(), Mount::Writable);
        layout
    }

    #[test]
    fn a_bound_socket_is_found_even_if_its_path_is_not_utf8() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().canonicalize().unwrap();
        let socket = directory.join(OsStr::from_bytes(b"caf\xe9.sock"));
        let _listener = UnixListener::bind(&socket).unwrap();
        let mut found = Found::default();
        found.add_bound_sockets(&sharing(&directory)).unwrap();
        assert_eq!(found.endpoints, [socket]);
    }

    #[test]
    fn a_file_that_cannot_be_read_may_be_a_secret_and_is_not_silently_left_visible() {
        let temporary = tempfile::tempdir().unwrap();
        let top = temporary.path().canonicalize().unwrap();
        // The directory's path is within `PATH_MAX`, and the file's is not.
        let mut directory = top.clone();
        while directory.as_os_str().len() < 3_900 {
            directory.push("d".repeat(100));
        }
        fs::create_dir_all(&directory).unwrap();
        let name = format!("{}.pem", "k".repeat(240));
        fs::write(
            path_of(&open(None, &directory).unwrap()).join(&name),
            "made-up",
        )
        .unwrap();

        let mut layout = sharing(&top);
        let mut found = Found::default();
        found.search(&top, Scope::Whole, &layout, &SandboxSpec::default());
        assert_eq!(found.possible_secrets, [directory.join(&name)]);
        assert!(layout.hide(&directory.join(name), []).is_err());
    }

    #[test]
    fn a_path_below_a_closed_directory_of_this_user_is_within_reach() {
        let temporary = tempfile::tempdir().unwrap();
        // Like a path below a closed directory, it has no metadata.
        let below = temporary.path().join("below");
        assert!(!is_out_of_reach(
            &below,
            &ErrorKind::PermissionDenied.into()
        ));
    }
}
