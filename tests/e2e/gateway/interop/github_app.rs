//! `gh` and `git` work unmodified with the installation tokens of a GitHub App.
//!
//! The test runs in a network namespace that has only loopback, so no client can reach GitHub.

mod server;

use std::path::PathBuf;

use aho_corasick::AhoCorasick;
use chancery_testing::skip;
use chancery_tests::{
    cluster::Cluster,
    gateway::{Deployment, Program, Upstream},
    interop::tool,
};
use serde_json::{Value, json};
use server::{APP_ID, GitHub};

use super::{
    providers::create_repository,
    runner::{Clients, is_isolated, text},
    secret_search::files_with,
};

const WRITER: &str = "connection:github ANY /repos/acme/app/ /acme/app.git/";
const READER: &str = "connection:github GET /repos/acme/app/ /acme/app.git/info/refs \
                      POST /acme/app.git/git-upload-pack";
const FETCH: [&str; 3] = ["git", "ls-remote", "https://github.com/acme/app.git"];

async fn add_app(deployment: &Deployment, name: &str, private_key: &str) {
    let options = [
        "--preset=github-app",
        &format!("--set=app-id={APP_ID}"),
        "--set=installation-id=7",
        "--set=account=acme",
        "--set=permissions=contents:write,issues:read",
    ];
    deployment.add_connection(name, private_key, &options).await;
}

/// The repositories and the permissions of the latest token.
fn latest_scope(github: &GitHub) -> Value {
    let (_, scope) = github.tokens.lock().last().cloned().unwrap();
    json!([scope.repositories, scope.permissions])
}

fn gh(clients: &mut Clients<'_>) {
    let gh = tool("gateway").join("conda/bin/gh");
    if !gh.exists() {
        skip("gh is not installed: it needs micromamba");
        return;
    }
    let issues = [text(&gh), "api", "repos/acme/app/issues"];
    clients.run(&issues, true, &["Hello, agent"]);
    // The agent's grant allows this call, but its token's permissions do not.
    let create = [&issues[..], &["--raw-field=title=Hello"]].concat();
    clients.run(&create, false, &["Resource not accessible by integration"]);
}

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn gh_and_git_work_with_narrowed_installation_tokens() {
    if !is_isolated() {
        return;
    }
    let (outside, github) = (tempfile::tempdir().unwrap(), GitHub::new());
    create_repository(outside.path());
    let (upstream, flags) = (
        Upstream::serving(github.router(outside.path())),
        ["--log=debug"],
    );
    let deployment = Deployment::with_upstream(Cluster::of(1).await, upstream, 1, &flags).await;
    add_app(&deployment, "github", &github.private_key()).await;
    add_app(&deployment, "forged", &GitHub::new().private_key()).await;
    let writer = deployment.agent("writer", &[WRITER]).await;
    deployment.agent("reader", &[READER]).await;

    let forger = deployment
        .agent("forger", &["connection:forged GET /repos/acme/app/"])
        .await;
    let caller = deployment.caller(0, &forger, "forged").await;
    let answer = caller
        .with_prefix("/forged/api.github.com")
        .get("/repos/acme/app/issues")
        .await;
    answer.assert_refused(502, "PROVIDER_REFUSED");
    assert!(answer.body.contains("could not be decoded"), "{answer:?}");

    let mut readers = Clients::new(&deployment, "reader");
    readers.run(&FETCH, true, &["refs/heads/main"]);
    readers.assert_passed();
    let read_only = json!([["app"], { "contents": "read", "issues": "read" }]);
    assert_eq!(latest_scope(&github), read_only);

    let mut clients = Clients::new(&deployment, "writer");
    let push = "git clone https://github.com/acme/app.git && cd app && cat README &&
        git -c user.name=a -c user.email=a@example.org commit --allow-empty --message Second &&
        git push origin main:topic";
    clients.run(&["sh", "-c", push], true, &["Hello, agent", "[new branch]"]);
    gh(&mut clients);
    let running = Program::of_agent(&deployment, "writer");
    clients.run_in(&running, &FETCH, true, &["refs/heads/topic"]);
    clients.assert_passed();
    let writable = json!([["app"], { "contents": "write", "issues": "read" }]);
    assert_eq!(latest_scope(&github), writable);

    let caller = deployment.caller(0, &writer, "github").await;
    let caller = caller.with_prefix("/github/api.github.com");
    caller.get("/repos/acme/app/issues").await.assert_ok();
    assert_eq!(github.tokens.lock().len(), 2);
    deployment.succeed(&["stop", "writer"]);
    let arrived = deployment.upstream.requests().len();
    clients.run_in(&running, &FETCH, false, &[]);
    let answer = caller.get("/repos/acme/app/issues").await;
    assert!(answer.reason().is_some(), "{answer:?}");
    assert_eq!(deployment.upstream.requests().len(), arrived);

    let (tokens, key) = (github.tokens.lock().clone(), github.private_key());
    let tokens = tokens.iter().map(|it| it.0.as_str());
    let secrets = AhoCorasick::new(tokens.chain(key.lines().nth(10))).unwrap();
    assert_eq!(
        files_with(&secrets, &deployment.cluster.path()),
        [] as [PathBuf; 0]
    );
    readers.finish(&secrets);
    clients.finish(&secrets);
}
