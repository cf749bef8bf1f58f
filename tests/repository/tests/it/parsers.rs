//! Every parser has a fuzz target. A parser that is missing from `parsers.toml` fails the test.

use std::{collections::BTreeSet, fs};

use crate::tree::{files, root, table};

/// The name of the parser that a line declares, if it declares one.
fn declared(line: &str, in_codec: bool) -> Option<String> {
    let word = |text: &str| {
        let end = |c: char| !(c.is_alphanumeric() || c == '_' || c == '$');
        text.split(end).next().unwrap_or_default().to_owned()
    };
    let line = line.trim_start();
    if line.starts_with("impl")
        && let Some((what, whose)) = line.split_once(" for ")
        && ["FromStr", "TryFrom<&[u8]>", "TryFrom<&str>"]
            .iter()
            .any(|known| what.ends_with(known))
    {
        return Some(word(whose));
    }
    let (before, name) = line.split_once("fn ")?;
    let name = word(name);
    let is_declaration = before.is_empty() || before.starts_with("pub");
    let is_one = name.starts_with("parse")
        || name.starts_with("decode")
        || (in_codec && before.starts_with("pub(crate)") && name.starts_with("read_"));
    (is_declaration && is_one).then_some(name)
}

/// The file and name of every parser under `crates/`, excluding test code.
fn found() -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for file in files(&root().join("crates")) {
        let path = file.display().to_string();
        let (_, within) = path.rsplit_once("crates/").unwrap();
        let is_source = within.ends_with(".rs") && within.contains("/src/");
        if !is_source || within.contains("/tests/") || within.contains("fuzz_targets") {
            continue;
        }
        let text = fs::read_to_string(&file).unwrap();
        let source = text
            .lines()
            .take_while(|line| !line.starts_with("#[cfg(test)]"));
        let in_codec = within.contains("/codec/");
        let names = source.filter_map(|line| declared(line, in_codec));
        found.extend(names.map(|name| (within.to_owned(), name)));
    }
    found
}

#[test]
fn every_parser_is_listed_with_a_fuzz_target_or_an_exemption() {
    let mut listed = BTreeSet::new();
    for (file, parsers) in table("parsers.toml") {
        for (name, run) in parsers.as_table().unwrap() {
            let is_covered = match run.as_str() {
                Some(target) => root().join("fuzz/corpus").join(target).is_dir(),
                None => run.get("exempt").is_some(),
            };
            assert!(is_covered, "{file}, {name}: {run:?} is not a fuzz target");
            listed.insert((file.clone(), name.clone()));
        }
    }
    let found = found();
    let new: Vec<_> = found.difference(&listed).collect();
    assert!(
        new.is_empty(),
        "give these a target, and list them in parsers.toml: {new:?}"
    );
    let removed: Vec<_> = listed.difference(&found).collect();
    assert!(removed.is_empty(), "these no longer exist: {removed:?}");
}
