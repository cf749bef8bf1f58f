//! Processes that enrol with a token from their identity provider. `interop/kubernetes.rs` has the
//! tests for Kubernetes.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use chancery_client::{Client, Error, Identity};
use chancery_tests::{
    agent::{AUDIENCE, mint},
    chancery::{binary, json, succeed},
    cluster::{Cluster, ISSUER, TRUST_DOMAIN, long_retries},
    https,
    platform::{IdentityProvider, now_s},
};
use serde_json::{Value, json as object};

/// One node with two agents, and the files that identify the provider.
async fn cluster_on(identity_provider: &IdentityProvider) -> Cluster {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    fs::write(home.join("platform.pem"), &identity_provider.root).unwrap();
    fs::write(home.join("jwks.json"), identity_provider.jwks()).unwrap();
    for agent in ["billing", "ci"] {
        let grant = format!("{AUDIENCE} ledger:read");
        succeed(&home, &["allow", agent, &grant, "--profile", "profile"]);
    }
    cluster
}

fn operate(cluster: &Cluster, arguments: &[&str]) -> Value {
    let arguments = [arguments, &["--profile", "profile"]].concat();
    json(&cluster.path(), &arguments)
}

/// Trusts the provider with one rule. The node finds the JWKS by discovery.
fn trust(cluster: &Cluster, identity_provider: &IdentityProvider, rule: &str) {
    let put = [
        "platform",
        "put",
        "jobs",
        "--issuer",
        &identity_provider.url,
    ];
    operate(
        cluster,
        &[&put[..], &["--roots", "platform.pem", "--rule", rule]].concat(),
    );
}

/// A token of the workload `billing`.
fn workload_token(identity_provider: &IdentityProvider, expires_at: u64) -> String {
    identity_provider.sign(&object!({
        "iss": identity_provider.url, "aud": ISSUER, "sub": "billing", "exp": expires_at,
    }))
}

fn process(cluster: &Cluster) -> Client {
    cluster.client(&[0], Some(Identity::generate().unwrap()), long_retries())
}

async fn refused(cluster: &Cluster, token: &str) -> (String, String) {
    match process(cluster).enrol_by_platform(token, "").await {
        Err(Error::Refused(refusal)) => (refusal.reason, refusal.message),
        other => panic!("it was answered {other:?}"),
    }
}

