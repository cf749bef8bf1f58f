//! Resolves the opaque IDs in requests to GitHub to their repository and branch.

mod links;
pub(crate) mod pull;

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use chancery_connection::{Refusal, Route, operations::Operation};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    body::RequestBody,
    connections::{Connection, Secret, github_nodes::Node},
    credential::Credential,
    providers::Caller,
    refusals::{self, NOT_GRANTED, UNREACHABLE},
    shared::Shared,
    upstream::{self, Destination, Head},
};

/// GitHub's limit for `nodes`.
const MAX_IDS: usize = 100;
const MAX_RESPONSE_BYTES: usize = 256 << 10;
const TIMEOUT: Duration = Duration::from_secs(15);
/// An ID of any other type is refused. The classifier relies on that: it does not expect a file
/// behind `node`.
const QUERY: &str = "query ChanceryNodes($ids: [ID!]!) { nodes(ids: $ids) {
    ... on Repository { nameWithOwner }
    ... on Issue { repository { nameWithOwner } }
    ... on IssueComment { repository { nameWithOwner } }
    ... on Label { repository { nameWithOwner } }
    ... on PullRequest { repository { nameWithOwner } }
    ... on PullRequestReview { repository { nameWithOwner } }
    ... on PullRequestReviewComment { repository { nameWithOwner } }
    ... on PullRequestReviewThread { repository { nameWithOwner } }
    ... on Ref { prefix name repository { nameWithOwner } }
} }";

/// Replaces the lookups of `operations` with arguments, with at most one request to GitHub for IDs
/// and one for links between issues.
pub(crate) async fn resolve(
    shared: &Shared,
    connection: &Connection,
    caller: &Caller<'_>,
    route: &Route<'_>,
    operations: &mut [Operation],
) -> Result<(), Refusal> {
    let secret = connection.usable_secret()?;
    let lookups = operations.iter().flat_map(|it| &it.lookups);
    let ids: BTreeSet<_> = lookups.map(|it| it.id.clone()).collect();
    if ids.len() > MAX_IDS {
        return Err(NOT_GRANTED.because(format!(
            "a GraphQL request may have at most {MAX_IDS} node IDs: split it"
        )));
    }
    let (links, ids): (Vec<_>, Vec<_>) = ids.into_iter().partition(|it| links::is_link(it));
    let (mut nodes, mut missing) = (HashMap::new(), Vec::new());
    for id in ids {
        if let Some(node) = secret.github_nodes.get(&route.upstream, &id) {
            nodes.insert(id, node);
        } else {
            missing.push(id);
        }
    }
    let graphql = |query: Value| async move {
        ask(shared, secret, caller, route, Question::GraphQl(query)).await
    };
    if !missing.is_empty() {
        let query = json!({ "query": QUERY, "variables": { "ids": missing } });
        let (status, body) = graphql(query).await?;
        let fetched = body.pointer("/data/nodes").and_then(Value::as_array);
        let fetched = fetched.filter(|it| it.len() == missing.len()).ok_or_else(|| {
            failed(&format!(
                "GitHub answered {status} without them. Check the connection's credential and its rate limit"
            ))
        })?;
        for (id, node) in missing.into_iter().zip(fetched.iter().map(Node::of)) {
            let Some(node) = node else { continue };
            secret.github_nodes.insert(&route.upstream, &id, &node);
            nodes.insert(id, node);
        }
    }
    if !links.is_empty() {
        // A rule without a `repo` limit does not depend on the answer.
        let answer = graphql(links::query(&links)).await.map(|it| it.1);
        links::apply(&links, &answer.unwrap_or_default(), operations);
    }
    for operation in operations {
        for lookup in std::mem::take(&mut operation.lookups) {
            let node = nodes.get(&lookup.id);
            let (value, expected) = match lookup.argument.as_str() {
                "branch" => (node.and_then(|it| it.branch.clone()), "branch"),
                _ => (
                    node.map(|it| it.repo.clone()),
                    "repository, issue, pull request, comment or label",
                ),
            };
            let value = value.ok_or_else(|| {
                NOT_GRANTED.because(format!(
                    "`{}` is refused: the ID {:.64} names no {expected} that this grant's GitHub \
                     token can read. Check the ID, and that the grant names its repository",
                    operation.name, lookup.id
                ))
            })?;
            operation.arguments.insert(lookup.argument, value.into());
        }
    }
    Ok(())
}

