//! The commits that an approval of a push or a merge is bound to.
//!
//! A merge names only a pull request, whose branch the agent could change after the approval. So the
//! gateway looks up the head commit, and adds it to the request as a condition that the server checks.

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::{Operation, Request, Unclassified, as_rest, git, graphql, invalid};

const GRAPHQL_PIN: &str = "expectedHeadOid";
const MERGE_LATER: &str = "enablePullRequestAutoMerge";
const MERGES: [&str; 3] = ["mergePullRequest", "enqueuePullRequest", MERGE_LATER];

/// What a request does to a repository.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    /// The request only prepares a push, whose commits come in a later request.
    PushHandshake,
    /// A push, with each update as `REF from OLD to NEW`. The commit IDs determine the pack's effect.
    Push(Vec<String>),
    /// A merge of a pull request.
    Merge(Merge),
}

/// A request that merges a pull request.
#[derive(Debug, PartialEq, Eq)]
pub struct Merge {
    /// The pull request.
    pub pull: PullRequest,
    /// Whether the server merges later, including any commits that are pushed until then.
    pub is_deferred: bool,
    body: Map<String, Value>,
    /// The member that names the expected head commit.
    pin: &'static str,
}

/// How a merge identifies its pull request.
#[derive(Debug, PartialEq, Eq)]
pub enum PullRequest {
    /// Its path in the REST API.
    Path(String),
    /// Its GraphQL node ID.
    Node(String),
}

pub(in crate::operations) fn of(
    request: &Request<'_>,
    operations: &[Operation],
) -> Result<Option<Effect>, Unclassified> {
    let is_graphql = request.path.ends_with("/graphql");
    match (operations, as_rest(request)) {
        ([], _) if may_merge(request)? => Err(invalid(
            "the request is not one of the documented forms of a merge, or has an unusual header",
        )),
        ([], _) => Ok(None),
        (_, rest) if operations.iter().any(|it| it.name == "pulls.merge") => Ok(match rest {
            _ if is_graphql => graphql_merge(request)?,
            Some(rest) => rest_merge(request, rest.path)?,
            None => None,
        }
        .map(Effect::Merge)),
        (_, None) if !is_graphql => Ok(push(request, operations)),
        _ => Ok(None),
    }
}

/// Whether a server could take an unclassified request for a merge.
fn may_merge(request: &Request<'_>) -> Result<bool, Unclassified> {
    let path = percent_decode_str(request.path)
        .decode_utf8_lossy()
        .to_lowercase();
    let segments = || path.split('/').filter(|it| !it.is_empty());
    if segments().take(3).any(|it| it.starts_with("graphql")) && !segments().any(|it| it == "repos")
    {
        return Ok(!request.body.is_empty() && graphql_merge(request)?.is_some());
    }
    let mut rest = segments().skip_while(|it| *it != "pulls");
    Ok(rest.any(|it| it.starts_with("merge")))
}

/// The request has been classified, so its path and its commands are known to be valid.
fn push(request: &Request<'_>, operations: &[Operation]) -> Option<Effect> {
    let is_preparation = matches!(operations, [it] if it.name == "push.prepare");
    match (request.method, git::split(request.path).ok()?.1) {
        ("GET", "info/refs") | ("POST", "git-receive-pack") if is_preparation => {
            Some(Effect::PushHandshake)
        }
        ("POST", "git-receive-pack") => {
            let lines = git::command_lines(request.body).ok()?;
            let updates = lines.into_iter().filter_map(|line| {
                let command = str::from_utf8(line)
                    .ok()?
                    .split('\0')
                    .next()?
                    .trim_end_matches('\n');
                match *Vec::from_iter(command.splitn(3, ' ')) {
                    [old, new, name] => Some(format!("{name} from {old} to {new}")),
                    // A `shallow` line.
                    _ => None,
                }
            });
            Some(Effect::Push(updates.collect()))
        }
        _ => None,
    }
}

