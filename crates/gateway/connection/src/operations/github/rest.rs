//! The REST requests whose operation depends on more than their route.

use base64::{Engine, engine::general_purpose::STANDARD};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::{Api, Classified, Operation, Request, Unclassified, invalid, names, search};

pub(super) fn classify(api: &Api, request: &Request<'_>, is_gitea: bool) -> Classified {
    match (request.method, request.path) {
        ("GET", "/") => return Ok(vec![Operation::new("identity.read")]),
        ("GET", "/search/issues") => return classify_search("issues.read", request),
        // A repository in the results can have a `temp_clone_token`.
        ("GET", "/search/code" | "/search/commits" | "/search/repositories") => {
            return classify_search("contents.read", request);
        }
        _ => {}
    }
    let mut operations = Vec::new();
    for operation in api.route(request)? {
        let repo = operation.arguments.get("repo").and_then(Value::as_str);
        match repo.map(str::to_owned) {
            Some(repo) => {
                names::check_repository(&repo)?;
                if matches!(&*operation.name, "issues.create" | "issues.update") {
                    operations.extend(assign_to_copilot(&repo, request)?);
                }
                operations.extend(refine(operation, &repo, request, is_gitea)?);
            }
            None => operations.push(operation),
        }
    }
    Ok(operations)
}

fn classify_search(operation: &str, request: &Request<'_>) -> Classified {
    let query = text(request, "query.q")?.unwrap_or_default();
    Ok(search::classify(operation, &query))
}

fn refine(operation: Operation, repo: &str, request: &Request<'_>, is_gitea: bool) -> Classified {
    // The segments after `/repos/OWNER/NAME`.
    let path: Vec<_> = request.path.split('/').skip(4).collect();
    let refined = match (operation.name.as_str(), path.as_slice()) {
        ("contents.read", _) if reads_fork(&path, request.query, repo) => {
            let why = "the revision may name a fork";
            return Ok(vec![
                Operation::new("contents.read").with_unknown("repo", why),
            ]);
        }
        ("contents.read", _) => return Ok(vec![operation.or_anonymously("public.read")]),
        ("contents.write", ["merges"]) => {
            names::branch(&text(request, "body.head")?.unwrap_or_default())?;
            vec![commit_to(text(request, "body.base")?)?]
        }
        ("contents.write", _) => {
            let mut writes = vec![commit_to(text(request, "body.branch")?)?];
            // Gitea commits to `new_branch` if there is one. GitHub ignores it.
            if let Some(branch) = text(request, "body.new_branch")? {
                if is_gitea {
                    writes.clear();
                }
                writes.push(commit_to(Some(branch))?);
            }
            writes
        }
        ("refs.write", [_, _, name @ ..]) => vec![change_ref(name, request)?],
        ("pulls.create", _) => create_pull(repo, request)?,
        ("pulls.review", [.., "reviews" | "events"]) => {
            vec![names::review(request.field("body.event")?.as_ref())]
        }
        ("issues.read", [_, number, link @ ("parent" | "sub_issues")])
        | ("issues.read", [_, number, "dependencies", link]) => {
            return Ok(vec![operation, read_links(repo, number, link)]);
        }
        ("issues.update", [_, _, "sub_issue" | "sub_issues", ..]) => {
            return Ok(vec![operation, change_sub_issue(request)?]);
        }
        ("issues.create" | "issues.update", [_] | [_, _])
            if has(request, "body.parent_issue_id")?
                || has(request, "body.duplicate_issue_id")? =>
        {
            let why = "the linked issue may be in another repository";
            return Ok(vec![
                operation,
                Operation::new("issues.update").with_unknown("repo", why),
            ]);
        }
        _ => return Ok(vec![operation]),
    };
    Ok(refined
        .into_iter()
        .map(|it| it.with("repo", repo))
        .collect())
}

/// `agent_assignment` gives Copilot instructions, and can name another repository to work in.
fn assign_to_copilot(repo: &str, request: &Request<'_>) -> Classified {
    let takes_assignees = matches!(
        Vec::from_iter(request.path.split('/').skip(4)).as_slice(),
        ["issues"] | ["issues", _] | ["issues", _, "assignees"]
    );
    // Reading an object as a field fails. Any other failure recurs below.
    let is_absent = || matches!(has(request, "body.agent_assignment"), Ok(false));
    if !takes_assignees || request.method == "DELETE" || is_absent() {
        return Ok(Vec::new());
    }
    let target = text(request, "body.agent_assignment.target_repo")?;
    let target = target.as_deref().unwrap_or(repo);
    names::check_repository(target)?;
    Ok(vec![Operation::new("copilot.assign").with("repo", target)])
}

