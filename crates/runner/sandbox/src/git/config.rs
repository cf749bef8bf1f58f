//! Removes the settings that could run a command from a git configuration file.
//!
//! A new line is kept only if it has the plain form that git writes and sets a known, harmless key.
//! Git's other syntax, such as continued lines, is kept only where it was there before.

use std::collections::BTreeSet;

use crate::secrets::searchable;

/// Sections, and their harmless keys. `*` stands for all keys.
const HARMLESS: &[(&str, &str)] = &[
    ("advice", "*"),
    ("author", "email name"),
    (
        "branch",
        "autosetupmerge autosetuprebase description gh-merge-base github-pr-base-branch github-pr-owner-number merge pushremote rebase remote sort vscode-merge-base",
    ),
    ("color", "*"),
    ("commit", "cleanup gpgsign verbose"),
    ("committer", "email name"),
    (
        "core",
        "abbrev autocrlf bare commitgraph compression eol filemode ignorecase logallrefupdates longpaths precomposeunicode quotepath repositoryformatversion safecrlf sparsecheckout sparsecheckoutcone symlinks untrackedcache whitespace",
    ),
    ("diff", "algorithm colormoved renamelimit renames"),
    (
        "extensions",
        "objectformat partialclone refstorage relativeworktrees worktreeconfig",
    ),
    ("feature", "*"),
    ("fetch", "parallel prune prunetags"),
    ("gc", "auto autodetach"),
    ("index", "sparse version"),
    ("init", "defaultbranch"),
    ("lfs", "access locksverify repositoryformatversion"),
    ("log", "date decorate follow"),
    ("maintenance", "auto strategy"),
    ("merge", "conflictstyle ff log renamelimit"),
    ("pull", "ff rebase"),
    ("push", "autosetupremote default followtags"),
    ("rebase", "autosquash autostash updaterefs"),
    (
        "remote",
        "fetch gh-resolved mirror partialclonefilter promisor prune push pushdefault pushurl tagopt url",
    ),
    ("rerere", "*"),
    ("status", "*"),
    ("submodule", "active branch ignore recurse shallow url"),
    ("tag", "gpgsign sort"),
    ("user", "email name useconfigonly"),
];

/// What `git lfs install --local` writes.
const LFS_FILTER: [(&str, &str); 4] = [
    ("clean", "git-lfs clean -- %f"),
    ("process", "git-lfs filter-process"),
    ("required", "true"),
    ("smudge", "git-lfs smudge -- %f"),
];

/// A line with its continuations, and the header of its section. A header is in its own section.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Line<'a> {
    header: &'a [u8],
    text: &'a [u8],
}

fn parse(mut file: &[u8]) -> Vec<Line<'_>> {
    let mut lines = Vec::new();
    let mut header = &b""[..];
    while !file.is_empty() {
        let mut length = 0;
        let mut is_header = false;
        for part in file.split_inclusive(|&byte| byte == b'\n') {
            length += part.len();
            let part = part.strip_prefix("\u{feff}".as_bytes()).unwrap_or(part);
            is_header |= part.trim_ascii().starts_with(b"[");
            if !part.trim_ascii().ends_with(b"\\") {
                break;
            }
        }
        let (text, rest) = file.split_at(length);
        if is_header {
            header = text.trim_ascii();
        }
        lines.push(Line { header, text });
        file = rest;
    }
    lines
}

/// The text, if it is one complete line.
fn plain(text: &[u8]) -> Option<&str> {
    let text = str::from_utf8(text.trim_ascii()).ok()?;
    (!text.ends_with('\\') && !text.contains(|c: char| c.is_control() && c != '\t')).then_some(text)
}

fn name(text: &str) -> Option<String> {
    let is_name = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    is_name.then(|| text.to_ascii_lowercase())
}

impl<'a> Line<'a> {
    const fn trimmed(self) -> Self {
        Self {
            text: self.text.trim_ascii(),
            ..self
        }
    }

    fn section(self) -> Option<String> {
        let inner = plain(self.header)?.strip_prefix('[')?.strip_suffix(']')?;
        match inner.split_once(" \"") {
            Some((_, rest)) if rest.strip_suffix('"')?.contains(['"', '\\']) => None,
            Some((section, _)) => name(section),
            None => name(inner),
        }
    }

    /// The section, the key and the value.
    fn setting(self) -> Option<(String, String, &'a str)> {
        let text = plain(self.text)?;
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        Some((self.section()?, name(key.trim_ascii())?, value.trim_ascii()))
    }

    fn is_harmless(self, is_worktree: impl Fn(&str) -> bool) -> bool {
        let Some((section, key, value)) = self.setting() else {
            let is_comment = |text: &str| text.is_empty() || text.starts_with(['#', ';']);
            let is_header = self.text.trim_ascii() == self.header && self.section().is_some();
            return is_header || plain(self.text).is_some_and(is_comment);
        };
        // `HELPER::ADDRESS` runs a remote helper.
        let unquoted = value.replace('"', "");
        let names_helper = unquoted
            .split_once(':')
            .is_some_and(|(_, address)| address.starts_with(':'));
        match (&*section, &*key) {
            ("core", "worktree") => {
                !value.contains(['"', '\\', '#', ';', '\t']) && is_worktree(value)
            }
            ("submodule", "update") => ["checkout", "merge", "none", "rebase"].contains(&value),
            ("filter", key) if self.header == b"[filter \"lfs\"]" => {
                LFS_FILTER.contains(&(key, value))
            }
            _ if names_helper => false,
            _ => HARMLESS.iter().any(|(known, keys)| {
                *known == section
                    && keys
                        .split(' ')
                        .any(|harmless| harmless == "*" || harmless == key)
            }),
        }
    }
}

