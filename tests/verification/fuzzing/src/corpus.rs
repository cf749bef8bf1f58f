//! The inputs that are stored for each fuzz target.

use std::{fs, path::PathBuf};

/// One input.
pub(crate) struct Entry {
    pub(crate) path: PathBuf,
    pub(crate) bytes: Vec<u8>,
    /// Whether the target has to accept it.
    pub(crate) is_ok: bool,
}

/// The corpus of a target. It is looked for above the working directory, because the tests may run
/// in another checkout than the one in which this crate was compiled.
fn folder(target: &str) -> PathBuf {
    let here = std::env::current_dir().unwrap();
    let mut above = here.ancestors().map(|folder| folder.join("fuzz/corpus"));
    let corpus = above.find(|folder| folder.is_dir());
    corpus
        .unwrap_or_else(|| panic!("no fuzz/corpus above {}", here.display()))
        .join(target)
}

/// Asserts that a target's corpus has an input of this name. Its content is not compared, since an
/// earlier build may have written it. With `REWRITE=1` a missing input is written.
///
/// # Panics
/// When the input is missing.
pub fn keep(target: &str, name: &str, bytes: &[u8]) {
    let path = folder(target).join(name);
    if !path.exists() && std::env::var_os("REWRITE").is_some_and(|value| value == "1") {
        fs::create_dir_all(folder(target)).unwrap();
        fs::write(&path, bytes).unwrap();
    }
    assert!(
        path.exists(),
        "{} is missing: REWRITE=1 writes it",
        path.display()
    );
}

/// All inputs of a target, in the order of their names.
pub(crate) fn read(target: &str) -> Vec<Entry> {
    let folder = folder(target);
    let files =
        fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().map(entry).collect()
}

fn entry(path: PathBuf) -> Entry {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap();
    let is_ok = name.starts_with("ok-");
    assert!(
        is_ok || name.starts_with("bad-"),
        "{}: its name begins with neither `ok-` nor `bad-`",
        path.display()
    );
    Entry {
        bytes: fs::read(&path).unwrap(),
        is_ok,
        path,
    }
}
