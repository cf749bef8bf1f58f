//! Tells harmless hooks from others.

use std::{
    collections::BTreeMap,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::paths::{children, identity, read_regular};

const MAX_FILES: usize = 1_000;
const LFS_HOOKS: [&str; 4] = ["post-checkout", "post-commit", "post-merge", "pre-push"];

fn is_sample(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "sample")
}

/// False if the directory is a link, or cannot be listed.
fn has_only(directory: &Path, is_harmless: impl Fn(&Path) -> bool) -> bool {
    if directory.is_symlink() {
        return false;
    }
    let Ok(mut entries) = directory.read_dir() else {
        return false;
    };
    entries.all(|entry| entry.is_ok_and(|entry| is_harmless(&entry.path())))
}

pub(super) fn has_only_samples(directory: &Path) -> bool {
    has_only(directory, is_sample)
}

/// Whether git would find nothing of the program's to run or to read there.
pub(super) fn is_inert(path: &Path) -> bool {
    let is_harmless = |hook: &Path| {
        is_sample(hook) || read_regular(hook).is_ok_and(|script| is_lfs_hook(&script))
    };
    identity(path).is_none() || has_only(path, is_harmless)
}

/// Whether a script is one that Git LFS installs. Only its message varies between releases.
pub(super) fn is_lfs_hook(script: &[u8]) -> bool {
    let parts = || {
        let text = str::from_utf8(script)
            .ok()?
            .strip_prefix("#!/bin/sh\ncommand -v git-lfs >/dev/null 2>&1 || { ")?;
        let starts = ["echo >&2 \"", "printf >&2 \"\\n%s\\n\\n\" \""];
        let text = starts.iter().find_map(|start| text.strip_prefix(start))?;
        text.strip_suffix(" \"$@\"\n")?
            .split_once("\"; exit 2; }\ngit lfs ")
    };
    parts().is_some_and(|(message, name)| {
        LFS_HOOKS.contains(&name) && !message.contains(['"', '$', '`']) && !message.ends_with('\\')
    })
}

/// A file's bytes and its mode.
pub(super) type Content = (Vec<u8>, u32);

/// The files at or below a path that git might use. One that cannot be read appears as its link's
/// target, or as empty.
pub(super) fn contents(path: &Path) -> BTreeMap<PathBuf, Content> {
    let mut pending = vec![path.to_owned()];
    let mut files = BTreeMap::new();
    while let Some(path) = pending.pop() {
        let is_set_aside = path
            .extension()
            .is_some_and(|extension| extension.as_encoded_bytes().starts_with(b"untrusted-"));
        match path.symlink_metadata() {
            Ok(_) if is_sample(&path) || is_set_aside => {}
            Ok(metadata) if metadata.is_dir() && files.len() < MAX_FILES => {
                pending.extend(children(&path))
            }
            Ok(metadata) => {
                let link = || {
                    path.read_link()
                        .map(|target| target.into_os_string().into_encoded_bytes())
                };
                let content = read_regular(&path).or_else(|_| link()).unwrap_or_default();
                files.insert(path, (content, metadata.mode() & 0o777));
            }
            // It counts as deleted, so the guard restores it.
            Err(_) => {}
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_of_git_lfs_can_differ_only_in_a_literal_message() {
        for (message, expected) in [
            (r"\nNo 'git-lfs' (see '.git/hooks').\n", true),
            ("$(evil)", false),
            ("`evil`", false),
            ("\"; }; evil; { echo \"", false),
            ("\\", false),
        ] {
            let script = format!(
                "#!/bin/sh\ncommand -v git-lfs >/dev/null 2>&1 || {{ echo >&2 \"{message}\"; exit 2; }}\ngit lfs pre-push \"$@\"\n"
            );
            assert_eq!(is_lfs_hook(script.as_bytes()), expected, "{message}");
            assert!(!is_lfs_hook(format!("{script}evil \"$@\"\n").as_bytes()));
        }
    }
}
