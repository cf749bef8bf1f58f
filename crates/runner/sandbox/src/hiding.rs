//! Finds the paths that the user has asked to hide and the project's secret files, reports what is
//! hidden or stays visible, and checks that no other spelling leads to a hidden file.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use glob::{MatchOptions, Pattern};

use crate::{
    Error, SandboxSpec,
    git::Git,
    layout::Layout,
    mounts::Namespaces,
    paths::{Identity, children, identity, is_real_directory, listed, other_spelling, quoted},
    scan::Found,
};

const MAX_LISTED: usize = 3;

/// The paths that a pattern matches, as in a shell, except that `*` matches a leading dot too. A name
/// always matches itself. `**` follows no symbolic link.
#[must_use]
pub fn matches(pattern: &Path) -> BTreeSet<PathBuf> {
    let names: Vec<&OsStr> = pattern.iter().collect();
    let mut pending = vec![(PathBuf::new(), 0)];
    let mut seen = BTreeSet::new();
    let mut found = BTreeSet::new();
    while let Some((path, depth)) = pending.pop() {
        if !seen.insert((path.clone(), depth)) {
            continue;
        }
        let Some(name) = names.get(depth) else {
            found.extend(path.exists().then_some(path));
            continue;
        };
        if *name == "**" {
            let below = children(&path).filter(|child| is_real_directory(child));
            pending.extend(below.map(|child| (child, depth)));
            pending.push((path, depth + 1));
            continue;
        }
        // An invalid pattern is only a name.
        if let Some(text) = name.to_str()
            && text.contains(['*', '?', '['])
            && let Ok(wildcard) = Pattern::new(text)
        {
            let matching = children(&path).filter(|child| has_matching_name(child, &wildcard));
            pending.extend(matching.map(|child| (child, depth + 1)));
        }
        pending.push((path.join(name), depth + 1));
    }
    found
}

fn has_matching_name(path: &Path, wildcard: &Pattern) -> bool {
    // `glob` takes only text. A name that is not UTF-8 must still match `*`, or it would stay visible.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let ignoring_case = MatchOptions::default();
    wildcard.matches(&name)
        || wildcard.matches_with(&name, ignoring_case) && other_spelling(path).is_some()
}

/// The paths that the user's patterns match, without those that a pattern after `!` matches.
pub(crate) fn expand(plan: &SandboxSpec, layout: &mut Layout) -> Vec<PathBuf> {
    let mut hidden = BTreeSet::new();
    let mut excluded = BTreeSet::new();
    for (written, pattern) in &plan.hidden_patterns {
        let mut matching = matches(pattern);
        match written.starts_with('!') {
            true => excluded.append(&mut matching),
            false if matching.is_empty() && !written.is_empty() => layout.warn(&format!(
                "nothing is hidden for `{written}`, which matches no file"
            )),
            false => hidden.append(&mut matching),
        }
    }
    hidden.difference(&excluded).cloned().collect()
}

/// Hides a path again when the user replaces it, as editors do. That removes the mount on it.
pub(crate) struct Covers(BTreeMap<PathBuf, Identity>);

impl Covers {
    pub(crate) fn new(layout: &Layout) -> Self {
        let secrets = layout.secrets.iter();
        Self(secrets.map(|path| (path.clone(), identity(path))).collect())
    }

    /// Returns a warning for each path that was uncovered.
    pub(crate) fn restore(&mut self, namespaces: &Namespaces) -> Vec<String> {
        let mut warnings = Vec::new();
        for (path, covered) in &mut self.0 {
            let current = identity(path);
            if std::mem::replace(covered, current) != current && current.is_some() {
                let shown = path.display();
                match namespaces.hide(path) {
                    Ok(()) => warnings.push(format!("`{shown}` was replaced, and is hidden again. The program could read it for a moment")),
                    // A directory above it is hidden.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => warnings.push(format!("`{shown}` was replaced, and the program can read it: {error}")),
                }
            }
        }
        warnings
    }
}

/// Hides the files that hold a stored API key, and those in writable directories that look like
/// secrets. A file stays visible if the user has named it, or if git has its content anyway.
pub(crate) fn hide_secrets(
    layout: &mut Layout,
    found: &Found,
    named: &[PathBuf],
    plan: &SandboxSpec,
    git: &Git<'_>,
) -> Result<(), Error> {
    let mut excepted = BTreeSet::new();
    for (written, pattern) in &plan.hidden_patterns {
        if written.starts_with('!') {
            excepted.extend(matches(pattern));
        }
    }
    let possible = found.possible_secrets.iter();
    let possible = possible.filter(|path| layout.is_writable(path));
    // Git cannot work without its configuration. Nothing else is exempt, because a program can make
    // any directory look like git's.
    let is_for_git = |path: &Path| {
        let mut directories = found.git_directories.iter();
        directories.any(|directory| {
            path == directory.join("config") || path == directory.join("config.worktree")
        })
    };
    let mut secrets = BTreeSet::from_iter(possible.chain(&found.api_keys));
    secrets.retain(|secret| {
        layout.is_visible(secret)
            && !named.contains(secret)
            && !excepted.contains(*secret)
            && !is_for_git(secret)
    });
    let mut by_directory = BTreeMap::<_, Vec<_>>::new();
    for &path in &secrets {
        by_directory
            .entry(path.parent().unwrap_or(path))
            .or_default()
            .push(path);
    }
    for (directory, files) in by_directory {
        for unchanged in git.unchanged_files(directory, &files) {
            secrets.remove(&unchanged);
        }
    }
    let mut secrets = Vec::from_iter(secrets);
    secrets.sort_by_key(|secret| secret.components().count());
    for path in &secrets {
        layout.hide(path, [])?;
    }
    if let Some(first) = secrets.first() {
        layout.note(&format!(
            "hiding {}, which may hold secrets. If the program needs such a file, pass --allow-read {}",
            list(&secrets, plan),
            quoted(shown(first, plan)),
        ));
    }
    Ok(())
}

