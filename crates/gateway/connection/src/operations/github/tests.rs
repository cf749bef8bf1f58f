use chancery_client::v1;
use http::{HeaderMap, HeaderValue};
use serde_json::{Value, json};

use super::*;

const OLD: &str = "1111111111111111111111111111111111111111";
const ZERO: &str = "0000000000000000000000000000000000000000";
const PUSH: &str = "POST github.com/a/b.git/git-receive-pack";

/// `line` is `METHOD HOST/PATH`. The host defaults to `api.github.com`.
fn classified(line: &str, body: &[u8], is_complete: bool) -> Classified {
    let (method, url) = line.split_once(' ').unwrap();
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let (host, path) = url.split_at(url.find('/').unwrap());
    let host = if host.is_empty() {
        "api.github.com"
    } else {
        host
    };
    let mut headers = HeaderMap::new();
    headers.insert("content-type", HeaderValue::from_static("application/json"));
    let spec = v1::ConnectionSpec {
        error_format: "github".to_owned(),
        ..Default::default()
    };
    let request = Request {
        method,
        host,
        path,
        query,
        headers: &headers,
        body,
        is_complete,
        outline: None,
    };
    Api::of(&spec, "").unwrap().classify(&request)
}

/// `expected` lists operations with their sorted values, `#ID` for a lookup and `?` for an unknown
/// argument. After a `!`, it is a part of the refusal.
fn check(line: &str, body: &str, expected: &str) {
    let describe = |it: &Operation| {
        let known = it
            .arguments
            .values()
            .map(|it| it.as_str().unwrap().to_owned());
        let lookups = it.lookups.iter().map(|it| format!("#{}", it.id));
        let mut values: Vec<_> = known
            .chain(lookups)
            .chain(it.unknown.iter().map(|_| "?".to_owned()))
            .collect();
        values.sort();
        format!("{}({})", it.name, values.join(","))
    };
    match (
        classified(line, body.as_bytes(), true),
        expected.strip_prefix('!'),
    ) {
        (Ok(all), None) => assert_eq!(
            all.iter().map(describe).collect::<Vec<_>>().join(" "),
            expected,
            "{line} {body}"
        ),
        (Err(why), Some(cause)) if why.to_string().contains(cause) => {}
        (other, _) => panic!("{line} {body}: expected {expected}, got {other:?}"),
    }
}

fn rows(table: &str) -> impl Iterator<Item = (&str, &str)> {
    table
        .trim()
        .lines()
        .map(|it| it.trim().split_once(" => ").unwrap())
}

fn check_graphql(query: &str, variables: &Value, expected: &str) {
    check(
        "POST /graphql",
        &json!({ "query": query, "variables": variables }).to_string(),
        expected,
    );
}

fn pkt_lines(lines: &str) -> String {
    let lines = lines.replace("OLD", OLD).replace("ZERO", ZERO);
    let lines: Vec<_> = lines
        .split(';')
        .map(|it| format!("{:04x}{it}", it.len() + 4))
        .collect();
    lines.concat() + "0000"
}

