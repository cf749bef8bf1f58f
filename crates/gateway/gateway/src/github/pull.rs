//! Looks up the pull request that a merge names. The answer is never cached.

use chancery_connection::{Refusal, Route, operations::PullRequest};
use serde_json::{Value, json};

use super::{Question, ask, failed};
use crate::{connections::Secret, providers::Caller, refusals::NOT_APPROVABLE, shared::Shared};

const QUERY: &str = "query ChanceryNodesPull($id: ID!) { node(id: $id) {
    ... on PullRequest { number title headRefOid baseRefName }
} }";

/// The current state of a pull request.
pub(crate) struct Pull {
    pub(crate) number: u64,
    pub(crate) title: String,
    /// The commit that a merge would bring in.
    pub(crate) head: String,
    /// The branch that a merge would change.
    pub(crate) base: String,
}

pub(crate) async fn look_up(
    shared: &Shared,
    secret: &Secret,
    caller: &Caller<'_>,
    route: &Route<'_>,
    pull: &PullRequest,
) -> Result<Pull, Refusal> {
    let (question, [root, head, base]) = match pull {
        PullRequest::Path(path) => (Question::Rest(path), ["", "/head/sha", "/base/ref"]),
        PullRequest::Node(id) => (
            Question::GraphQl(json!({ "query": QUERY, "variables": { "id": id } })),
            ["/data/node", "/headRefOid", "/baseRefName"],
        ),
    };
    let (status, body) = ask(shared, secret, caller, route, question).await?;
    // Besides status 429, GitHub reports a rate limit with status 403, and in GraphQL with status
    // 200 and an error in the body.
    let is_limited = body
        .pointer("/errors/0/type")
        .is_some_and(|it| it == "RATE_LIMITED");
    if is_limited || status.is_server_error() || matches!(status.as_u16(), 403 | 408 | 429) {
        return Err(failed(&format!(
            "the server answered {status}. Try again later, and check the connection's credential and its rate limit"
        )));
    }
    let read = |pull: &Value| {
        let text = |pointer| Some(pull.pointer(pointer)?.as_str()?.to_owned());
        let is_commit = |it: &String| {
            matches!(it.len(), 40 | 64) && it.bytes().all(|it| it.is_ascii_hexdigit())
        };
        Some(Pull {
            number: pull.get("number")?.as_u64()?,
            title: text("/title").unwrap_or_default(),
            head: text(head).filter(is_commit)?,
            base: text(base)?,
        })
    };
    body.pointer(root).and_then(read).ok_or_else(|| {
        NOT_APPROVABLE.because(format!(
            "the merge needs approval, but the server answered {status} without the pull request's head \
             commit: check that it exists, and that the connection's credential can read it"
        ))
    })
}
