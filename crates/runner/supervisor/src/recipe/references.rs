//! Finds the files that the user's hooks and prompts refer to, so that they can be shared with the
//! sandbox.
//!
//! If a hook's command or script mentions a file, that file is shared only if it is itself a
//! script. Other mentioned files may be secrets, because a hook that guards sensitive files often
//! lists their paths.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::OsStr,
    io::Read,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use chancery_sandbox::outside::{Writable, matches};

use super::secrets;
use crate::IsolationOptions;

const MAX_FILES: usize = 200;
/// A longer script or prompt is not shared, because it cannot be searched for secrets quickly.
const MAX_TEXT_BYTES: u64 = 512 << 10;
const SCRIPT_ENDINGS: &str = "awk bash cjs fish jq js lua mjs pl py rb sh ts zsh";
/// The system directories. Files in them need no sharing, because the sandbox has these directories
/// or its own version of them.
const SYSTEM: &str = "/bin /dev /etc /lib /lib64 /nix /opt /proc /sbin /snap /sys /usr";

pub(super) struct References<'a> {
    pub(super) isolation: &'a IsolationOptions,
    /// The directories in which an agent can write.
    pub(super) projects: &'a Writable,
    /// The real paths that are already visible in the sandbox.
    pub(super) visible: Vec<PathBuf>,
    /// The referenced files to share with the sandbox. Each key is a file's path as it was
    /// referenced, and its value is that path with symbolic links resolved.
    pub(super) followed: BTreeMap<PathBuf, PathBuf>,
    /// The scripts, and the files named in settings, that cannot be shared with the sandbox.
    pub(super) missing: BTreeSet<PathBuf>,
    /// The scripts that seem to contain a secret, but are already visible in the sandbox.
    pub(super) secrets: BTreeSet<PathBuf>,
    pub(super) seen: BTreeSet<PathBuf>,
}

