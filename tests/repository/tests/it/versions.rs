//! The manifests, the deployment files and the README agree on the versions of Chancery and Rust.

use std::fs;

use cargo_metadata::{MetadataCommand, Package};

use crate::tree::{metadata, root};

fn package(name: &str) -> Package {
    let mut packages = metadata().packages.into_iter();
    packages.find(|package| package.name == name).unwrap()
}

/// The `rust-version` of a workspace package, such as `1.100`.
fn rust_version(name: &str) -> String {
    let version = package(name).rust_version.unwrap();
    format!("{}.{}", version.major, version.minor)
}

#[track_caller]
fn assert_file_contains(file: &str, expected: &str) {
    let text = fs::read_to_string(root().join(file)).unwrap();
    assert!(text.contains(expected), "{file} must contain `{expected}`");
}

#[test]
fn no_locked_dependency_needs_a_newer_rust_than_the_workspace() {
    let supported = package("chancery-cli").rust_version;
    let resolved = MetadataCommand::new().current_dir(root()).exec().unwrap();
    for dependency in resolved.packages {
        assert!(
            dependency.rust_version <= supported,
            "`{}` needs Rust {}",
            dependency.name,
            dependency.rust_version.unwrap()
        );
    }
}

#[test]
fn the_readme_and_the_ci_workflow_name_the_rust_version_of_the_manifest() {
    let workspace = rust_version("chancery-cli");
    assert_file_contains("README.md", &format!("Rust {workspace} or newer"));
    for workflow in [".github/workflows/ci.yml", ".github/workflows/release.yml"] {
        assert_file_contains(workflow, &format!("rust:{workspace}-"));
    }
}

#[test]
fn client_packages_and_deployment_files_have_the_version_of_the_binary() {
    let version = package("chancery-cli").version.to_string();
    for (file, template) in [
        ("CHANGELOG.md", "\n## %\n"),
        ("deploy/compose.yaml", "CHANCERY_VERSION:-%}"),
        ("deploy/helm/chancery/Chart.yaml", "\nversion: %\n"),
        ("deploy/helm/chancery/Chart.yaml", "appVersion: %\n"),
        ("deploy/kubernetes/kustomization.yaml", "newTag: %\n"),
        ("docs/java.md", "<version>%</version>"),
        ("docs/typescript.md", "chancery-client-%.tgz"),
        ("examples/java-quarkus/pom.xml", "<version>%</version>"),
        ("examples/java-spring/pom.xml", "<version>%</version>"),
        ("java/pom.xml", "<version>%</version>"),
        ("package.json", r#""version": "%""#),
        ("python/pyproject.toml", r#"version = "%""#),
        ("tests/clients/examples/packages.sh", "client-%.tgz"),
        ("typescript/package.json", r#""version": "%""#),
    ] {
        assert_file_contains(file, &template.replace('%', &version));
    }
}

#[test]
fn sdk_crates_still_satisfy_a_dependency_on_version_0_1() {
    for name in ["client", "credential", "revocation", "wire", "workload"] {
        let version = package(&format!("chancery-{name}")).version;
        assert_eq!((version.major, version.minor), (0, 1), "{name}");
    }
}
