//! Decides what is at each path inside. Nothing is visible unless it is listed.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::OsString,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use crate::{
    Error, SandboxSpec,
    error::Context,
    git::{self, Git, Guard, Settings},
    hiding, journal,
    paths::{Identity, Resolved, identity, printable, resolve},
    scan::{Found, Scope},
    system::{self, User},
    toolchains,
};

/// Where services keep their keys, and how many levels are searched there.
const CONFIGURED: [(&str, usize); 3] = [
    ("/etc", usize::MAX),
    ("/opt", 3),
    ("/usr/local/etc", usize::MAX),
];

/// An empty file inside, which covers files that are hidden during the run.
pub(crate) const EMPTY_FILE: &str = "/.chancery/empty";

#[derive(Clone, PartialEq)]
pub(crate) enum Mount {
    ReadOnly,
    Writable,
    /// Another path's content, read-only.
    Replaced(PathBuf),
    /// Another directory, writable.
    Home(PathBuf),
    Text(Vec<u8>),
    /// A writable directory with one file, which is discarded.
    Scratch(&'static str, String),
    Link(PathBuf),
    Temporary,
    /// A writable copy of a directory's files, which is discarded.
    Copy,
    Terminals,
    /// An empty, read-only file or directory.
    Hidden,
}

impl Mount {
    /// Whether it shows what is at the same path outside.
    pub(crate) const fn is_shared(&self) -> bool {
        matches!(self, Self::ReadOnly | Self::Writable)
    }
}

/// Its paths lead through no symbolic link.
#[derive(Clone, Default)]
pub(crate) struct Layout {
    /// A directory sorts directly before its contents.
    pub(crate) mounts: BTreeMap<PathBuf, Mount>,
    /// Directories and links in writable directories that must not be renamed.
    pub(crate) pinned: BTreeSet<PathBuf>,
    /// What is protected inside writable directories.
    pub(crate) protected: BTreeMap<PathBuf, Identity>,
    /// The hidden paths whose content must not be read.
    pub(crate) secrets: BTreeSet<PathBuf>,
    /// Variables that the program needs.
    pub(crate) variables: Vec<(String, String)>,
    /// What the user should know before the program starts.
    pub(crate) messages: BTreeSet<String>,
}

impl Layout {
    pub(crate) fn new(
        plan: &SandboxSpec,
        user: &User,
        program: Option<&OsString>,
    ) -> Result<(Self, Guard), Error> {
        if let Some(view) = plan.view {
            return Ok((view.layout(plan, user), Guard::default()));
        }
        let mut layout = Self::default();
        layout.add_system(plan, user);
        let named = layout.add_named(plan)?;
        let mut programs = toolchains::share(&mut layout, plan, program).programs;
        let git = Git::new(plan);
        let settings = Settings::derive(&git, &mut layout, plan);
        programs.extend(settings.shared.iter().cloned());
        layout.make_read_only(&env::current_exe().at(Path::new("/proc/self/exe"))?);
        let mut credentials = Vec::new();
        for directory in &plan.credentials {
            credentials.push(layout.add_credentials(directory, &named)?);
        }
        let hidden = layout.hide_requested(plan, &named, &credentials)?;
        let mut found = layout.add_settings(plan, &hidden);
        // A cluster's other directories are usually near its profile.
        let near = hidden
            .iter()
            .flat_map(|path| path.ancestors().skip(1).take(2));
        let near = near.filter(|path| layout.is_visible(path) && !layout.is_writable(path));
        let roots = programs.iter().chain(&credentials).map(PathBuf::as_path);
        for root in roots.chain(near) {
            found.search(root, Scope::Shallow, &layout, plan);
        }
        // No program can have made those directories unreadable.
        found.error = None;
        for root in &named {
            found.search(root, Scope::Whole, &layout, plan);
        }
        for file in &plan.api_key_files {
            found.look_for_api_key(file, plan);
        }
        found.error.take().map_or(Ok(()), Err)?;
        found.add_bound_sockets(&layout)?;
        layout.hide_found(&found, &named, &credentials)?;
        hiding::hide_secrets(&mut layout, &found, &named, plan, &git)?;
        hiding::report(&mut layout, &found, &named, plan, &git);
        let others = journal::others(plan, &mut layout);
        let guard = Guard::new(&found, &mut layout, &git, settings.has_lfs, others);
        guard.check_configs(&mut layout, &named)?;
        git.report_timeout(&mut layout);
        settings.install(&mut layout, &guard, plan);
        Ok((layout, guard))
    }