/// `path` has no base path.
fn rest_merge(request: &Request<'_>, path: &str) -> Result<Option<Merge>, Unclassified> {
    let path = percent_decode_str(path).decode_utf8_lossy();
    if !matches!(path.split('/').nth(6), Some("merge" | "merge-async")) {
        return Ok(None);
    }
    let body = match request.whole_body()? {
        [] => Value::Null,
        _ => request.json()?,
    };
    let pull = request.path.trim_end_matches('/').rsplit_once('/');
    let (body, pull) = match (body, pull, request.query) {
        (Value::Object(body), Some((pull, _)), "") => (body, pull),
        (Value::Null, Some((pull, _)), "") => (Map::new(), pull),
        _ => {
            return Err(invalid(
                "put the merge's parameters in a JSON object, and none in the URL",
            ));
        }
    };
    // Gitea ignores the case of names, so another spelling could replace the pinned commit.
    let is_gitea = request.path.starts_with("/api/v1/");
    let named = |name: &str| body.iter().find(|it| it.0.eq_ignore_ascii_case(name));
    let pin = if is_gitea { "head_commit_id" } else { "sha" };
    if !body.keys().all(|it| it.is_ascii()) || named(pin).is_some_and(|it| it.0 != pin) {
        return Err(invalid(format!(
            "write the merge's parameters in ASCII, and `{pin}` in lower case"
        )));
    }
    Ok(Some(Merge {
        pull: PullRequest::Path(pull.to_owned()),
        is_deferred: named("merge_when_checks_succeed").is_some_and(|it| *it.1 != false),
        body,
        pin,
    }))
}

fn graphql_merge(request: &Request<'_>) -> Result<Option<Merge>, Unclassified> {
    let body = request.json()?;
    let mutations = graphql::mutations(body.clone(), request.body.len())?;
    if !mutations.iter().any(|it| MERGES.contains(&it.0.as_str())) {
        return Ok(None);
    }
    let ([(name, input)], Value::Object(body)) = (&*mutations, body) else {
        return Err(invalid("a merge must be the only mutation of its request"));
    };
    let id = input.get("pullRequestId").and_then(Value::as_str);
    let id = id.ok_or_else(|| invalid("the merge has no `pullRequestId`"))?;
    Ok(Some(Merge {
        pull: PullRequest::Node(id.to_owned()),
        is_deferred: name == MERGE_LATER,
        body,
        pin: GRAPHQL_PIN,
    }))
}

impl Merge {
    /// The request's body, changed so that the server merges only if the head commit is `head`.
    ///
    /// # Errors
    /// The request expects another commit, or has no place for one.
    pub fn pinned(&self, head: &str) -> Result<String, Unclassified> {
        let mut body = self.body.clone();
        let PullRequest::Node(id) = &self.pull else {
            self.pin_in(&mut body, head)?;
            return Ok(Value::Object(body).to_string());
        };
        let variables = body.get_mut("variables").and_then(Value::as_object_mut);
        let inputs = variables
            .into_iter()
            .flat_map(Map::values_mut)
            .filter_map(Value::as_object_mut);
        for input in inputs.filter(|it| it.get("pullRequestId").is_some_and(|it| it == id)) {
            self.pin_in(input, head)?;
        }
        let body = Value::Object(body);
        let text = body.to_string();
        // The mutation may not use those variables.
        match &*graphql::mutations(body, text.len())? {
            [(_, input)] if input.get(GRAPHQL_PIN).is_some_and(|it| it == head) => Ok(text),
            _ => Err(invalid(format!(
                "pass the mutation's `input` as one variable, or set its `{GRAPHQL_PIN}` to {head}"
            ))),
        }
    }

