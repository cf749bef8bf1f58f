//! Details of the issues to which an issue links. They may be in another repository, so they need
//! `issues.read` for the repository that the gateway looks up.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Operation, document::Field, node_id, text};

/// The fields of an `Issue` whose targets the gateway can look up.
const RESOLVABLE: [&str; 5] = [
    "blockedBy",
    "blocking",
    "closedByPullRequestsReferences",
    "parent",
    "subIssues",
];

/// Removes the links from a query's root field, and returns the operations that they need. The
/// caller must classify the rest, which validates the root's arguments.
pub(super) fn take(root: &mut Field) -> Vec<Operation> {
    let arguments = &root.arguments;
    if root.name == "repository" {
        let repo = ["owner", "name"].map(|it| text(arguments, it).unwrap_or_default());
        let issues = root.children.iter_mut().filter(|it| it.name == "issue");
        let taken = issues.flat_map(|issue| {
            let number = issue.arguments.get("number").and_then(Value::as_u64);
            let address = number.map(|it| format!("{}#{it}", repo.join("/")));
            take_from(issue, &[address])
        });
        return taken.collect();
    }
    let ids: Vec<_> = match (root.name.as_str(), arguments.get("ids")) {
        ("node", _) => vec![arguments.get("id")],
        ("nodes", Some(Value::Array(ids))) => ids.iter().map(Some).collect(),
        _ => return Vec::new(),
    };
    let ids = ids
        .into_iter()
        .map(|it| node_id(it).ok().map(str::to_owned));
    let ids = Vec::from_iter(ids);
    take_from(root, &ids)
}

/// `addresses` has each issue to which the selection applies, if the request shows which it is.
fn take_from(issue: &mut Field, addresses: &[Option<String>]) -> Vec<Operation> {
    let is_link = |it: &mut Field| {
        (RESOLVABLE.contains(&it.name.as_str()) || it.name == "timelineItems")
            && has_only_details(it)
    };
    let taken = issue.children.extract_if(.., is_link).map(|it| it.name);
    let links: BTreeSet<_> = taken.collect();
    let read = |link: &String, address: &Option<String>| {
        let read = Operation::new("issues.read");
        match address {
            Some(address) if RESOLVABLE.contains(&link.as_str()) => {
                read.with_lookup("repo", format!("{link} {address}"))
            }
            _ => read.with_unknown("repo", format!("`{link}` may lead to any repository")),
        }
    };
    let all = links
        .iter()
        .flat_map(|link| addresses.iter().map(move |it| read(link, it)));
    all.collect()
}

/// What GitHub's MCP server 1.10 selects of a linked issue. None of it leads any further.
fn has_only_details(parent: &Field) -> bool {
    parent.children.iter().all(|field| {
        let has_only = |name: &str| field.children.iter().all(|it| it.name == name);
        match field.name.as_str() {
            "author" => has_only("login"),
            "repository" => has_only("nameWithOwner"),
            "nodes" | "source" => has_only_details(field),
            "__typename" | "createdAt" | "id" | "number" | "state" | "title" | "totalCount"
            | "url" => field.children.is_empty(),
            _ => false,
        }
    })
}
