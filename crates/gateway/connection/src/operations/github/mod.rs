//! Classifies requests to GitHub, GitHub Enterprise Server and Gitea. An effect has the same
//! operation over REST, GraphQL and git.

pub(super) mod effect;
#[cfg(any(test, fuzzing))]
#[allow(clippy::indexing_slicing)]
pub(crate) mod fuzz_targets;
mod git;
mod graphql;
mod names;
pub(super) mod probable;
mod rest;
mod search;
#[cfg(test)]
mod tests;

pub(super) use self::graphql::Allowlist;
use super::{Api, Operation, Request, Unclassified, operation::invalid};

pub(super) const ROUTES: &str = include_str!("github.toml");

/// Where self-hosted servers have their REST API.
const BASE_PATHS: [&str; 3] = ["/api/v3", "/api/uploads", "/api/v1"];

type Classified = Result<Vec<Operation>, Unclassified>;

/// The host decides how a path is read: at `raw.githubusercontent.com`, `/repos/acme/app/readme` is
/// a file of the repository `repos/acme`.
pub(super) fn classify(api: &Api, request: &Request<'_>) -> Classified {
    // With an administrator's token, Gitea would act as that user.
    let mut parameters = form_urlencoded::parse(request.query.as_bytes());
    if request.headers.contains_key("sudo") || parameters.any(|(name, _)| name == "sudo") {
        return Err(invalid("`sudo` acts as another user: leave it out"));
    }
    match (request.host.split('.').next(), request.path) {
        (Some("api"), "/graphql") => graphql::classify(api, request),
        (Some("api" | "uploads"), _) => rest::classify(api, request, false),
        (Some("raw" | "codeload"), _) => git::classify_download(request),
        _ if request.host == "github.com" => git::classify(request),
        (_, "/api/graphql") => graphql::classify(api, request),
        (_, path) => {
            let mut paths = BASE_PATHS.iter().filter_map(|it| path.strip_prefix(it));
            match paths.find(|it| it.starts_with('/')) {
                Some(path) => rest::classify(
                    api,
                    &Request { path, ..*request },
                    request.path.starts_with("/api/v1/"),
                ),
                None => git::classify(request),
            }
        }
    }
}

/// A request to the REST API, without its base path. `None` for any other request.
pub(super) fn as_rest<'a>(request: &Request<'a>) -> Option<Request<'a>> {
    let host = request.host;
    let path = match host.split('.').next() {
        Some("api" | "uploads") => request.path,
        Some("raw" | "codeload") => return None,
        _ if host == "github.com" || host.ends_with(".githubusercontent.com") => return None,
        _ => BASE_PATHS
            .iter()
            .find_map(|it| request.path.strip_prefix(it))?,
    };
    Some(Request { path, ..*request })
}

pub(super) fn check_repositories(operations: &[Operation]) -> Result<(), Unclassified> {
    let mut names = operations
        .iter()
        .filter_map(|it| it.arguments.get("repo")?.as_str());
    names.try_for_each(names::check_repository)
}