    /// Hides the paths and patterns that the caller has listed, and returns their real paths.
    fn hide_requested(
        &mut self,
        plan: &SandboxSpec,
        named: &[PathBuf],
        credentials: &[PathBuf],
    ) -> Result<Vec<PathBuf>, Error> {
        let mut hidden = Vec::new();
        for given in [plan.hidden.clone(), hiding::expand(plan, self)].concat() {
            let real = resolve(&given).path;
            if !credentials.contains(&real) {
                self.hide(&given, named)?;
                // Toolchains in it are hidden too.
                self.mounts.retain(|path, mount| {
                    !mount.is_shared() || !path.starts_with(&real) || credentials.contains(path)
                });
            }
            hidden.push(real);
        }
        Ok(hidden)
    }

    /// Hides the keys and sockets that a search has found, except those that are shared on purpose.
    fn hide_found(
        &mut self,
        found: &Found,
        named: &[PathBuf],
        credentials: &[PathBuf],
    ) -> Result<(), Error> {
        for path in &found.secrets {
            let is_named = named.contains(path);
            let is_shared = credentials.contains(path) || is_named && path.is_file();
            if !is_shared {
                self.hide(path, is_named.then_some(path))?;
            }
        }
        for path in &found.endpoints {
            let is_own = credentials
                .iter()
                .any(|directory| path.parent() == Some(directory));
            if !named.contains(path) && !is_own {
                self.hide(path, [])?;
                // Its server may exit during the run.
                self.protected.remove(path);
                self.secrets.remove(path);
            }
        }
        Ok(())
    }

    /// Adds the copies of the user's settings files to the layout. Also searches the system's
    /// configuration directories, and returns what must be hidden in them.
    pub(crate) fn add_settings(&mut self, plan: &SandboxSpec, hidden: &[PathBuf]) -> Found {
        let mut found = Found::default();
        for (root, levels) in CONFIGURED {
            found.search(Path::new(root), Scope::System(levels), self, plan);
        }
        for (path, (original, text)) in &plan.copies {
            if !hidden.iter().any(|above| original.starts_with(above)) {
                self.add_copy(path, text);
            }
        }
        found
    }

    pub(crate) fn note(&mut self, text: &str) {
        const MAX_MESSAGES: usize = 20;
        if self.messages.len() < MAX_MESSAGES {
            self.messages.insert(printable(text));
        }
    }

    pub(crate) fn warn(&mut self, text: &str) {
        self.note(&format!("warning: {text}"));
    }

    /// The user's home directory, and the directory that takes its place.
    pub(crate) fn home(&self) -> Option<(&Path, &Path)> {
        self.mounts.iter().find_map(|(path, mount)| match mount {
            Mount::Home(private) => Some((&**path, &**private)),
            _ => None,
        })
    }

    /// Whether the program could have chosen where a path leads.
    pub(crate) fn is_changeable(&self, resolved: &Resolved) -> bool {
        resolved.steps().any(|step| self.is_writable(step))
    }

    fn add_credentials(&mut self, path: &Path, named: &[PathBuf]) -> Result<PathBuf, Error> {
        let resolved = resolve(path);
        let is_redirected = resolved.link_paths().any(|link| self.is_writable(link));
        if is_redirected || self.is_reserved(&resolved.path) || named.contains(&resolved.path) {
            return Err(Error::new(
                format_args!("`{}` cannot hold the program's credentials", path.display()),
                "use a directory that has no other purpose, and is not behind a symbolic link",
            ));
        }
        self.add(&resolved, Mount::ReadOnly);
        Ok(resolved.path)
    }

