//! Generates the table of fuzz targets: every `pub fn` in a `fuzz_targets` module of a dependency.

use std::{env, fs, path::Path};

fn main() {
    println!("cargo::rerun-if-changed=Cargo.toml");
    let mut rows = Vec::new();
    for line in fs::read_to_string("Cargo.toml").unwrap().lines() {
        let Some((package, rest)) = line.split_once(" = { path = \"") else {
            continue;
        };
        let sources = Path::new(rest.split('"').next().unwrap()).join("src");
        println!("cargo::rerun-if-changed={}", sources.display());
        let library = package.replace('-', "_");
        for name in targets(&sources) {
            rows.push(format!("({name:?}, {library}::fuzz_targets::{name}),\n"));
        }
    }
    rows.sort();
    let table = Path::new(&env::var_os("OUT_DIR").unwrap()).join("targets.rs");
    fs::write(table, format!("&[{}]", rows.concat())).unwrap();
}

/// The names of the fuzz targets in a file, or in all files below a directory.
fn targets(path: &Path) -> Vec<String> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .flat_map(|entry| targets(&entry.unwrap().path()))
            .collect();
    }
    if !path.to_string_lossy().contains("fuzz_targets") {
        return Vec::new();
    }
    let source = fs::read_to_string(path).unwrap();
    source
        .lines()
        .filter_map(|line| line.strip_prefix("pub fn ")?.split_once('('))
        .map(|(name, _)| name.to_owned())
        .collect()
}
