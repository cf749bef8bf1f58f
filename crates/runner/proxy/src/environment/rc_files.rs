//! The configuration files of wget and npm, whose CA settings override the usual variables.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::Variables;

/// The user's wget configuration, which a `WGETRC` of the run has to repeat.
pub(super) fn wgetrc(inherited: &Variables) -> Vec<u8> {
    let path = locate(inherited, &["WGETRC"]).or_else(|| in_home(inherited, ".wgetrc"));
    path.map(|path| read(&path)).unwrap_or_default()
}

/// The CA file that wget is configured with.
pub(super) fn wget_ca_file(inherited: &Variables) -> Option<PathBuf> {
    let system = locate(inherited, &["SYSTEM_WGETRC"]).unwrap_or_else(|| "/etc/wgetrc".into());
    [wgetrc(inherited), read(&system)]
        .iter()
        .find_map(|text| file_setting(text, "cacertificate", inherited))
}

/// The CA file that npm is configured with, in npm's order of precedence.
pub(super) fn npm_ca_file(inherited: &Variables) -> Option<PathBuf> {
    let variable = |name: &str| locate(inherited, &[name, &name.to_ascii_uppercase()]);
    let beside_node = || {
        let mut directories = std::env::split_paths(inherited.get("PATH")?);
        let node = directories.find_map(|it| it.join("node").canonicalize().ok())?;
        Some(node.parent()?.parent()?.join("etc/npmrc"))
    };
    let files = [
        Some(".npmrc".into()),
        variable("npm_config_userconfig").or_else(|| in_home(inherited, ".npmrc")),
        variable("npm_config_globalconfig").or_else(beside_node),
        // Debian's global file.
        Some("/etc/npmrc".into()),
    ];
    variable("npm_config_cafile").or_else(|| {
        files
            .iter()
            .flatten()
            .find_map(|file| file_setting(&read(file), "cafile", inherited))
    })
}

fn locate(inherited: &Variables, names: &[&str]) -> Option<PathBuf> {
    names
        .iter()
        .find_map(|name| inherited.get(name))
        .map(PathBuf::from)
}

fn in_home(inherited: &Variables, name: &str) -> Option<PathBuf> {
    Some(Path::new(inherited.get("HOME")?).join(name))
}

/// Empty unless `path` is a readable regular file.
fn read(path: &Path) -> Vec<u8> {
    path.is_file()
        .then(|| fs::read(path).ok())
        .flatten()
        .unwrap_or_default()
}

/// The existing file in the last line `name = FILE`. Names ignore case, `-` and `_`, as in wget.
fn file_setting(text: &[u8], name: &str, inherited: &Variables) -> Option<PathBuf> {
    let lines = text.split(|byte| *byte == b'\n');
    let mut settings = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once('='));
    let (_, value) = settings.rfind(|(key, _)| {
        key.trim()
            .replace(['-', '_'], "")
            .eq_ignore_ascii_case(name)
    })?;
    let value = value.trim().trim_matches(['"', '\'']);
    let path = match value
        .strip_prefix("~/")
        .or_else(|| value.strip_prefix("${HOME}/"))
    {
        Some(relative) => in_home(inherited, relative)?,
        None => value.into(),
    };
    path.is_file().then_some(path)
}
