//! No test is in a target whose tests are disabled, and each source file is compiled only by its own
//! crate.

use std::{
    fs,
    path::{Path, PathBuf},
};

use cargo_metadata::{Package, Target};

use crate::tree::{files, metadata};

/// The Rust files under a directory, with their texts.
fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    let files = files(directory).into_iter();
    let rust = files.filter(|file| file.extension().is_some_and(|it| it == "rs"));
    rust.map(|file| {
        let text = fs::read_to_string(&file).unwrap();
        (file, text)
    })
    .collect()
}

/// The source files of a target: everything beside its `lib.rs` or `main.rs` except for `bin`, or
/// else its one file.
fn sources_of(target: &Target) -> Vec<(PathBuf, String)> {
    let root = target.src_path.as_std_path();
    if !root.ends_with("lib.rs") && !root.ends_with("main.rs") {
        return vec![(root.to_owned(), fs::read_to_string(root).unwrap())];
    }
    let directory = root.parent().unwrap();
    let mut sources = sources(directory);
    sources.retain(|(file, _)| !file.starts_with(directory.join("bin")));
    sources
}

fn has_test(text: &str) -> bool {
    let markers = ["#[test]", "#[tokio::test", "chancery_fuzzing::exercise!"];
    let mut lines = text.lines().map(str::trim_start);
    lines.any(|line| markers.iter().any(|marker| line.starts_with(marker)))
}

/// Whether a doc comment has a code block that rustdoc would compile.
fn has_doctest(text: &str) -> bool {
    let fences = text.lines().filter_map(|line| {
        let line = line.trim_start();
        let comment = line.strip_prefix("///").or(line.strip_prefix("//!"))?;
        comment.trim().strip_prefix("```")
    });
    let compiled = ["", "rust", "no_run", "should_panic", "compile_fail"];
    let mut opening = fences.step_by(2);
    opening.any(|tags| tags.split(',').all(|tag| compiled.contains(&tag)))
}

/// The Rust files that `#[path]` and `include!` name in a text.
fn included(text: &str) -> impl Iterator<Item = &str> {
    let code = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    code.filter_map(|line| {
        let mut markers = ["path = \"", "include!(\""].into_iter();
        let (_, rest) = markers.find_map(|marker| line.split_once(marker))?;
        Some(rest.split_once('"')?.0).filter(|path| path.ends_with(".rs"))
    })
}

/// The name of the innermost package whose directory contains `file`.
fn owner<'a>(packages: &'a [Package], file: &Path) -> Option<&'a str> {
    let directory = |package: &'a Package| package.manifest_path.parent().unwrap();
    let around = packages.iter().filter(|it| file.starts_with(directory(it)));
    let innermost = around.max_by_key(|it| directory(it).as_str().len())?;
    Some(innermost.name.as_str())
}

#[test]
fn cargo_targets_with_tests_disabled_contain_no_tests() {
    for package in metadata().packages {
        for target in &package.targets {
            for (file, text) in sources_of(target) {
                let file = file.display();
                assert!(
                    target.test || !has_test(&text),
                    "the tests in {file} never run: its target has `test = false`"
                );
                assert!(
                    target.doctest || !target.is_lib() || !has_doctest(&text),
                    "the examples in {file} never run: its target has `doctest = false`"
                );
            }
        }
    }
}

#[test]
fn no_crate_compiles_a_source_file_of_another() {
    let packages = metadata().packages;
    let mut foreign = Vec::new();
    for package in &packages {
        for target in &package.targets {
            let mut compiled = vec![target.src_path.as_std_path().to_owned()];
            for (file, text) in sources_of(target) {
                compiled.extend(included(&text).map(|path| file.with_file_name(path)));
            }
            let compiled = compiled.iter().filter_map(|file| file.canonicalize().ok());
            let others = compiled.filter(|file| owner(&packages, file) != Some(&package.name));
            foreign.extend(others.map(|file| format!("{}: {}", package.name, file.display())));
        }
    }
    assert!(
        foreign.is_empty(),
        "depend on the crate instead: {foreign:#?}"
    );
}
