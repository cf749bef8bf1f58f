//! Finds the repository of the issues to which an issue links, such as its sub-issues.
//!
//! The ID of such a lookup is `FIELD ISSUE`. `FIELD` is a field of GraphQL's `Issue`, or `self`.
//! `ISSUE` is a node ID or `OWNER/NAME#NUMBER`. The classifier has validated both. The answers are
//! not cached, because anyone can add a link.

use std::collections::BTreeSet;

use chancery_connection::operations::Operation;
use serde_json::{Value, json};

use crate::connections::github_nodes::Node;

const REPOSITORY: &str = "repository { nameWithOwner }";

pub(super) fn is_link(id: &str) -> bool {
    id.contains(' ')
}

/// One query for all lookups. The answer to each is `lN`, by its index.
pub(super) fn query(ids: &[String]) -> Value {
    let fields = ids.iter().enumerate().filter_map(|(index, id)| {
        let (field, issue) = id.split_once(' ')?;
        let page = format!("{{ pageInfo {{ hasNextPage }} nodes {{ {REPOSITORY} }} }}");
        let links = match field {
            "self" => String::new(),
            "parent" => format!("parent {{ {REPOSITORY} }}"),
            "closedByPullRequestsReferences" => {
                format!("links: {field}(first: 100, includeClosedPrs: true) {page}")
            }
            _ => format!("links: {field}(first: 100) {page}"),
        };
        let fields = format!("{{ {REPOSITORY} {links} }}");
        let Some((repo, number)) = issue.split_once('#') else {
            return Some(format!(r#"l{index}: node(id: "{issue}") {{ ... on Issue {fields} }}"#));
        };
        let (owner, name) = repo.split_once('/')?;
        Some(format!(
            r#"l{index}: repository(owner: "{owner}", name: "{name}") {{ issue(number: {number}) {fields} }}"#
        ))
    });
    let fields = Vec::from_iter(fields).join("\n");
    json!({ "query": format!("query ChanceryNodesLinked {{ {fields} }}") })
}

/// Replaces these lookups with the repository that GitHub's answer shows, or marks it as unknown.
pub(super) fn apply(ids: &[String], answer: &Value, operations: &mut [Operation]) {
    for operation in operations {
        let is_own = |id: &String| operation.lookups.iter().any(|it| it.id == *id);
        let Some(index) = ids.iter().position(is_own) else {
            continue;
        };
        let taken = std::mem::take(operation);
        *operation = match repository(answer, index) {
            Some(repo) => taken.with("repo", repo),
            None => taken.with_unknown(
                "repo",
                "GitHub did not confirm that the issue exists and links to at most one other repository",
            ),
        };
    }
}

/// The only other repository to which the links lead, or else the issue's own.
fn repository(answer: &Value, index: usize) -> Option<String> {
    // After an error, a link that could not be read is `null`.
    let found = answer.pointer(&format!("/data/l{index}"));
    let found = found.filter(|_| answer.get("errors").is_none())?;
    let issue = found.get("issue").unwrap_or(found);
    let own = Node::of(issue)?.repo;
    let mut linked = Vec::from_iter(issue.get("parent").filter(|it| !it.is_null()));
    if let Some(links) = issue.get("links") {
        let has_more = links.pointer("/pageInfo/hasNextPage")?.as_bool()?;
        linked.extend(links.get("nodes")?.as_array().filter(|_| !has_more)?);
    }
    let repositories = linked.into_iter().map(|it| Some(Node::of(it)?.repo));
    let mut others = repositories.collect::<Option<BTreeSet<_>>>()?;
    others.remove(&own);
    (others.len() <= 1).then(|| others.pop_first().unwrap_or(own))
}
