//! What a request that could not be classified probably does.

use chancery_client::UNKNOWN_OPERATION;

use super::{Api, BASE_PATHS, Operation, Request, git};

pub(in crate::operations) fn operations(api: &Api, request: &Request<'_>) -> Vec<Operation> {
    let is_api_host = matches!(request.host.split('.').next(), Some("api" | "uploads"));
    let rest = match is_api_host {
        true => Some(request.path),
        false => BASE_PATHS
            .iter()
            .filter(|_| request.host != "github.com")
            .find_map(|it| request.path.strip_prefix(it)),
    };
    if let Some(found) = rest.and_then(|path| api.route(&Request { path, ..*request }).ok()) {
        return found
            .into_iter()
            .map(|operation| with_missing_resources(api, operation))
            .collect();
    }
    let path = rest.map_or(Some(request.path), |path| path.strip_prefix("/repos"));
    let path = format!("{}/", path.unwrap_or_default());
    let Ok((repo, rest)) = git::split(&path) else {
        return Vec::new();
    };
    let repo = repo
        .strip_suffix(".git")
        .unwrap_or(repo)
        .to_ascii_lowercase();
    let mut found = match rest {
        "git-receive-pack/" => pushed_refs(request),
        _ => Vec::new(),
    };
    if found.is_empty() {
        found.push(Operation::new(UNKNOWN_OPERATION));
    }
    found
        .into_iter()
        .map(|operation| operation.with("repo", repo.as_str()))
        .collect()
}

/// The route alone does not show the resources that are in the body.
fn with_missing_resources(api: &Api, mut operation: Operation) -> Operation {
    let arguments = api
        .definition(&operation.name)
        .into_iter()
        .flat_map(|it| &it.arguments);
    for argument in arguments.filter(|it| it.is_resource) {
        if !operation.arguments.contains_key(&argument.name) {
            operation = operation.with_unknown(&argument.name, "the request could not be read");
        }
    }
    operation
}

/// The ref updates of a push that has options or a signature. Every other line is skipped.
fn pushed_refs(request: &Request<'_>) -> Vec<Operation> {
    let lines = git::command_lines(request.body)
        .unwrap_or_default()
        .into_iter();
    let commands = lines.filter_map(|line| str::from_utf8(line).ok()?.split(['\0', '\n']).next());
    commands
        .filter_map(|command| git::parse_command(command).ok())
        .collect()
}