    /// Adds a file with the content `text` at `path` in the sandbox. Symbolic links in `path` are
    /// resolved only if they are visible inside the sandbox.
    fn add_copy(&mut self, path: &Path, text: &str) {
        let is_link = |above: &Path| matches!(self.mounts.get(above), Some(Mount::Link(_)));
        let resolved = match self.is_visible(path) || path.ancestors().any(is_link) {
            true => resolve(path),
            false => Resolved {
                path: path.to_owned(),
                links: Vec::new(),
            },
        };
        if !self.is_changeable(&resolved) {
            self.add(&resolved, Mount::Text(text.into()));
        }
    }

    pub(crate) fn add_system(&mut self, plan: &SandboxSpec, user: &User) {
        for path in system::DIRECTORIES.iter().map(Path::new) {
            if path.exists() {
                self.add(&resolve(path), Mount::ReadOnly);
            }
        }
        self.mounts.extend(system::devices());
        self.mounts
            .insert(EMPTY_FILE.into(), Mount::Text(Vec::new()));
        let temporary = system::TEMPORARY.map(PathBuf::from);
        for path in temporary.iter().chain(&plan.temporary) {
            self.add(&resolve(path), Mount::Temporary);
        }
        let texts = system::files(user)
            .into_iter()
            .map(|(path, text)| (path, Mount::Text(text)));
        let replaced = plan.replaced.iter();
        let replaced = replaced.map(|(path, by)| (path.clone(), Mount::Replaced(resolve(by).path)));
        for (path, mount) in replaced.chain(texts) {
            if path.exists() {
                self.add(&resolve(&path), mount);
            }
        }
        if let Some((home, private)) = &plan.home {
            self.add(&resolve(home), Mount::Home(resolve(private).path));
        }
    }

    /// Shares the paths that the user has chosen, and returns them.
    pub(crate) fn add_named(&mut self, plan: &SandboxSpec) -> Result<Vec<PathBuf>, Error> {
        let repository = git::outside_directory(&plan.directory);
        let writable = [&plan.directory]
            .into_iter()
            .chain(&repository)
            .chain(&plan.writable);
        let writable = writable.map(|path| (resolve(path), Mount::Writable));
        let readable = plan.readable.iter();
        let readable = readable.map(|path| (resolve(path), Mount::ReadOnly));
        let named = Vec::from_iter(writable.chain(readable));
        for (resolved, _) in &named {
            let path = &resolved.path;
            path.metadata().at(path)?;
            if self.is_reserved(path) {
                return Err(Error::new(
                    format_args!(
                        "`{}` cannot be shared: it may hold your credentials, or other agents'",
                        path.display()
                    ),
                    "start the run in a project's directory, and share only the subdirectories that the program needs",
                ));
            }
        }
        let is_in_writable = |path: &Path| {
            named
                .iter()
                .any(|(root, mount)| *mount == Mount::Writable && path.starts_with(&root.path))
        };
        for (resolved, mount) in &named {
            let link = resolved.link_paths().find(|link| is_in_writable(link));
            if let Some(link) = link.or_else(|| plan.projects.agents_link(resolved)) {
                return Err(Error::new(
                    format_args!(
                        "`{}` is a symbolic link that an earlier run could have made",
                        link.display()
                    ),
                    &format!(
                        "if you mean to share `{}`, name that path",
                        resolved.path.display()
                    ),
                ));
            }
            // A path that is named both ways is writable, unless it is the working directory.
            if self.mounts.get(&resolved.path) != Some(&Mount::Writable)
                || resolved.path == plan.directory
            {
                self.add(resolved, mount.clone());
            }
        }
        // The shell's name for the working directory should lead there too.
        if let Some(logical) = env::var_os("PWD").map(|pwd| resolve(pwd.as_ref()))
            && logical.path == plan.directory
            && self.is_writable(&logical.path)
        {
            self.add(&logical, Mount::Writable);
        }
        for file in &plan.writable {
            if file.is_file() && self.mounts.contains_key(&resolve(file).path) {
                self.note(&format!(
                    "the program can change `{}` only in place. If it must replace the file, as `sed -i` does, share its directory",
                    file.display()
                ));
            }
        }
        // These were added before it was known what is writable.
        for (path, mount) in self.mounts.clone() {
            if !mount.is_shared() {
                self.pin(&path);
            }
        }
        Ok(named
            .into_iter()
            .map(|(resolved, _)| resolved.path)
            .collect())
    }