/// The values of a key in any of these sections.
pub(crate) fn values<'a>(file: &'a [u8], sections: &[&str], key: &str) -> Vec<&'a str> {
    let settings = parse(file).into_iter().filter_map(Line::setting);
    let matching =
        settings.filter(|(section, name, _)| sections.contains(&&**section) && name == key);
    matching
        .map(|(_, _, value)| value.trim_matches('"'))
        .collect()
}

/// Whether a line that [`values`] cannot read may name a hook directory or an included file.
pub(crate) fn has_unreadable_path(file: &[u8]) -> bool {
    parse(file).into_iter().any(|line| {
        let text = searchable(line.text).to_ascii_lowercase();
        let is_include = line.header.to_ascii_lowercase().starts_with(b"[include");
        // Another section's value, such as an alias, may mention the setting.
        let may_be_core =
            text.contains('[') || line.section().is_none_or(|section| section == "core");
        let names_path =
            may_be_core && text.contains("hookspath") || is_include && text.contains("path");
        names_path && line.setting().is_none() && !line.is_harmless(|_| false)
    })
}

/// Whether the file has an `Authorization` header, or a URL with a password or a token.
pub(crate) fn has_credential(file: &[u8]) -> bool {
    const MIN_TOKEN_BYTES: usize = 32;
    let text = searchable(file).to_ascii_lowercase();
    let authorities = text
        .split("://")
        .skip(1)
        .filter_map(|rest| rest.split(['/', '\n']).next());
    let mut users = authorities.filter_map(|authority| Some(authority.split_once('@')?.0));
    text.contains("authorization:")
        || users.any(|user| user.contains(':') || user.len() >= MIN_TOKEN_BYTES)
}

/// Whether a remote or a branch of `original` now leads elsewhere.
pub(crate) fn is_redirected(file: &[u8], original: &[u8]) -> bool {
    let known: Vec<_> = parse(original).into_iter().map(Line::trimmed).collect();
    let existed = |line: Line<'_>| {
        known
            .iter()
            .any(|old| old.header.eq_ignore_ascii_case(line.header))
    };
    let added = parse(file)
        .into_iter()
        .filter(|line| !known.contains(&line.trimmed()));
    let mut settings = added.filter_map(|line| Some((line, line.setting()?.1)));
    settings.any(|(line, key)| match &*key {
        "url" | "pushurl" | "remote" => existed(line),
        key => ["pushdefault", "pushremote"].contains(&key),
    })
}

/// Returns `file` without the lines that are neither harmless nor in `original`, and their keys.
/// `is_worktree` decides whether a path may become a working tree.
pub(crate) fn clean(
    file: &[u8],
    original: &[u8],
    is_worktree: impl Fn(&str) -> bool,
) -> (Vec<u8>, BTreeSet<String>) {
    let known: BTreeSet<_> = parse(original).into_iter().map(Line::trimmed).collect();
    let mut kept = Vec::new();
    let mut removed = BTreeSet::new();
    for line in parse(file) {
        if known.contains(&line.trimmed()) || line.is_harmless(&is_worktree) {
            kept.extend(line.text);
        } else if let Some((section, key, _)) = line.setting() {
            removed.insert(format!("{section}.{key}"));
        } else {
            removed.insert("a line with unusual syntax".to_owned());
        }
    }
    (kept, removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL: &str = "[alias]\n\tup = !git pull \\\n --rebase\n[core]\n\teditor = vi\n";

    fn kept_of(added: &str) -> String {
        let file = format!("{ORIGINAL}{added}");
        let (kept, _) = clean(file.as_bytes(), ORIGINAL.as_bytes(), |path| {
            path == "../lib"
        });
        String::from_utf8(kept)
            .unwrap()
            .strip_prefix(ORIGINAL)
            .unwrap()
            .to_owned()
    }

    #[test]
    fn what_ordinary_commands_write_is_kept() {
        for added in [
            "[remote \"origin\"]\n\turl = https://[::1]/a.git\n\tfetch = +refs/*:refs/*\n",
            "[branch \"agent/x\"]\n\tremote = origin\n\tmerge = refs/heads/x\n",
            "\tworktree = ../lib\n\n# a comment\n[user]\r\n\tname = Zoë\r\n",
        ] {
            assert_eq!(kept_of(added), added);
        }
    }

    #[test]
    fn commands_are_removed_in_every_spelling() {
        for added in [
            "\tFsMonitor = evil\n",
            "\teditor = evil",
            "\tworktree = /home/evil\n",
            "[core] pager = evil\n",
            "[color \"a\"] [core] pager = \"evil\"]\n",
            "[color]\n\r[core]\npager = evil\n",
            "\tbare = \\\n[color]\n\tpager = evil\n",
            "[color]\n# \\\n[core]\n\tpager = evil\n",
            "[filter.x]\n\tclean = evil\n",
            "[include]\n\tpath = evil\n",
            "[remote \"a\"]\n\turl = ext:\"\":evil\n\tuploadpack = evil\n",
            "[submodule \"a\"]\n\tupdate = !evil\n",
        ] {
            assert!(!kept_of(added).contains("evil"), "{added}");
        }
    }
}
