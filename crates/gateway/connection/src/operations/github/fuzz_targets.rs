//! Fuzz targets for the parsers of pushes, GraphQL and searches.

use http::{HeaderMap, HeaderValue};
use serde_json::json;

use super::{Api, Classified, Request, Unclassified, classify, search};

fn post(path: &str, body: &[u8], is_complete: bool) -> Classified {
    let mut headers = HeaderMap::new();
    headers.insert("content-type", HeaderValue::from_static("application/json"));
    let request = Request {
        method: "POST",
        host: "git.example",
        path,
        query: "",
        headers: &headers,
        body,
        is_complete,
        outline: None,
    };
    classify(&Api::default(), &request)
}

/// The operations of a push do not depend on how much of it has arrived.
pub fn git_push(input: &[u8]) -> bool {
    let path = "/a/b/git-receive-pack";
    let whole = post(path, input, true);
    for end in (0..input.len()).step_by(input.len() / 16 + 1) {
        let early = post(path, &input[..end], false);
        assert!(early == Err(Unclassified::NeedsMore) || early == whole);
    }
    whole.is_ok()
}

/// Only a mutation writes, and every operation other than `identity.read` has a repository.
pub fn github_graphql(input: &[u8]) -> bool {
    let query = String::from_utf8_lossy(input);
    let body = json!({ "query": query, "variables": { "id": "I_1" } }).to_string();
    let Ok(operations) = post("/api/graphql", body.as_bytes(), true) else {
        return false;
    };
    for operation in operations.iter().filter(|it| it.name != "identity.read") {
        assert!(operation.name.ends_with(".read") || query.contains("mutation"));
        assert!(
            operation.arguments.contains_key("repo")
                || operation.why_unknown("repo").is_some()
                || operation.lookups.iter().any(|it| it.argument == "repo")
        );
    }
    true
}

/// A confined search stops being confined when it gets an alternative.
pub fn github_search(input: &[u8]) -> bool {
    let query = String::from_utf8_lossy(input);
    let is_confined = |query: &str| search::classify("issues.read", query)[0].unknown.is_empty();
    if !is_confined(&query) {
        return false;
    }
    assert!(query.split(' ').any(|it| it.starts_with("repo:")));
    assert!(!is_confined(&format!("{query} OR x")));
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { git_push, github_graphql, github_search }
}
