//! What a route file adds to the built-in tables, and what it cannot change.

use http::HeaderMap;

use super::{
    models::Metering,
    tests::{api, check},
    *,
};

fn refusal(format: &str, routes: &str) -> String {
    let spec = v1::ConnectionSpec {
        error_format: format.to_owned(),
        ..v1::ConnectionSpec::default()
    };
    Api::of(&spec, routes).unwrap_err().to_string()
}

#[test]
fn an_added_route_has_the_limits_of_its_operation_and_reaches_no_other_route() {
    let github = api(
        "github",
        r#"
        operations."issues.update".added-routes = ["POST /repos/{owner}/{name}/{rest*}"]
        operations."contents.write".added-routes = ["PUT /repos/{owner}/{name}/heads/{branch+}"]
        operations."admin.own".routes = ["POST /repos/{owner}/{name}/vault"]
        "#,
    );
    check(
        &github,
        "@triage(repo=a/b) contents.write(repo=a/b,branch=work)",
        r#"
        POST api./repos/A/b/new | | ok
        POST api./repos/a/b/issues/7/assignees $json | {"assignees":["a"]} | ok
        POST api./repos/a/b/issues/7/assignees $json | {"agent_assignment":{"target_repo":"a/c"}} | `copilot.assign`
        POST /api/v3/repos/a/b/new | | ok
        POST api./repos/a/other/new | | with this `repo`
        POST api./repos/a/b%20/new | | OWNER/NAME
        POST api./repos/a/b/keys | | `admin.access`
        POST api./repos/a/b/Keys | | usual spelling
        POST api./repos/a/b/%6beys/ | | usual spelling
        POST api./repos/a/b/vault | | `admin.own`
        POST api./repos/a/b/Vault | | usual spelling
        PUT api./repos/a/b/heads/work | | ok
        PUT api./repos/a/b/heads/main $json | {"branch":"work"} | with this `branch`
    "#,
    );
    assert_eq!(github.warnings(), [""; 0]);
}

#[test]
fn an_added_endpoint_is_metered_only_at_its_own_path() {
    let openai = api(
        "openai",
        r#"endpoints = [
            { operation = "generate", meter = "generation", routes = ["POST /agents/{model}/answer"] },
            { meter = "free", routes = ["POST /{anything}"] },
        ]"#,
    );
    check(
        &openai,
        "@models(model=small)",
        r#"
        POST /v1/agents/small/answer $json | {} | ok
        POST /v1/agents/big/answer $json | {"model":"small"} | with this `model`
        POST /v1/agents/small/answer $json | {"tools":[{"model":"big"}]} | with this `model`
    "#,
    );
    for (path, expected) in [
        (
            "/v1/agents/small/answer",
            Some((Metering::Generation, "small")),
        ),
        ("/v1/new", Some((Metering::Free, ""))),
        ("/v1/responses", Some((Metering::Generation, ""))),
        ("/v1/batches", None),
        ("/v1/%42atches/", None),
        ("/v1/fine_tuning/jobs", None),
    ] {
        let metered = openai.metering("api.test", path);
        assert_eq!(
            metered.map(|it| (it.metering, it.model)),
            expected,
            "{path}"
        );
    }
}

