//! Builds the file system that a [`Layout`] describes.
//!
//! Another run may be changing the private home or the working directory meanwhile. So each mount
//! point is opened relative to the mount that contains it, and no symbolic link is followed.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::{
        fd::OwnedFd,
        unix::fs::{MetadataExt, PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use crate::{
    Error,
    error::Context,
    layout::{EMPTY_FILE, Layout, Mount},
    paths::{children, read_regular},
    sys::fs::{
        attach, bind, create, enter_mounts, open, path_of, pivot, set_read_only, unshare_mounts,
    },
    system::User,
};

/// Gives this process, which must be inside the PID namespace, its new root.
pub(crate) fn enter(layout: &Layout, user: &User) -> Result<(), Error> {
    unshare_mounts().during("creating a mount namespace")?;
    let mut builder = Builder::new().during("creating the root directory")?;
    builder.mount_proc(user).during("mounting /proc")?;
    for (path, mount) in &layout.mounts {
        match builder.add(path, mount, layout) {
            // It was removed after the search.
            Err(error) if error.kind() == ErrorKind::NotFound && !path.exists() => {}
            added => added.at(path)?,
        }
    }
    builder.finish().during("changing the root directory")
}

/// Lets the monitor act in the program's mount namespace.
pub(crate) struct Namespaces {
    pub(crate) own: OwnedFd,
    pub(crate) inside: OwnedFd,
}

impl Namespaces {
    pub(crate) fn current() -> io::Result<OwnedFd> {
        File::open("/proc/self/ns/mnt").map(OwnedFd::from)
    }

    fn inside<T>(&self, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        enter_mounts(&self.inside)?;
        let outcome = act();
        if enter_mounts(&self.own).is_err() {
            // The program dies too, and the next run finishes the journal.
            std::process::exit(1);
        }
        outcome
    }

    /// Makes a file or a directory read-only for the running program.
    pub(crate) fn protect(&self, path: &Path) -> io::Result<()> {
        self.inside(|| {
            let directory = open(None, path)?;
            attach(&read_only(&directory)?, &directory)
        })
    }

    /// Hides a file or a directory from the running program.
    pub(crate) fn hide(&self, path: &Path) -> io::Result<()> {
        let is_directory = path.symlink_metadata()?.is_dir();
        self.inside(|| {
            let cover = match is_directory {
                true => empty_directory()?,
                false => bind(&open(None, Path::new(EMPTY_FILE))?)?,
            };
            set_read_only(&cover, false)?;
            attach(&cover, &open(None, path)?)
        })
    }

    /// Returns the entries of `directory` in the sandbox that do not exist on the host, or have
    /// different content there.
    pub(crate) fn changed_in(&self, directory: &Path) -> Vec<PathBuf> {
        let digests = || {
            let mut digests = Vec::new();
            for file in children(directory) {
                digests.push((read_regular(&file).ok().map(Sha256::digest), file));
            }
            digests
        };
        // The result is only for a warning: the sandbox's copy is discarded in any case.
        let inside = self.inside(|| Ok(digests())).unwrap_or_default();
        let outside = digests();
        let changed = inside.into_iter().filter(|entry| !outside.contains(entry));
        changed.map(|(_, file)| file).collect()
    }
}

/// An attached mount.
struct Parent<'a> {
    path: &'a Path,
    kind: &'a Mount,
    mount: OwnedFd,
}

struct Builder<'a> {
    /// Like a hidden directory, it becomes read-only once its mount points exist.
    root: Parent<'a>,
    /// The mounts that contain the latest path, outermost first.
    parents: Vec<Parent<'a>>,
    /// Holds generated files. `/proc` covers it.
    scratch: OwnedFd,
    files: usize,
}

impl<'a> Builder<'a> {
    fn new() -> io::Result<Self> {
        let path = Path::new("/");
        let kind = &Mount::Hidden;
        let root = Parent {
            path,
            kind,
            mount: empty_directory()?,
        };
        // Absolute paths still start at the previous root, which is below this one.
        attach(&root.mount, &open(None, path)?)?;
        let scratch = root.mount_point(Path::new("/proc"), true)?;
        Ok(Self {
            root,
            parents: Vec::new(),
            scratch,
            files: 0,
        })
    }

    fn mount_proc(&mut self, user: &User) -> io::Result<()> {
        let proc = create(c"proc", &[])?;
        attach(&proc, &self.scratch)?;
        if !user.is_root {
            return Ok(());
        }
        // Root could change its cgroup through a new mount. The limit is this user namespace's.
        fs::write(path_of(&proc).join("sys/user/max_cgroup_namespaces"), "0")?;
        // Covering these also makes the kernel refuse a further, uncovered /proc.
        for entry in fs::read_dir(path_of(&proc))? {
            let entry = entry?;
            let name = entry.file_name();
            let metadata = entry.metadata()?;
            if metadata.is_symlink() || name.as_encoded_bytes().iter().all(u8::is_ascii_digit) {
                continue;
            }
            let target = open(Some(&proc), Path::new(&name))?;
            let cover = match metadata.is_file() && metadata.mode() & 0o004 == 0 {
                true => self.file("")?,
                false => read_only(&target)?,
            };
            attach(&cover, &target)?;
        }
        Ok(())
    }

