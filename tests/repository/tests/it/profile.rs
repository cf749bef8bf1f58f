//! Checks which of the workspace's crates Cargo's `dev` profile optimizes.

use std::fs;

use crate::tree::{files, metadata, root, table};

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

/// The `dev` profile optimizes by default, for the sake of third-party crates. Each workspace crate
/// must therefore be listed in the profile to stay unoptimized.
#[test]
fn the_development_profile_optimizes_only_two_crates_of_the_workspace() {
    let manifest = table("../../Cargo.toml");
    let listed = &manifest["profile"]["dev"]["package"];
    let optimized = ["chancery-credential", "chancery-models"];
    let packages = metadata().packages.into_iter();
    for package in packages.filter(|package| !optimized.contains(&package.name.as_str())) {
        let settings = listed.get(package.name.as_str());
        let level = settings.and_then(|it| it.get("opt-level")?.as_integer());
        assert_eq!(
            level,
            Some(0),
            "set `opt-level = 0` for {} under [profile.dev.package], and optimize it in \
             .cargo/optimized.toml if a node or a gateway runs it for a request",
            package.name
        );
    }
}