/// Reading the issues to which an issue links. `link` is the last segment of the path.
fn read_links(repo: &str, number: &str, link: &str) -> Operation {
    let read = Operation::new("issues.read");
    let field = match link {
        "sub_issues" => Some("subIssues"),
        "blocked_by" => Some("blockedBy"),
        "parent" | "blocking" => Some(link),
        _ => None,
    };
    match field.zip(number.parse::<u32>().ok()) {
        Some((field, number)) => read.with_lookup("repo", format!("{field} {repo}#{number}")),
        None => read.with_unknown("repo", "the linked issues may be in another repository"),
    }
}

/// REST names a sub-issue by its database ID, from which GitHub derives the legacy node ID.
fn change_sub_issue(request: &Request<'_>) -> Result<Operation, Unclassified> {
    let id = request.field("body.sub_issue_id")?;
    let id = id.as_ref().and_then(Value::as_u64);
    let id = id.ok_or_else(|| invalid("`body.sub_issue_id` must be a number"))?;
    let node = STANDARD.encode(format!("05:Issue{id}"));
    Ok(Operation::new("issues.update").with_lookup("repo", format!("self {node}")))
}

fn commit_to(branch: Option<String>) -> Result<Operation, Unclassified> {
    let write = Operation::new("contents.write");
    Ok(match branch {
        Some(branch) => write.with("branch", names::branch(&branch)?),
        None => write.with_unknown(
            "branch",
            "the request changes the default branch: name a branch",
        ),
    })
}

/// `path` has the segments after `git/refs`.
fn change_ref(path: &[&str], request: &Request<'_>) -> Result<Operation, Unclassified> {
    let name = match path {
        [] => text(request, "body.ref")?.unwrap_or_default(),
        _ => format!(
            "refs/{}",
            percent_decode_str(&path.join("/")).decode_utf8_lossy()
        ),
    };
    let is_deletion = request.method == "DELETE"
        || text(request, "body.sha")?.is_some_and(|sha| sha.bytes().all(|it| it == b'0'));
    names::ref_change(&name, is_deletion)
}

fn create_pull(repo: &str, request: &Request<'_>) -> Classified {
    let head = text(request, "body.head")?.unwrap_or_default();
    let head = without_owner(&head, repo);
    let head_repo = text(request, "body.head_repo")?;
    let is_fork = head.contains(':') || head_repo.is_some_and(|it| !it.eq_ignore_ascii_case(repo));
    let base = text(request, "body.base")?.unwrap_or_default();
    let mut operations = vec![match is_fork {
        true => Operation::new("forks.propose"),
        false => Operation::new("pulls.create")
            .with("branch", names::branch(head)?)
            .with("base", names::branch(&base)?),
    }];
    // This turns an existing issue into the pull request.
    if has(request, "body.issue")? {
        operations.push(Operation::new("issues.update"));
    }
    Ok(operations)
}

/// Whether a revision in the path or in the query may belong to a fork.
fn reads_fork(path: &[&str], query: &str, repo: &str) -> bool {
    let in_path = match path {
        [
            "compare" | "commits" | "branches" | "tarball" | "zipball",
            rest @ ..,
        ] => rest.join("/"),
        _ => String::new(),
    };
    let mut parameters = form_urlencoded::parse(query.as_bytes());
    names_fork(&in_path, repo)
        || parameters
            .any(|(name, value)| (name == "ref" || name == "sha") && names_fork(&value, repo))
}

/// Whether a revision or a side of `BASE...HEAD` may have the form `OWNER:BRANCH` or `OWNER:NAME:BRANCH`.
fn names_fork(range: &str, repo: &str) -> bool {
    let range = percent_decode_str(range).decode_utf8_lossy();
    range
        .split("...")
        .any(|it| without_owner(it, repo).contains([':', '%']))
}

/// Shortens `OWNER:BRANCH` to `BRANCH` if that is the repository's own owner.
fn without_owner<'a>(head: &'a str, repo: &str) -> &'a str {
    match head.split_once(':').zip(repo.split_once('/')) {
        Some(((named, branch), (owner, _))) if named.eq_ignore_ascii_case(owner) => branch,
        _ => head,
    }
}

fn has(request: &Request<'_>, field: &str) -> Result<bool, Unclassified> {
    Ok(request.field(field)?.is_some())
}

/// A string field. Servers treat an empty string and `null` as absent.
fn text(request: &Request<'_>, field: &str) -> Result<Option<String>, Unclassified> {
    match request.field(field)? {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text).filter(|it| !it.is_empty())),
        Some(_) => Err(invalid(format!("`{field}` must be a string"))),
    }
}
