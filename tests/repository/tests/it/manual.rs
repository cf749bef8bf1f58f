//! The manual stays short, and readers can find each of its pages.

use std::{collections::BTreeMap, fs};

use crate::tree::{files, root};

/// Before you raise this limit, merge pages or remove repetition. Words are not limited, because a limit
/// on them leads to compressed sentences.
const MAX_PAGES: usize = 82;

/// The pages that are linked from messages, alerts and packages in published releases. They must
/// not be moved or deleted.
const RELEASED_PAGES: &[&str] = &[
    "getting-started/install.md",
    "go.md",
    "guides/isolation.md",
    "guides/mint-over-grpc.md",
    "guides/short-lived-credentials.md",
    "guides/workload-agent.md",
    "internals/testing.md",
    "operations/back-up.md",
    "operations/create-a-cluster.md",
    "operations/export.md",
    "operations/gateway.md",
    "operations/kubernetes-and-compose.md",
    "operations/monitor.md",
    "operations/protect-keys.md",
    "operations/recover.md",
    "operations/renew-certificates.md",
    "python.md",
    "reference/export-tables.md",
    "reference/http-api.md",
    "reference/metrics.md",
    "reference/oauth-providers.md",
    "reference/recipes.md",
    "typescript.md",
];

/// Maps each manual page's path in `docs` to its text. Leaves out the design decision records.
fn pages() -> BTreeMap<String, String> {
    let docs = root().join("docs");
    let mut pages = BTreeMap::new();
    for file in files(&docs) {
        let path = file.strip_prefix(&docs).unwrap();
        if path.extension().is_some_and(|it| it == "md") && !path.starts_with("decisions") {
            let text = fs::read_to_string(&file).unwrap();
            pages.insert(path.display().to_string(), text);
        }
    }
    pages
}

#[test]
fn the_hand_written_pages_stay_within_the_page_limit() {
    let mut pages = pages();
    pages.retain(|_, text| !text.lines().any(|it| it.starts_with("<!-- Generated")));
    let count = pages.len();
    assert!(
        count <= MAX_PAGES,
        "the manual has {count} pages, but may have {MAX_PAGES}: merge pages, or remove what is repeated"
    );
}

#[test]
fn the_index_links_every_page() {
    let mut pages = pages();
    let index = pages.remove("README.md").unwrap();
    pages.retain(|path, _| !index.contains(&format!("]({path}")));
    assert!(pages.is_empty(), "docs/README.md lacks {:?}", pages.keys());
}

#[test]
fn the_pages_that_published_releases_link_to_still_exist() {
    let pages = pages();
    for path in RELEASED_PAGES {
        assert!(pages.contains_key(*path), "a release refers to docs/{path}");
    }
}
