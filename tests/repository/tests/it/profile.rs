//! The development profile turns debug assertions on only for the crates that have some.

use std::fs;

use crate::tree::{files, metadata, root};

#[test]
fn every_crate_with_a_debug_assertion_has_them_enabled() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let (development, _) = manifest.split_once("[profile.release]").unwrap();
    let forms = ["!(", "_eq!(", "_ne!(", "ions)"].map(|end| format!("debug_assert{end}"));
    for package in metadata().packages {
        let sources = package.manifest_path.with_file_name("src");
        let has_assertion = sources.is_dir()
            && files(sources.as_std_path()).iter().any(|file| {
                let text = fs::read_to_string(file).unwrap_or_default();
                forms.iter().any(|form| text.contains(form))
            });
        let is_enabled = development.lines().any(|line| {
            line.starts_with(&format!("{} = ", package.name))
                && line.contains("debug-assertions = true")
        });
        assert!(
            is_enabled || !has_assertion,
            "set `debug-assertions = true` for {} under [profile.dev.package]",
            package.name
        );
    }
}