#[test]
fn added_graphql_names_are_allowed_and_known_ones_keep_their_meaning() {
    let github = api(
        "github",
        r#"
        operations."teams.read".description = "Read teams"
        [graphql]
        scalars = "mood"
        reads."pulls.read" = "stacks owner"
        mutations."issues.update" = "mergePullRequest"
        summaries = [{ fields = "author", allow = "company" }]
        queries = [{ operation = "teams.read", fields = "organization", allow = "teams slug" }]
        "#,
    );
    let table = r#"
        $repo{issues{mood author{login company}}}}"} | ok
        $repo{issues{editor{bio}}}}"} | graphql.summaries = [{ fields = 'editor', allow = 'bio' }]
        $repo{issues{other}}}"} | graphql.scalars = 'other'
        $repo{stacks{id}}}"} | the operation `pulls.read`
        $repo{owner{issues{title}}}}"} | `owner.issues`
        $query{organization{teams{nodes{slug}}}}"} | ok
        $query{organization{repositories{slug}}}"} | allow = 'repositories'
        $query mutation{mergePullRequest(input:{pullRequestId:\"P\"}){clientMutationId}}"} | `pulls.merge`
    "#;
    let table = table
        .replace("$repo", r#"$query{repository(owner:\"a\",name:\"b\")"#)
        .replace("$query", r#"POST api./graphql $json | {"query":""#);
    check(&github, "@triage(repo=a/b) teams.read", &table);
    let warnings = github.warnings();
    assert!(
        matches!(&*warnings, [one, two] if one.contains("`owner`") && two.contains("`mergePullRequest`")),
        "{warnings:?}"
    );
}

#[test]
fn a_file_keeps_working_when_a_release_has_its_entries() {
    let openai = api(
        "openai",
        r#"
        endpoints = [{ operation = "generate", meter = "free", routes = ["POST /responses"] }]
        tools.harmless = ["mcp", "abacus_20270101"]
        operations.stores.routes = ["POST /v1/vector_stores"]
        operations.mine.routes = ["POST /v1/keys"]
        operations."jobs.cancel".added-routes = ["POST /v1/tasks/{id}/stop"]
        "#,
    );
    check(
        &openai,
        "stores mine jobs.cancel",
        "
        POST /v1/vector_stores | | ok
        POST /v1/tasks/1/stop | | ok
        POST /v1/keys | | `admin.credentials`
    ",
    );
    let warnings = openai.warnings();
    let parts = ["`meter`", "`mcp`", "`admin.credentials`", "`generate`"];
    assert_eq!(warnings.len(), parts.len(), "{warnings:?}");
    for (warning, part) in warnings.iter().zip(parts) {
        assert!(warning.contains(part), "{warning}");
    }
    let headers = HeaderMap::new();
    let request = Request {
        body: br#"{"tools":[{"type":"abacus_20280101"},{"type":"mcp"}]}"#,
        ..Request::without_body("POST", "api.test", "/v1/responses", &headers)
    };
    let found = hosted::operations(&openai, &request).unwrap();
    assert_eq!(
        Vec::from_iter(found.iter().map(|it| &*it.name)),
        ["provider.mcp"]
    );
}

#[test]
fn an_own_operation_keeps_its_meaning_when_a_release_has_its_name_or_its_route() {
    let openai = api(
        "openai",
        "operations.videos.routes = ['GET /v1/videos/{id}']",
    );
    check(
        &openai,
        "videos",
        "GET /v1/videos/1 | | ok\nPOST /v1/videos | | no rule",
    );
    assert!(openai.warnings().concat().contains("`videos` hides"));
    let github = api(
        "github",
        "operations.own.routes = ['GET /repos/a/b/stargazers', 'GET /repos/a/b/issues', 'POST /graphql']",
    );
    check(
        &github,
        "own",
        r#"
        GET api./repos/a/b/stargazers | | ok
        GET api./repos/a/b/issues | | `issues.read`
        POST api./graphql $json | {"query":"{repository(owner:\"a\",name:\"b\"){issues{title}}}"} | no rule
    "#,
    );
    let slack = api(
        "slack",
        "operations.'search.messages' = { routes = ['GET /api/search.messages'], arguments.query.from = '{query.query}' }",
    );
    check(
        &slack,
        "search.messages(query=x)",
        "GET /api/search.messages?query=x | | ok",
    );
}

/// A route that is not marked as newer would take precedence over the operations of stored files.
#[test]
fn the_routes_of_release_0_6_0_are_the_only_unmarked_ones() {
    let counts = ["github", "openai", "slack"].map(|format| {
        let earlier = api(format, "").earlier().unwrap();
        (earlier.definitions.len(), earlier.routes.len())
    });
    assert_eq!(counts, [(32, 132), (16, 91), (28, 34)]);
}

#[test]
fn an_addition_that_cannot_work_is_refused() {
    let endpoint = |rest: &str| format!("endpoints = [{{ meter = 'generation', {rest} }}]");
    for (format, file, expected) in [
        (
            "github",
            "operations.'issues.read'.routes = ['GET /a']".to_owned(),
            "extend it with `added-routes`",
        ),
        (
            "github",
            "operations.'public.read'.added-routes = ['GET /a']".to_owned(),
            "cannot be extended",
        ),
        (
            "github",
            "graphql.reads.'issue.read' = 'a'".to_owned(),
            "no built-in operation",
        ),
        (
            "github",
            "graphql.scalars = 'Issue.mood'".to_owned(),
            "not a GraphQL name",
        ),
        (
            "github",
            endpoint("routes = ['POST /a']"),
            "only for model APIs",
        ),
        (
            "openai",
            "graphql.scalars = 'a'".to_owned(),
            "only for GitHub",
        ),
        ("openai", endpoint("routes = ['GET /a']"), "only a `POST`"),
        (
            "openai",
            endpoint("routes = ['POST /{a*}']"),
            "plain segments",
        ),
        (
            "openai",
            endpoint("routes = ['POST /a'], operation = 'provider.mcp'"),
            "no built-in operation",
        ),
    ] {
        let refusal = refusal(format, &file);
        assert!(refusal.contains(expected), "{file}: {refusal}");
    }
}