#[test]
fn rest_requests_are_classified_by_host_route_and_body() {
    let table = r#"
        GET /repos/A/B/issues => issues.read(a/b)
        GET ghes.example/api/v3/repos/a/b/issues => issues.read(a/b)
        GET raw.githubusercontent.com/repos/a/b/issues => contents.read(repos/a)
        GET github.com/repos/a/b/issues => !none of
        GET /repos/a/b/issues/1/timeline => issues.read(?)
        GET /repos/a/b/issues/1/sub_issues => issues.read(a/b) issues.read(#subIssues a/b#1)
        GET /repos/a/b/issues/1)/parent => issues.read(a/b) issues.read(?)
        GET /repos/a/b/issues/1/dependencies/new => issues.read(a/b) issues.read(?)
        POST /repos/a/b/issues/1/sub_issues | {"sub_issue_id":1} => issues.update(a/b) issues.update(#self MDU6SXNzdWUx)
        POST /repos/a/b/issues/1/sub_issues | {"sub_issue_id":"1"} => !must be a number
        GET /search/repositories?q=secret => contents.read(?)
        GET /repos/a/b/compare/main...a:x => contents.read(a/b)
        GET /repos/a/b/compare/main...a%3Afork%3Ax => contents.read(?)
        GET /repos/a/b/commits/c:main => contents.read(?)
        GET /repos/a/b/contents/f?ref=c:main => contents.read(?)
        GET git.example/api/v1/user?sud%6f=root => !another user
        POST github.com/a/b/info/lfs/locks/1/unlock | {"Force":true} => !another user
        POST github.com/a/b/info/lfs/locks/1/unlock | {"force":false} => push.prepare(a/b)
        PUT /repos/a/b/contents/f | {} => contents.write(?,a/b)
        PUT /repos/a/b/contents/f | {"branch":"x","new_branch":"y"} => contents.write(a/b,x) contents.write(a/b,y)
        PUT /repos/a/b/contents/f | {"branch":"x/y:main"} => !invalid
        POST /repos/a/b/git/refs | {"ref":"refs/tags/v1","sha":"1"} => tags.write(a/b,v1)
        PATCH /repos/a/b/git/refs/heads%2Fmain | {"ref":"refs/heads/x"} => contents.write(a/b,main)
        DELETE /repos/a/b/git/refs/heads/x/y => branches.delete(a/b,x/y)
        POST /repos/a/b/pulls | {"head":"a:x","base":"main"} => pulls.create(a/b,main,x)
        POST /repos/a/b/pulls | {"head":"x","head_repo":"fork"} => forks.propose(a/b)
        POST /repos/a/b/pulls/1/reviews | {"event":"COMMENT"} => pulls.review(a/b)
        POST /repos/a/b/pulls/1/reviews/2/events | {"event":"approve"} => pulls.approve(a/b)
        POST /repos/a/b/issues | {"parent_issue_id":1} => issues.create(a/b) issues.update(?)
        POST github.com/a/b.git/info/lfs/objects/batch | {"operation":"upload"} => push.prepare(a/b)
        PUT git.example/a/b.git/info/lfs/objects/0a/1 => lfs.upload(a/b)
        PUT git.example/api/v1/repos/a/b/contents/f | {"branch":"x","new_branch":"y"} => contents.write(a/b,y)
        POST /graphql | [{"query":"{__typename}"}] => !batches
        POST /graphql | {"query":"{__typename}","variables":"{}"} => !`variables` object
        POST /graphql?query=x | {"query":"{__typename}"} => !URL parameters
    "#;
    for (request, expected) in rows(table) {
        let (line, body) = request.split_once(" | ").unwrap_or((request, ""));
        check(line, body, expected);
    }
}

#[test]
fn a_query_is_confined_only_if_every_field_is() {
    let table = r#"
        name owner { login } => metadata.read(a/b)
        name: object { ... on Blob { text } } issues { nodes { body } } => contents.read(a/b) issues.read(a/b)
        name: tempCloneToken => !repository.tempCloneToken
        owner { repository(name: "c") @skip(if: true) { name } } => !owner.repository
        parent { defaultBranchRef { target { oid } } } => !defaultBranchRef.target
        parent { owner { repository(name: "c") { name } } } => !owner.repository
        issue { subIssues { nodes { body } } } => !nodes.body
        issue { timelineItems { totalCount } } => issues.read(a/b) issues.read(?)
        issue { timelineItems { nodes { source { body } } } } => !issue.timelineItems
        issue(number: 1) { parent { author { login } } } => issues.read(a/b) issues.read(?)
        issue { parent { author { repository(name: "c") { nameWithOwner } } } } => !parent.author
        issue { issueFieldValues { nodes { value field { name } } } } => issues.read(a/b)
        pullRequest { headRef { target { ... on Commit { message } } } } => !target.message
        pullRequest { closingIssuesReferences { nodes { title } } } => !nodes.title
    "#;
    for (fields, expected) in rows(table) {
        let query = format!(
            r#"{{ repository(owner: "a", name: "b") {{ ...f }} }} fragment f on Repository {{ {fields} }}"#
        );
        check_graphql(&query, &Value::Null, expected);
    }
}

#[test]
fn root_fields_and_their_resolved_arguments_decide() {
    let table = r#"
        query($id: ID = "J") { node(id: $id) { ... on PullRequest { title } } } => pulls.read(#I)
        { node(id: "I") { parent { title } } } => issues.read(#I)
        { node(id: "I") { parent { author { login } } } } => issues.read(#I) issues.read(#parent I)
        { user(login: "a") { organizations { nodes { teams { nodes { slug } } } } } } => accounts.read(?)
        { user(login: "a") { repository(name: "c") { name } } } => !user.repository
        { viewer { repositories { totalCount } } } => !viewer.repositories
        { node(id: "I", id: "J") { id } } => !repeated
        query a { __typename } mutation b { __typename } => !one operation
        { ...f } fragment f on Query { ...f } => !too deep
        mutation { ... { addComment: mergePullRequest(input: {pullRequestId: "I"}) { __typename } } } => pulls.merge(#I)
        mutation($e: E = APPROVE) { addPullRequestReview(input: {pullRequestId: "I", event: $e}) { __typename } } => pulls.approve(#I)
        mutation { closeIssue(input: {issueId: "I"}) { issue { url } } } => issues.update(#I)
        mutation { closeIssue(input: {issueId: "I"}) { issue { body } } } => issues.update(#I) issues.read(#I)
        mutation { addSubIssue(input: {issueId: "I", subIssueId: "J"}) { __typename } } => issues.update(#I) issues.update(#J)
        mutation { addSubIssue(input: {issueId: "I", subIssueUrl: "u"}) { __typename } } => !input.subIssueUrl
        mutation { updateIssue(input: {id: "I", agentAssignment: {targetRepositoryId: "J"}}) { __typename } } => issues.update(#J) copilot.assign(#J) issues.update(#I) copilot.assign(#I)
        mutation { updateRefs(input: {repositoryId: "I", refUpdates: [{name: "refs/heads/x", afterOid: "0"}]}) { __typename } } => branches.delete(#I,x)
        mutation { createCommitOnBranch(input: {branch: {id: "I", branchName: "x"}}) { __typename } } => !either
    "#;
    for (query, expected) in rows(table) {
        check_graphql(query, &json!({ "id": "I" }), expected);
    }
    check_graphql("{ #\r __typename }", &Value::Null, "!control character");
}

#[test]
fn deep_and_exploding_queries_are_refused() {
    check_graphql(
        &("{a".repeat(5000) + &"}".repeat(5000)),
        &Value::Null,
        "!too deep",
    );
    let fragments: Vec<_> = (0..30)
        .map(|it| format!("fragment f{} on Q {{ ...f{it} ...f{it} }}", it + 1))
        .collect();
    let query = format!(
        "{{ ...f30 }} fragment f0 on Q {{ a }} {}",
        fragments.concat()
    );
    check_graphql(&query, &Value::Null, "!too large");
    let query = format!(
        "query($v: ID) {{ nodes(ids: [{}]) {{ id }} }}",
        "$v ".repeat(100)
    );
    check_graphql(&query, &json!({ "v": "x".repeat(50_000) }), "!too large");
}

#[test]
fn a_search_must_provably_name_its_repository() {
    let is_confined = |query: &str| search::classify("issues.read", query)[0].unknown.is_empty();
    for query in [
        "repo:a/b",
        r#"( x OR y ) label:"to do" repo:a/b"#,
        "( can't parse() ) repo:a/b",
    ] {
        assert!(is_confined(query), "{query}");
    }
    for query in [
        "x",
        "x OR repo:a/b",
        "(x)OR(y) repo:a/b",
        "NOT repo:a/b",
        "-repo:a/b",
        "repo:a/b,a/c",
        "repo:a/b ORG:a",
        "repo:a/b (repo:a/c)",
        r#""x repo:a/b y""#,
        r#""x\" repo:a/b "y""#,
        "/x repo:a/b y/",
        "label: repo:a/b",
        "x ) OR ( repo:a/b",
    ] {
        assert!(!is_confined(query), "{query}");
    }
}

#[test]
fn every_ref_of_a_push_is_an_operation() {
    let table = "
        shallow OLD;ZERO OLD refs/heads/x\0 atomic;OLD ZERO refs/heads/y => contents.write(a/b,x) branches.delete(a/b,y)
        OLD OLD refs/tags/v1;OLD OLD refs/for/main => tags.write(a/b,v1) refs.write(a/b,refs/for/main)
        OLD OLD refs/heads/x;OLD OLD refs/heads/y\0push-options => !push options
        OLD OLD refs/heads/x/../main => !invalid
        shallow OLD => !valid list
        OLD OLD HEAD => !full name
        push-cert\0 atomic => !signed
    ";
    for (lines, expected) in rows(table) {
        check(PUSH, &pkt_lines(lines), expected);
    }
    check(PUSH, "0000", "push.prepare(a/b)");
    check(
        PUSH,
        &format!("0000{}", pkt_lines("OLD OLD refs/heads/main")),
        "!valid list",
    );
}

#[test]
fn a_push_is_classified_as_soon_as_its_commands_end() {
    let body = pkt_lines("OLD OLD refs/heads/x;OLD OLD refs/heads/y").into_bytes();
    for end in 0..body.len() {
        assert_eq!(
            classified(PUSH, &body[..end], false),
            Err(Unclassified::NeedsMore)
        );
    }
    assert_eq!(classified(PUSH, &body, false).unwrap().len(), 2);
}