/// The claims of a job's token, with the subject in the given form.
fn job(subject: &str, repository_id: &str) -> Value {
    let now = now_s();
    object!({
        "jti": "6f4b3c1d-0d3e-4c8e-8a0a-7f6f0f8a4c5b",
        "sub": subject,
        "aud": ISSUER,
        "ref": "refs/heads/main",
        "sha": "5c2f9f0b7a1d4e8f9b0c1d2e3f4a5b6c7d8e9f00",
        "repository": "octo-org/octo-repo",
        "repository_owner": "octo-org",
        "repository_owner_id": "65",
        "run_id": "8712",
        "run_attempt": "1",
        "repository_visibility": "private",
        "repository_id": repository_id,
        "actor": "octocat",
        "event_name": "push",
        "ref_type": "branch",
        "runner_environment": "github-hosted",
        "iss": "https://token.actions.githubusercontent.com",
        "nbf": now - 10,
        "exp": now + 300,
        "iat": now,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ci_job_maps_to_its_repositorys_agent_with_any_subject_format() {
    let github = IdentityProvider::start().await;
    let cluster = cluster_on(&github).await;
    operate(
        &cluster,
        &[
            "platform",
            "github",
            "github",
            "--key-set",
            "jwks.json",
            "--jobs",
            "ci/{repository_id} repository_owner_id=65 ref=refs/heads/main like=ci",
        ],
    );
    for (subject, id) in [
        ("repo:octo-org/octo-repo:ref:refs/heads/main", "74"),
        ("repo:octo-org@65/octo-repo@75:ref:refs/heads/main", "75"),
    ] {
        let runner = process(&cluster);
        let token = github.sign(&job(subject, id));
        let enrolled = runner.enrol_by_platform(&token, "a job").await.unwrap();
        // Enrolment registered a new agent from the template `ci`.
        assert_eq!(
            enrolled.agent,
            format!("spiffe://{TRUST_DOMAIN}/ci/{id}"),
            "{subject}"
        );
        mint(&runner).await.unwrap();
    }
    let mut fork = job("repo:fork/octo-repo:ref:refs/heads/main", "76");
    fork["repository_owner_id"] = "66".into();
    let (reason, message) = refused(&cluster, &github.sign(&fork)).await;
    assert_eq!(reason, "PLATFORM_NO_RULE");
    assert!(message.contains("`66`"), "{message}");
}

/// Runs `chancery agent run` in `directory`, as a container does that has no profile.
fn run_agent(directory: &Path, script: &str) -> Output {
    Command::new(binary())
        .args([
            "agent",
            "run",
            "--platform",
            "cluster.toml",
            "--",
            "sh",
            "-c",
            script,
        ])
        .current_dir(directory)
        .env("HOME", directory)
        .env_remove("CHANCERY_PROFILE")
        .output()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workload_enrols_with_a_provider_token_and_a_non_secret_access_file() {
    let identity_provider = IdentityProvider::start().await;
    let cluster = cluster_on(&identity_provider).await;
    trust(&cluster, &identity_provider, "billing sub=billing");
    operate(&cluster, &["workload-root", "renew", "--ca", "ca"]);
    let pod = tempfile::tempdir().unwrap();
    let token_file = pod.path().join("token");
    let token = workload_token(&identity_provider, now_s() + 3_600);
    fs::write(&token_file, format!("{token}\n")).unwrap();
    let token_file = token_file.to_str().unwrap();
    let arguments = [
        "platform",
        "access",
        "--token-file",
        token_file,
        "--profile",
        "profile",
    ];
    let access = chancery_tests::chancery::run(&cluster.path(), &arguments);
    fs::write(pod.path().join("cluster.toml"), access.stdout).unwrap();

    let script = "set -e
        cat $CHANCERY_TOKEN_FILE > minted
        cd $CHANCERY_CERTIFICATE
        openssl verify -CAfile workload-root.pem -untrusted svid.pem svid.pem
        openssl x509 -in svid.pem -noout -ext subjectAltName
        exit 7";
    let output = run_agent(pod.path(), script);
    let (said, complained) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert_eq!(output.status.code(), Some(7), "{said}{complained}");
    assert!(said.contains("svid.pem: OK"), "{said}{complained}");
    let id = format!("URI:spiffe://{TRUST_DOMAIN}/billing");
    assert!(said.contains(&id), "{said}");
    assert!(
        !fs::read_to_string(pod.path().join("minted"))
            .unwrap()
            .is_empty()
    );
    let left = operate(&cluster, &["agent", "instances", "billing"]);
    assert_eq!(left, object!([]), "the instance ended with its program");

    // A program whose identity provider is removed cannot enrol again, so it is terminated.
    let another = workload_token(&identity_provider, now_s() + 3_601);
    fs::write(token_file, another).unwrap();
    let listed = operate(&cluster, &["platform", "list"]);
    let script = format!(
        "'{}' platform remove {} --profile '{}/profile' && exec sleep 120",
        Path::new(&binary()).display(),
        listed[0]["name"].as_str().unwrap(),
        cluster.path().display()
    );
    let output = run_agent(pod.path(), &script);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let complained = String::from_utf8_lossy(&output.stderr);
    assert!(complained.contains("PLATFORM_UNKNOWN"), "{complained}");
}

/// Exchanges an identity provider's token for an access token at a node's OAuth endpoint.
async fn ask_by_identity_provider(cluster: &Cluster, at: usize, token: &str) -> (u16, Value) {
    let form = format!("grant_type=urn:ietf:params:oauth:grant-type:jwt-bearer&assertion={token}");
    let api = cluster.nodes[at].api();
    let answer = https::post(&api, &cluster.root(), None, "/oauth/token", &form).await;
    (answer.status, serde_json::from_str(&answer.body).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_jobs_token_that_has_enrolled_an_instance_cannot_be_reused_at_any_node() {
    let issuer = IdentityProvider::start().await;
    let cluster = Cluster::of(3).await;
    fs::write(cluster.path().join("jwks.json"), issuer.jwks()).unwrap();
    let grant = format!("{AUDIENCE} ledger:read bearer");
    operate(&cluster, &["allow", "ci", &grant]);
    let put = [
        "platform",
        "put",
        "jobs",
        "--issuer",
        &issuer.url,
        "--key-set",
        "jwks.json",
    ];
    operate(
        &cluster,
        &[&put[..], &["--rule", "ci client_id=nightly"]].concat(),
    );
    let leader = cluster.leader(&[0, 1, 2]).await;
    for number in 0..10 {
        let now = now_s();
        let token = issuer.sign(&object!({
            "iss": issuer.url, "aud": ISSUER, "client_id": "nightly", "job_id": number.to_string(),
            "iat": now, "exp": now + 300,
        }));
        let program = cluster.client(
            &[leader],
            Some(Identity::generate().unwrap()),
            long_retries(),
        );
        program.enrol_by_platform(&token, "a job").await.unwrap();
        let (cluster, token) = (&cluster, &token);
        let asked = [0, 1, 2].map(|at| ask_by_identity_provider(cluster, at, token));
        for (_, said) in futures::future::join_all(asked).await {
            assert_eq!(said["error"], "invalid_grant", "{said}");
        }
        mint(&program).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_token_caps_access_token_expiry_and_is_refused_once_no_rule_matches() {
    let identity_provider = IdentityProvider::start().await;
    let cluster = cluster_on(&identity_provider).await;
    let grant = format!("{AUDIENCE} ledger:read bearer");
    operate(&cluster, &["allow", "billing", &grant]);
    trust(&cluster, &identity_provider, "billing sub=billing");
    let ends = now_s() + 100;
    let token = workload_token(&identity_provider, ends);
    for _ in 0..2 {
        let (status, said) = ask_by_identity_provider(&cluster, 0, &token).await;
        assert_eq!(status, 200, "{said}");
        let access = said["access_token"].as_str().unwrap();
        let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(access).unwrap();
        assert!(
            claims["exp"].as_u64().unwrap() <= ends,
            "{claims} outlives {ends}"
        );
    }
    trust(&cluster, &identity_provider, "billing sub=payments");
    let (_, said) = ask_by_identity_provider(&cluster, 0, &token).await;
    assert_eq!(said["error"], "invalid_grant", "{said}");
}

mod interop {
    use chancery_tests::issuer::Issuer;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs third-party programs: make test-extended"]
    async fn a_workload_enrols_with_a_token_from_a_third_party_oidc_issuer() {
        let cluster = cluster_on(&IdentityProvider::start().await).await;
        let issuer = Issuer::start(&cluster.path());
        operate(
            &cluster,
            &[
                "platform",
                "put",
                "jobs",
                "--issuer",
                &issuer.url,
                "--roots",
                "issuer.pem",
                "--rule",
                "billing client_id=nightly",
            ],
        );
        let job = process(&cluster);
        let enrolled = job.enrol_by_platform(&issuer.token, "a job").await.unwrap();
        assert_eq!(enrolled.agent, format!("spiffe://{TRUST_DOMAIN}/billing"));
        mint(&job).await.unwrap();
    }
}