impl References<'_> {
    /// Adds the scripts that the hook command `text` refers to. Searches for them in `PATH`, and in
    /// each directory that the command mentions, because the command may `cd` there.
    pub(super) fn add_command(&mut self, text: &str, is_trusted: bool) {
        let unquoted = text.replace('"', "");
        let words = Vec::from_iter(unquoted.split(is_separator));
        let directories = words
            .iter()
            .filter_map(|it| expanded(it))
            .filter(|it| it.is_dir());
        let directories = Vec::from_iter(directories);
        self.add_script(
            text,
            &Vec::from_iter(directories.iter().map(|it| &**it)),
            is_trusted,
        );
        for word in words.iter().filter(|it| !it.contains('/')) {
            let program = search_path()
                .map(|it| it.join(word))
                .find(|it| it.is_file());
            // Skip version managers' shims and npm packages' executables. They depend on other
            // files of their installation, so they are not stand-alone scripts.
            let is_own = |it: &PathBuf| {
                let real = it.canonicalize().unwrap_or_default();
                !it.iter()
                    .chain(&real)
                    .any(|it| it == "shims" || it == "node_modules")
            };
            if let Some(program) = program.filter(is_own) {
                self.add(&program, true, is_trusted);
            }
        }
    }

    /// Adds the other scripts that the script `text` refers to. Relative paths are resolved against
    /// each directory in `beside`.
    fn add_script(&mut self, text: &str, beside: &[&Path], is_trusted: bool) {
        let mut all = BTreeSet::new();
        for line in text.lines().filter(|it| !it.trim_start().starts_with('#')) {
            let mut paths = Vec::new();
            let is_import = line.contains("import ") || line.contains("require");
            let unquoted = line.replace('"', "");
            let words = unquoted.split(is_separator);
            // Also split at quotation marks, because a quoted path may contain spaces.
            for word in words.chain(line.split(['"', '\''])) {
                paths.extend(word.contains('/').then(|| expanded(word)).flatten());
                let relative = word.strip_prefix('$').map_or(word, |it| variable(it).1);
                let relative = relative.trim_start_matches('/');
                let mut names =
                    Vec::from_iter(word.contains(['.', '/']).then(|| relative.to_owned()));
                if is_import && !relative.is_empty() {
                    let module = relative.trim_start_matches('.').replace('.', "/");
                    names.extend([".py", "/__init__.py"].map(|it| format!("{module}{it}")));
                    names.extend([".js", ".ts"].map(|it| format!("{relative}{it}")));
                }
                paths.extend(
                    beside
                        .iter()
                        .flat_map(|it| names.iter().map(|name| it.join(name))),
                );
            }
            // Expand glob patterns only in `for` loops, which may run each script in a directory.
            // Elsewhere, a pattern usually names files that the hook protects.
            if is_trusted && line.trim_start().starts_with("for ") {
                let flat = paths.iter().filter(|it| it.iter().all(|name| name != "**"));
                all.extend(flat.flat_map(|it| matches(it)).take(MAX_FILES));
            }
            all.extend(paths);
        }
        for path in all {
            self.add(&path, true, is_trusted);
        }
    }

    /// Adds the scripts that are used by the hooks in `file`'s YAML front matter. `file` is a
    /// Markdown file that defines a subagent, skill or command. It is skipped if an agent can write
    /// to it.
    ///
    /// The front matter is scanned as plain text, because agent programs also accept invalid YAML
    /// there.
    pub(super) fn add_front_matter(&mut self, file: &Path) {
        let is_trusted = |it: &PathBuf| it.is_file() && !self.projects.contains(it);
        let Some(real) = self.projects.follow(file).filter(is_trusted) else {
            return;
        };
        let text = beginning(&real).unwrap_or_default();
        let mut lines = text
            .trim_start_matches('\u{feff}')
            .lines()
            .map(str::trim_end);
        if lines.next() != Some("---") {
            return;
        }
        let mut is_in_hooks = false;
        for line in lines.take_while(|it| *it != "---") {
            if line.starts_with(char::is_alphabetic) {
                is_in_hooks = line.starts_with("hooks:");
            }
            if is_in_hooks {
                self.add_command(line, true);
            }
        }
    }

    /// Adds the files that the setting value `text` refers to. The value can be the path of a file
    /// or directory, or can contain `{file:PATH}` includes. Relative paths are resolved against
    /// `base`.
    ///
    /// Returns the matching files, grouped by reference. References that match nothing are omitted.
    pub(super) fn add_file(
        &mut self,
        text: &str,
        base: &Path,
        is_trusted: bool,
    ) -> Vec<Vec<PathBuf>> {
        let included = text
            .split("{file:")
            .skip(1)
            .filter_map(|it| it.split('}').next());
        let mut groups = Vec::new();
        for name in included.chain([text.trim_start_matches("file://")]) {
            let mut files = Vec::new();
            let path = expanded(name).unwrap_or_else(|| base.join(name));
            let is_known = self.visible.iter().any(|it| path.starts_with(it));
            match path.to_str().filter(|_| !is_known && !name.is_empty()) {
                Some(path) if name.starts_with(['~', '/']) && name.contains('*') => {
                    files.extend(
                        glob::glob(path)
                            .into_iter()
                            .flatten()
                            .flatten()
                            .take(MAX_FILES),
                    );
                }
                Some(_) if path.is_dir() && name.starts_with(['~', '/']) => {
                    let entries = path.read_dir().into_iter().flatten().flatten();
                    files.extend(entries.map(|it| it.path()).take(MAX_FILES));
                }
                _ => files.extend(path.is_file().then_some(path)),
            }
            groups.extend((!files.is_empty()).then_some(files));
        }
        for file in groups.iter().flatten() {
            self.missing.extend(file.is_dir().then(|| file.clone()));
            self.add(file, false, is_trusted);
        }
        groups
    }

    /// Records a referenced file in `followed` if it may be shared with the sandbox. Records it in
    /// `missing` if it is needed but must not be shared. If the file is a script, also adds the
    /// scripts that it refers to.
    ///
    /// `is_trusted` means that no agent can write to the file that contains the reference. If it is
    /// false, nothing is shared.
    fn add(&mut self, path: &Path, must_be_script: bool, is_trusted: bool) {
        let is_system = |path: &Path| SYSTEM.split(' ').any(|it| path.starts_with(it));
        let home = env::home_dir().unwrap_or_default();
        if is_system(path) && !path.starts_with(home) || !path.is_file() {
            return;
        }
        let path = &normalized(path);
        let real = self
            .projects
            .follow(path)
            .filter(|it| !self.isolation.hides(it));
        let is_in = |path: &Path| self.visible.iter().any(|it| path.starts_with(it));
        let has_place = is_in(path);
        // Treat a program in `PATH` as visible in the sandbox even if it is a symbolic link to
        // another directory, because the sandbox also shares the targets of such links.
        let is_in_path = search_path().any(|it| path.parent() == Some(&it));
        let is_visible = real.as_deref().is_some_and(|it| is_in_path || is_in(it));
        if !is_trusted {
            let is_named = !is_visible && self.missing.len() < MAX_FILES;
            self.missing.extend(is_named.then(|| path.clone()));
            return;
        }
        if !self.seen.insert(path.clone()) {
            return;
        }
        let Some((real, text)) = real.and_then(|it| Some((it.clone(), beginning(&it)?))) else {
            self.missing.insert(path.clone());
            return;
        };
        let is_program = text.starts_with("\x7fELF");
        let ending = path.extension().and_then(OsStr::to_str).unwrap_or("?");
        let is_executable = real
            .metadata()
            .is_ok_and(|it| it.permissions().mode() & 0o111 != 0);
        let is_script = SCRIPT_ENDINGS.split(' ').any(|it| it == ending)
            || is_executable && (is_program || text.starts_with("#!"));
        let has_secret = !is_program && secrets::is_in_file(&text);
        let is_allowed = self.followed.len() < MAX_FILES
            && (is_script || !must_be_script)
            && !path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"."))
            // Skip files of a Python virtual environment, whose interpreter does not work without
            // the rest.
            && !path.with_file_name("../pyvenv.cfg").exists()
            && (text.len() as u64) < MAX_TEXT_BYTES
            && !has_secret;
        if !is_visible && !is_allowed {
            self.missing
                .extend((is_script || !must_be_script).then(|| path.clone()));
            return;
        }
        if !(is_visible && has_place) {
            self.followed.insert(path.clone(), real.clone());
        }
        let is_in_project = self.projects.contains(&real);
        self.secrets
            .extend((has_secret && !is_in_project).then(|| path.clone()));
        // Do not follow the references of a script in a project, because an agent could edit it to
        // name any of the user's files.
        if is_script && !is_program && !is_in_project {
            let beside = Vec::from_iter(path.parent().into_iter().chain(real.parent()));
            self.add_script(&text, &beside, true);
        }
    }
}