    fn pin_in(&self, object: &mut Map<String, Value>, head: &str) -> Result<(), Unclassified> {
        match object.insert(self.pin.to_owned(), head.into()) {
            Some(given) if !given.is_null() && given != "" && given != head => {
                Err(invalid(format!(
                    "`{}` is not the pull request's head commit, which is {head}",
                    self.pin
                )))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, header};
    use serde_json::json;

    use super::*;

    /// The body of a merge after the commit `abc` has been pinned.
    fn pinned(url: &str, body: &str) -> Result<Value, String> {
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, "application/json".parse().unwrap())]);
        let (url, query) = url.split_once('?').unwrap_or((url, ""));
        let (host, path) = url.split_at(url.find('/').unwrap());
        let request = Request {
            query,
            body: body.as_bytes(),
            ..Request::without_body("POST", host, path, &headers)
        };
        let text = match of(&request, &[Operation::new("pulls.merge")]) {
            Ok(Some(Effect::Merge(merge))) => merge.pinned("abc"),
            Ok(_) => return Ok(Value::Null),
            Err(why) => Err(why),
        };
        text.map(|it| serde_json::from_str(&it).unwrap())
            .map_err(|why| why.to_string())
    }

    #[test]
    fn a_rest_merge_is_pinned_unless_the_server_could_read_another_commit() {
        let (github, gitea) = (
            "api.github.com/repos/a/b/pulls/7",
            "git.test/api/v1/repos/a/b/pulls/7",
        );
        for (pull, action, body, expected) in [
            (github, "merge", "", Ok(json!({ "sha": "abc" }))),
            (
                github,
                "m%65rge-async",
                r#"{"sha":null}"#,
                Ok(json!({ "sha": "abc" })),
            ),
            (github, "update-branch", "", Ok(Value::Null)),
            (
                gitea,
                "merge",
                r#"{"Do":"merge"}"#,
                Ok(json!({ "Do": "merge", "head_commit_id": "abc" })),
            ),
            (github, "merge", r#"{"sha":"def"}"#, Err("which is abc")),
            (github, "merge?sha=def", "", Err("none in the URL")),
            (
                gitea,
                "merge",
                r#"{"Head_Commit_ID":""}"#,
                Err("lower case"),
            ),
        ] {
            match (pinned(&format!("{pull}/{action}"), body), expected) {
                (Err(why), Err(expected)) => assert!(why.contains(expected), "{why}"),
                (found, expected) => {
                    assert_eq!(found, expected.map_err(str::to_owned), "{action} {body}")
                }
            }
        }
    }

    #[test]
    fn an_unclassified_request_that_may_merge_cannot_be_approved() {
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, "application/json".parse().unwrap())]);
        let mutation = |name| {
            format!(
                r#"{{"query":"mutation {{ {name}(input: {{pullRequestId: \"1\"}}) {{ a }} }}"}}"#
            )
        };
        for (path, body, is_refused) in [
            ("/repos/a/b/pulls/7/merge", String::new(), true),
            ("/repositories/1/pulls/7/M%65rge.json", String::new(), true),
            ("/repos/graphql/b/pulls/7/merge", String::new(), true),
            ("/repos/a/b/pulls/7/unknown", String::new(), false),
            ("/graphql/", mutation(r"\u006dergePullRequest"), true),
            ("/graphql", mutation("closePullRequest"), false),
        ] {
            let request = Request {
                body: body.as_bytes(),
                ..Request::without_body("POST", "api.github.com", path, &headers)
            };
            assert_eq!(of(&request, &[]).is_err(), is_refused, "{path} {body}");
        }
    }

    #[test]
    fn a_graphql_merge_is_pinned_in_the_input_that_it_uses() {
        let merge =
            |input: &str| format!("mergePullRequest(input: {input}) {{ clientMutationId }}");
        let send = |fields: String| {
            let query = format!("mutation($in: MergePullRequestInput!) {{ {fields} }}");
            let body =
                json!({ "query": query, "variables": { "in": { "pullRequestId": "PR_1" } } });
            pinned("api.github.com/graphql", &body.to_string())
        };
        assert_eq!(
            send(merge("$in")).unwrap()["variables"]["in"][GRAPHQL_PIN],
            "abc"
        );
        assert!(send(merge(r#"{pullRequestId: "PR_1", expectedHeadOid: "abc"}"#)).is_ok());
        assert!(
            send(merge(r#"{pullRequestId: "PR_1"}"#))
                .unwrap_err()
                .contains("one variable")
        );
        let twice = format!(
            "a: {} b: {}",
            merge("$in"),
            merge(r#"{pullRequestId: "PR_2"}"#)
        );
        assert!(send(twice).unwrap_err().contains("only mutation"));
    }
}