    fn add(&mut self, path: &'a Path, kind: &'a Mount, layout: &Layout) -> io::Result<()> {
        self.leave_for(path)?;
        let mount = match kind {
            Mount::ReadOnly if self.parent().kind == kind => return Ok(()),
            Mount::Link(target) => return self.parent().link(path, target),
            Mount::ReadOnly => read_only(&open(None, path)?)?,
            Mount::Replaced(source) => read_only(&open(None, source)?)?,
            Mount::Writable => {
                self.pin(path, layout)?;
                bind(&open(None, path)?)?
            }
            Mount::Home(source) => bind(&open(None, source)?)?,
            Mount::Text(text) => self.file(text)?,
            Mount::Temporary => create(c"tmpfs", &[])?,
            Mount::Scratch(name, text) => {
                let directory = empty_directory()?;
                fs::write(path_of(&directory).join(name), text)?;
                directory
            }
            Mount::Copy => copy_of(&open(None, path)?)?,
            Mount::Terminals => create(c"devpts", &[(c"ptmxmode", c"666"), (c"mode", c"620")])?,
            Mount::Hidden if path.is_dir() => empty_directory()?,
            Mount::Hidden => self.file("")?,
        };
        attach(
            &mount,
            &self.parent().mount_point(path, is_directory(&mount))?,
        )?;
        self.parents.push(Parent { path, kind, mount });
        Ok(())
    }

    /// A mount point cannot be renamed, through any mount of the namespace. The pins go on a copy
    /// of the directory that is then covered, so that files can still move across them.
    fn pin(&mut self, directory: &Path, layout: &Layout) -> io::Result<()> {
        let pinned = layout.pinned.iter().rev().filter(|path| *path != directory);
        let pinned: Vec<_> = pinned
            .filter_map(|path| path.strip_prefix(directory).ok())
            .collect();
        if pinned.is_empty() {
            return Ok(());
        }
        let copy = read_only(&open(None, directory)?)?;
        attach(&copy, &self.parent().mount_point(directory, true)?)?;
        for path in pinned {
            let target = match open(Some(&copy), path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            match is_directory(&target) {
                true => attach(&empty_directory()?, &target)?,
                false => attach(&self.file("")?, &target)?,
            }
        }
        Ok(())
    }

    /// A detached, read-only mount of a new file.
    fn file(&mut self, text: impl AsRef<[u8]>) -> io::Result<OwnedFd> {
        self.files += 1;
        let name = self.files.to_string();
        let path = path_of(&self.scratch).join(&name);
        fs::write(&path, text)?;
        // ssh refuses a file that the group can write.
        fs::set_permissions(path, fs::Permissions::from_mode(0o644))?;
        read_only(&open(Some(&self.scratch), Path::new(&name))?)
    }

    fn parent(&self) -> &Parent<'a> {
        self.parents.last().unwrap_or(&self.root)
    }

    /// Completes the mounts that do not contain `path`.
    fn leave_for(&mut self, path: &Path) -> io::Result<()> {
        while let Some(left) = self.parents.pop_if(|parent| !path.starts_with(parent.path)) {
            if *left.kind == Mount::Hidden {
                set_read_only(&left.mount, false)?;
            }
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.leave_for(self.root.path)?;
        set_read_only(&self.root.mount, false)?;
        pivot(&self.root.mount)
    }
}

impl Parent<'_> {
    /// Whether it belongs to the sandbox. Nothing is created or removed in any other mount.
    const fn is_private(&self) -> bool {
        matches!(
            self.kind,
            Mount::Copy | Mount::Hidden | Mount::Home(_) | Mount::Temporary
        )
    }

    fn mount_point(&self, path: &Path, is_directory: bool) -> io::Result<OwnedFd> {
        let mut names = path.iter().skip(self.path.iter().count()).peekable();
        let mut current = self.mount.try_clone()?;
        while let Some(name) = names.next() {
            if self.is_private() {
                let entry = path_of(&current).join(name);
                let needs_directory = is_directory || names.peek().is_some();
                // An earlier run may have left anything here. A missing entry is not removed, because
                // a concurrent run may be creating it.
                let found = entry.symlink_metadata();
                if found.is_ok_and(|found| found.is_symlink() || found.is_dir() != needs_directory)
                {
                    clear(&entry);
                }
                unless_present(match needs_directory {
                    true => fs::create_dir(entry),
                    false => File::create_new(entry).map(drop),
                })?;
            }
            current = open(Some(&current), Path::new(name))?;
        }
        Ok(current)
    }

    fn link(&self, path: &Path, target: &Path) -> io::Result<()> {
        if !self.is_private() {
            return Ok(());
        }
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return Ok(());
        };
        let parent = self.mount_point(parent, true)?;
        let entry = path_of(&parent).join(name);
        if entry.symlink_metadata().is_ok()
            && !entry.read_link().is_ok_and(|actual| actual == target)
        {
            clear(&entry);
        }
        unless_present(symlink(target, entry))
    }
}

/// Removes what an earlier run has left in a private directory. A concurrent run may have done so
/// already. An entry that stays is never followed, so at worst the mount on it fails.
fn clear(entry: &Path) {
    let _ = fs::remove_file(entry).or_else(|_| fs::remove_dir(entry));
}

fn unless_present(created: io::Result<()>) -> io::Result<()> {
    match created {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

fn empty_directory() -> io::Result<OwnedFd> {
    create(c"tmpfs", &[(c"mode", c"755")])
}

fn copy_of(directory: &OwnedFd) -> io::Result<OwnedFd> {
    let mount = empty_directory()?;
    for entry in fs::read_dir(path_of(directory))? {
        let entry = entry?;
        // The copy lacks links, subdirectories and unreadable files. The originals stay protected.
        if let Ok(content) = read_regular(&entry.path()) {
            let copy = path_of(&mount).join(entry.file_name());
            fs::write(&copy, content)?;
            fs::set_permissions(copy, entry.metadata()?.permissions())?;
        }
    }
    Ok(mount)
}

fn read_only(source: &OwnedFd) -> io::Result<OwnedFd> {
    let mount = bind(source)?;
    set_read_only(&mount, true)?;
    Ok(mount)
}

fn is_directory(file: &OwnedFd) -> bool {
    path_of(file).is_dir()
}
