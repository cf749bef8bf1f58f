//! Each fuzz target runs in `cargo test`, has a corpus, and is available to cargo-fuzz.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use crate::tree::{files, root};

/// The targets of each crate, from its files named `fuzz_targets.rs`.
fn targets() -> BTreeMap<String, BTreeSet<String>> {
    let mut targets: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in files(&root().join("crates")) {
        if file
            .file_name()
            .is_none_or(|name| name != "fuzz_targets.rs")
        {
            continue;
        }
        let path = file.display().to_string();
        let mut directories = file.ancestors();
        let package = directories.find(|directory| directory.join("Cargo.toml").exists());
        let crate_name = package.unwrap().file_name().unwrap().to_str().unwrap();
        let text = fs::read_to_string(&file).unwrap();
        let names: BTreeSet<String> = text
            .lines()
            .filter(|line| line.ends_with("(input: &[u8]) -> bool {"))
            .map(|line| {
                let line = line.strip_prefix("pub ").unwrap_or(line);
                let line = line.strip_prefix("fn ").unwrap();
                line.split_once('(').unwrap().0.to_owned()
            })
            .collect();
        if names.is_empty() {
            continue; // It only re-exports the targets of the crate's modules.
        }
        let run = exercised(&text);
        assert_eq!(
            names, run,
            "{path}: the targets and the list in `exercise!` differ"
        );
        targets
            .entry(crate_name.to_owned())
            .or_default()
            .extend(names);
    }
    targets
}

/// The names in `chancery_fuzzing::exercise! { … }`.
fn exercised(text: &str) -> BTreeSet<String> {
    let (_, list) = text.split_once("exercise! {").unwrap();
    let (list, _) = list.split_once('}').unwrap();
    let names = list.split(',').map(str::trim);
    names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

#[test]
fn fuzz_targets_and_corpus_directories_match() {
    let targets: BTreeSet<String> = targets().into_values().flatten().collect();
    let corpora: BTreeSet<String> = fs::read_dir(root().join("fuzz/corpus"))
        .unwrap()
        .map(|folder| folder.unwrap().file_name().into_string().unwrap())
        .collect();
    assert_eq!(targets, corpora);
}

#[test]
fn the_fuzz_package_depends_on_every_library_with_fuzz_targets() {
    let manifest = fs::read_to_string(root().join("fuzz/Cargo.toml")).unwrap();
    // `cli` is a binary, so no package can depend on it.
    for name in targets().into_keys().filter(|name| name != "cli") {
        assert!(
            manifest.contains(&format!("chancery-{name} = ")),
            "add chancery-{name} to fuzz/Cargo.toml"
        );
    }
}
