//! Runs the GitHub Actions step of `docs/guides/workload-identity.md` against a mock of GitHub's token service.
//! The mock follows GitHub's "OpenID Connect reference": a GET of `ACTIONS_ID_TOKEN_REQUEST_URL`, which
//! already has a query, with a bearer token, returns the JWT as `value`.

use std::{env, fs, os::unix::fs::PermissionsExt, process::Command};

use axum::{
    Router,
    extract::RawQuery,
    http::{HeaderMap, header::AUTHORIZATION},
    routing::get,
};
use chancery_tests::{
    agent::AUDIENCE,
    chancery::{binary, run, succeed},
    cluster::{Cluster, ISSUER},
    https_server::HttpsServer,
    platform::{IdentityProvider, now_s},
};
use serde_json::json;

const GUIDE: &str = include_str!("../../../docs/guides/workload-identity.md");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn the_documented_github_actions_step_runs_a_program_as_the_agent() {
    let (github, cluster) = (IdentityProvider::start().await, Cluster::create(&[]).await);
    let home = cluster.path();
    fs::write(home.join("jwks.json"), github.jwks()).unwrap();
    let grant = format!("{AUDIENCE} deploy");
    succeed(
        &home,
        &["allow", "deployer", &grant, "--profile", "profile"],
    );
    let trust = ["platform", "github", "ci", "--key-set", "jwks.json"];
    let rule = [
        "--jobs",
        "deployer repository_id=74",
        "--profile",
        "profile",
    ];
    succeed(&home, &[&trust[..], &rule].concat());
    let access = ["platform", "access", "--token-file", "github.jwt"];
    let access = run(&home, &[&access[..], &["--profile", "profile"]].concat());
    fs::write(home.join("cluster.toml"), access.stdout).unwrap();
    let program = home.join("deploy.sh");
    fs::write(&program, "#!/bin/sh\ntest -s \"$CHANCERY_TOKEN_FILE\"\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();

    let token = github.sign(&json!({
        "iss": "https://token.actions.githubusercontent.com",
        "aud": ISSUER,
        "repository_id": "74",
        "exp": now_s() + 300,
    }));
    let answer = move |RawQuery(query): RawQuery, headers: HeaderMap| async move {
        assert_eq!(headers[AUTHORIZATION], "Bearer of-the-job");
        assert_eq!(query, Some(format!("api-version=2.0&audience={ISSUER}")));
        json!({ "value": token }).to_string()
    };
    let service = HttpsServer::bind().await;
    let url = format!("{}/?api-version=2.0", service.url);
    fs::write(home.join("github.pem"), &service.root).unwrap();
    let _service = service.serve(Router::new().route("/", get(answer)));

    let (_, step) = GUIDE.split_once("run: |\n").unwrap();
    let (step, _) = step.split_once("```").unwrap();
    let directory = binary().parent().unwrap().display().to_string();
    let output = Command::new("bash")
        .args(["-eo", "pipefail", "-c", step])
        .current_dir(&home)
        .env("PATH", format!("{directory}:{}", env::var("PATH").unwrap()))
        .env("CURL_CA_BUNDLE", home.join("github.pem"))
        .env("ISSUER", ISSUER)
        .env("ACTIONS_ID_TOKEN_REQUEST_URL", url)
        .env("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "of-the-job")
        .env_remove("CHANCERY_PROFILE")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}