/// A path as the user would write it in the working directory.
fn shown<'a>(path: &'a Path, plan: &SandboxSpec) -> &'a Path {
    path.strip_prefix(&plan.directory).unwrap_or(path)
}

fn list(paths: &[&PathBuf], plan: &SandboxSpec) -> String {
    let names = paths.iter().map(|path| shown(path, plan).display());
    listed(names.map(|name| format!("`{name}`")), MAX_LISTED)
}

/// Returns the files that look like secrets but stay visible in the sandbox, shallowest path first.
pub(crate) fn visible<'a>(
    layout: &Layout,
    found: &'a Found,
    named: &[PathBuf],
) -> Vec<&'a PathBuf> {
    let mut visible = Vec::from_iter(&found.possible_secrets);
    // In a writable directory, `hide_secrets` has decided.
    visible.retain(|path| {
        layout.is_visible(path) && !layout.is_writable(path) && !named.contains(path)
    });
    // Libraries ship the keys of their tests.
    let is_for_tests = |path: &Path| {
        let mut parents = path.iter().rev().skip(1).take(3);
        parents.any(|name| name == "test" || name == "tests" || name == "testdata")
    };
    visible.retain(|path| path.ends_with(".env") || !is_for_tests(path));
    visible.sort_by_key(|path| (path.components().count(), *path));
    visible.dedup();
    visible
}

/// Warns about secrets that stay visible, and about hidden files whose absence could do harm.
pub(crate) fn report(
    layout: &mut Layout,
    found: &Found,
    named: &[PathBuf],
    plan: &SandboxSpec,
    git: &Git<'_>,
) {
    let list = |paths: &[&PathBuf]| list(paths, plan);
    let mut hidden = layout.secrets.clone();
    hidden.retain(|path| path.starts_with(&plan.directory));
    let tracked = match hidden.is_empty() {
        true => BTreeSet::new(),
        false => git.tracked_files(&plan.directory),
    };
    let visible = visible(layout, found, named);
    if let Some(first) = visible.first() {
        layout.warn(&format!(
            "the program can read {}, which may hold secrets. Pass --hide {1}, or --allow-read {1} to confirm that it needs the file",
            list(&visible),
            quoted(shown(first, plan)),
        ));
    }
    let exposed = Vec::from_iter(found.api_keys.iter().filter(|path| layout.is_visible(path)));
    if !exposed.is_empty() {
        let options = exposed.iter().take(MAX_LISTED);
        let options = options.map(|path| format!("--hide {} ", quoted(shown(path, plan))));
        layout.warn(&format!(
            "the program can read your API key in {}. Remove the key there, or pass {}--save-isolation=add",
            list(&exposed),
            String::from_iter(options),
        ));
    }
    let mut keys = Vec::from_iter(&found.key_files);
    keys.retain(|path| layout.secrets.contains(*path));
    if !keys.is_empty() {
        layout.note(&format!(
            "hiding the keys in {}. To share such a file, pass it to --allow-read",
            list(&keys)
        ));
    }
    let mut emptied = Vec::from_iter(&tracked);
    emptied.retain(|file| file.ancestors().any(|above| hidden.contains(above)));
    if !emptied.is_empty() {
        layout.warn(&format!(
            "git tracks the hidden {}. The program can read the history, and `git commit -a` would commit the loss. To prevent that, run `git update-index --skip-worktree` on each",
            list(&emptied),
        ));
    }
}

/// Call it inside. A mount covers only one spelling on file systems such as WSL's `/mnt/c`.
pub(crate) fn check_spellings(layout: &Layout) -> Result<(), Error> {
    // The program cannot open a spelling whose metadata this process cannot read.
    let device = |path: &Path| Some(path.symlink_metadata().ok()?.dev());
    for path in &layout.secrets {
        let mut others = path.ancestors().filter_map(|above| {
            let mut other = other_spelling(above)?;
            other.extend(path.iter().skip(above.iter().count()));
            Some(other)
        });
        if let Some(other) =
            others.find(|other| device(other).is_some() && device(other) != device(path))
        {
            return Err(Error::new(
                format_args!(
                    "`{}` cannot be hidden: its file system ignores case, so the program could read it as `{}`",
                    path.display(),
                    other.display()
                ),
                "move it out of the shared directories, or move the project to a Linux file system. If the program may read it, pass it to --allow-read, and not to --hide",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn a_pattern_matches_dot_files_and_is_not_diverted_by_links_or_literal_names() {
        let temporary = tempfile::tempdir().unwrap();
        let top = temporary.path().join("app [1]");
        fs::create_dir_all(top.join("a/b")).unwrap();
        symlink(&top, top.join("a/loop")).unwrap();
        for name in [".env", ".env*", ".env.local", "a/b/.env"] {
            fs::write(top.join(name), "").unwrap();
        }
        for (pattern, expected) in [
            (".env*", ".env .env* .env.local"),
            ("**/.env", ".env a/b/.env"),
            ("*.local", ".env.local"),
            ("a/*/.env", "a/b/.env a/loop/.env"),
            ("[", ""),
        ] {
            let expected = expected.split_whitespace().map(|name| top.join(name));
            assert_eq!(matches(&top.join(pattern)), expected.collect(), "{pattern}");
        }
    }
}
