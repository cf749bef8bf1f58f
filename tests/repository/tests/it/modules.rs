//! The gateway's modules have no import cycle.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use crate::tree::{files, root};

/// The first name of each path below `crate::`, also inside braces.
fn imported_modules(code: &str) -> BTreeSet<String> {
    let name = |path: &str| {
        path.trim_start()
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
            .unwrap()
            .to_owned()
    };
    let mut found = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        found.insert(name(path));
        let mut depth = 0;
        for (at, character) in path.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            match (depth, character) {
                (0, _) => break,
                (1, '{' | ',') => drop(found.insert(name(&path[at + 1..]))),
                _ => {}
            }
        }
    }
    found
}

#[test]
fn the_gateways_modules_have_no_import_cycle() {
    let sources = root().join("crates/gateway/gateway/src");
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in files(&sources).iter().filter(|file| {
        !file.ends_with("tests.rs") && !file.parent().unwrap().ends_with("simulation")
    }) {
        let top = file.strip_prefix(&sources).unwrap().iter().next().unwrap();
        let module = top.to_str().unwrap().trim_end_matches(".rs");
        let text = fs::read_to_string(file).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let others = imported_modules(code)
            .into_iter()
            .filter(|name| name != module);
        imports.entry(module.to_owned()).or_default().extend(others);
    }
    assert!(imports["request"].contains("metering"));
    // Remove the modules that import none of the remaining ones.
    while let Some(leaf) = imports
        .iter()
        .find(|(_, used)| used.iter().all(|name| !imports.contains_key(name)))
    {
        imports.remove(&leaf.0.clone());
    }
    assert!(imports.is_empty(), "a cycle is among {imports:#?}");
}
