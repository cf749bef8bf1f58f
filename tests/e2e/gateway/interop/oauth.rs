//! A gateway gets tokens with client credentials from a real authorization server, oidc-provider.

use std::fs;

use chancery_tests::{
    cluster::Cluster,
    gateway::{Deployment, Upstream},
    issuer::Issuer,
};
use serde_json::Value;

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn client_credentials_work_with_a_real_authorization_server() {
    let outside = tempfile::tempdir().unwrap();
    let (issuer, mut upstream) = (Issuer::start(outside.path()), Upstream::start());
    upstream.root += &fs::read_to_string(outside.path().join("issuer.pem")).unwrap();
    let flags = ["--allow-network=127.0.0.0/8"];
    let deployment = Deployment::with_upstream(Cluster::of(1).await, upstream, 1, &flags).await;
    let url = format!("--set=token-url={}/token", issuer.url);
    let options = [
        "--preset=oauth",
        "--host=api.test",
        "--set=client-id=nightly",
        &url,
    ];
    for (name, secret) in [
        ("right", "known-to-the-test"),
        ("wrong", "unknown-to-the-server"),
    ] {
        deployment.add_connection(name, secret, &options).await;
    }
    let grants = ["connection:right GET /", "connection:wrong GET /"];
    let agent = deployment.agent("a", &grants).await;

    let answer = deployment.caller(0, &agent, "wrong").await.get("/").await;
    answer.assert_refused(502, "PROVIDER_REFUSED");
    assert!(answer.body.contains("invalid_client"), "{answer:?}");

    let answer = deployment.caller(0, &agent, "right").await.get("/").await;
    let requests = deployment.upstream.requests();
    assert_eq!(requests.len(), 1, "{answer:?}");
    let authorization = requests[0].headers["authorization"].to_str().unwrap();
    let token = authorization.strip_prefix("Bearer ").unwrap();
    let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(token).unwrap();
    assert_eq!(claims["iss"], issuer.url);
    assert_eq!(claims["client_id"], "nightly");
    assert!(!answer.assert_ok().body.contains(token));
}