pub(super) fn search_path() -> impl Iterator<Item = PathBuf> {
    let list = env::var_os("PATH").unwrap_or_default();
    Vec::from_iter(env::split_paths(&list).filter(|it| it.is_absolute())).into_iter()
}

fn is_separator(letter: char) -> bool {
    letter.is_whitespace() || "'`;|&()<>=,[]".contains(letter)
}

/// Splits the text after a `$` into the variable's name and what follows.
fn variable(text: &str) -> (&str, &str) {
    let end = |text: &str| text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    match text.strip_prefix('{').and_then(|it| it.split_once('}')) {
        Some((inner, rest)) => (inner.split_at(end(inner).unwrap_or(inner.len())).0, rest),
        None => text.split_at(end(text).unwrap_or(text.len())),
    }
}

/// Expands a leading `~` or `$VARIABLE` in `word`, as a shell would. `None` unless the result is an
/// absolute path.
fn expanded(word: &str) -> Option<PathBuf> {
    let (start, rest) = match (word.strip_prefix('~'), word.strip_prefix('$')) {
        (Some(rest), _) => (env::home_dir()?, rest),
        (_, Some(text)) => {
            let (name, rest) = variable(text);
            let default = || expanded(text.split_once(":-")?.1.split('}').next()?);
            let value = (!name.is_empty()).then(|| env::var_os(name)).flatten();
            (value.map(PathBuf::from).or_else(default)?, rest)
        }
        _ => (PathBuf::from("/"), word),
    };
    let path = match rest {
        "" => start,
        _ => start.join(rest.strip_prefix('/')?.trim_start_matches('/')),
    };
    (path.is_absolute() && !word.is_empty()).then_some(path)
}

/// The path without `.` and `..`.
fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for name in path {
        match name == ".." {
            true => result = result.join(name).canonicalize().unwrap_or(result),
            false => result.push(name),
        }
    }
    result
}

fn beginning(file: &Path) -> Option<String> {
    let (mut file, mut bytes) = (Writable::open(file).ok()?, Vec::new());
    (&mut file).take(4).read_to_end(&mut bytes).ok()?;
    if bytes != b"\x7fELF" {
        file.take(MAX_TEXT_BYTES).read_to_end(&mut bytes).ok()?;
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