    /// Whether the sandbox has its own version of this path.
    pub(crate) fn is_reserved(&self, path: &Path) -> bool {
        matches!(
            self.mounts.get(path),
            Some(Mount::Home(_) | Mount::Temporary | Mount::Terminals)
        ) || Path::new("/dev").starts_with(path)
            || path.starts_with("/proc")
    }

    fn mount_of(&self, path: &Path) -> Option<&Mount> {
        path.ancestors().find_map(|above| self.mounts.get(above))
    }

    pub(crate) fn is_visible(&self, path: &Path) -> bool {
        self.mount_of(path).is_some_and(Mount::is_shared)
    }

    pub(crate) fn is_writable(&self, path: &Path) -> bool {
        self.mount_of(path) == Some(&Mount::Writable)
    }

    pub(crate) fn writable(&self) -> impl Iterator<Item = &PathBuf> {
        let mounts = self.mounts.iter();
        mounts.filter_map(|(path, mount)| (*mount == Mount::Writable).then_some(path))
    }

    /// Adds a mount, and the links that lead to it.
    pub(crate) fn add(&mut self, resolved: &Resolved, mount: Mount) {
        let path = &resolved.path;
        for (link, target) in &resolved.links {
            self.pin(link);
            if !self.is_visible(link) {
                self.mounts
                    .insert(link.clone(), Mount::Link(target.clone()));
            }
        }
        // A read-only path always gets an entry, because a directory around it may be hidden later.
        if mount != Mount::Writable || !self.is_writable(path) {
            if self.is_writable(path) {
                self.protected.insert(path.clone(), identity(path));
            }
            self.pin(path);
            self.mounts.insert(path.clone(), mount);
        }
    }

    /// Prevents the renaming of a path and of its parents.
    fn pin(&mut self, path: &Path) {
        for path in path.ancestors() {
            if path.parent().is_some_and(|parent| self.is_writable(parent)) {
                self.pinned.insert(path.to_owned());
            }
        }
    }

    /// Protects a path, and the links that lead to it, if the program could change them.
    pub(crate) fn make_read_only(&mut self, path: &Path) {
        let resolved = self.pin_links(path);
        if self.is_writable(&resolved.path) && resolved.path.exists() {
            self.add(&resolved, Mount::ReadOnly);
        }
    }

    /// Lets the program write to a copy of a directory that [`Self::make_read_only`] has protected.
    pub(crate) fn use_copy(&mut self, path: &Path) {
        let path = resolve(path).path;
        if self.protected.contains_key(&path)
            && let Some(mount @ Mount::ReadOnly) = self.mounts.get_mut(&path)
        {
            *mount = Mount::Copy;
        }
    }

    fn pin_links(&mut self, path: &Path) -> Resolved {
        let mut resolved = resolve(path);
        for (link, _) in resolved.links.drain(..) {
            self.pin(&link);
        }
        resolved
    }

    /// Hides a path, which must not contain any of `named`.
    pub(crate) fn hide<'a>(
        &mut self,
        path: &Path,
        named: impl IntoIterator<Item = &'a PathBuf>,
    ) -> Result<(), Error> {
        let resolved = self.pin_links(path);
        let path = &resolved.path;
        if let Some(shared) = named.into_iter().find(|shared| shared.starts_with(path)) {
            return Err(Error::new(
                format_args!(
                    "`{}` cannot be shared: it holds keys, or is hidden",
                    shared.display()
                ),
                "check --hide and the agent's saved options. If a directory holds keys, move them to a subdirectory, which is then hidden",
            ));
        }
        if self.is_visible(path) && is_reachable(path)? {
            self.add(&resolved, Mount::Hidden);
            self.secrets.insert(resolved.path);
        }
        Ok(())
    }
}

/// Whether the program could open something at this path. Fails if that cannot be determined.
fn is_reachable(path: &Path) -> Result<bool, Error> {
    match path.try_exists() {
        // Another user's directory. A search fails at a closed directory of this user.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOTDIR | libc::ELOOP)) => {
            Ok(false)
        }
        exists => exists.at(path),
    }
}