enum Question<'a> {
    GraphQl(Value),
    /// A `GET` of this path.
    Rest(&'a str),
}

async fn ask(
    shared: &Shared,
    secret: &Secret,
    caller: &Caller<'_>,
    route: &Route<'_>,
    question: Question<'_>,
) -> Result<(StatusCode, Value), Refusal> {
    let answer = timeout(TIMEOUT, fetch(shared, secret, caller, route, question)).await;
    answer.map_err(|_| failed("the lookup timed out"))?
}

/// Asks the request's own server, with the credential and the sockets that the request would use.
async fn fetch(
    shared: &Shared,
    secret: &Secret,
    caller: &Caller<'_>,
    route: &Route<'_>,
    question: Question<'_>,
) -> Result<(StatusCode, Value), Refusal> {
    let upstream = secret
        .upstreams
        .iter()
        .find(|it| *it.authority == route.upstream);
    let upstream = upstream.ok_or_else(|| failed("the connection lacks this host"))?;
    let issued = match &secret.provider {
        Some(provider) => Some(provider.credential(caller).await?),
        None => None,
    };
    let short_lived = (issued.as_ref().zip(upstream.placement.as_ref()))
        .and_then(|(issued, placement)| Credential::new(placement, issued.answer.token.as_bytes()));
    let mut headers = HeaderMap::new();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::USER_AGENT, HeaderValue::from_static("chancery"));
    for credential in upstream.credentials.iter().chain(&short_lived) {
        if let Credential::Header(name, value) = credential {
            headers.insert(name, value.clone());
        }
    }
    let (method, path, body) = match (question, route.target.path().starts_with("/api/")) {
        (Question::GraphQl(query), true) => (Method::POST, "/api/graphql", query.to_string()),
        (Question::GraphQl(query), false) => (Method::POST, "/graphql", query.to_string()),
        (Question::Rest(path), _) => (Method::GET, path, String::new()),
    };
    let head = Head {
        method,
        target: path.parse().map_err(|_| failed("the path is invalid"))?,
        headers,
        is_websocket: false,
        accepts_trailers: false,
    };
    let agent = shared.agents.of(caller.token, &shared.connections.budgets);
    let destination = Destination {
        dialer: &shared.dialer,
        verifier: &shared.verifier,
        authorizer: &shared.authorizer,
        bearer: caller.bearer,
        token: caller.token,
        pool: &agent.pool,
        upstream,
        is_grpc: false,
        is_single_use: false,
        further: &[],
    };

    let sent = upstream::send(
        &destination,
        head,
        RequestBody::Buffered(body.into()),
        || (),
    )
    .await;
    let scrubber = issued.as_ref().map_or(&secret.scrubber, |it| &it.scrubber);
    let (response, _lease) = sent.map_err(|it| refusals::scrubbed(it, scrubber))?;
    if let Some((provider, issued)) = secret.provider.as_ref().zip(issued.as_ref()) {
        provider.observe(caller.token, issued, &response);
    }
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
        .collect()
        .await;
    let body = body.map_err(|_| failed("the response is incomplete or too large"))?;
    Ok((
        status,
        // Callers treat a missing field as a failed lookup.
        serde_json::from_slice(&body.to_bytes()).unwrap_or_default(),
    ))
}

fn failed(cause: &str) -> Refusal {
    UNREACHABLE.because(format!(
        "the request was not sent, because the gateway could not look up what it refers to: {cause}"
    ))
}
