//! Malformed OAuth requests get specific errors, and use few resources.

use chancery_tests::{
    agent::{AUDIENCE, Agent},
    cluster::Cluster,
    delegation::{APPLICATION, trust_people},
    https,
    oauth::{TOKEN_FORM, body},
    platform::{IdentityProvider, now_s},
};
use serde_json::json as object;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_oauth_request_gets_a_specific_error() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let company = IdentityProvider::start().await;
    trust_people(&cluster, &company, "billing");
    let (client, api, root) = (agent.identity(), cluster.nodes[0].api(), cluster.root());

    let now = now_s();
    let expired = company.sign(&object!({
        "iss": company.url, "aud": APPLICATION, "sub": "ann", "iat": now - 7_200, "exp": now - 3_600,
    }));
    let exchange = format!(
        "grant_type=urn:ietf:params:oauth:grant-type:token-exchange&subject_token={expired}\
         &subject_token_type=urn:ietf:params:oauth:token-type:id_token&resource={AUDIENCE}&scope=ledger:read"
    );
    let twice = format!("{TOKEN_FORM}&scope=ledger:read");
    let form = "application/x-www-form-urlencoded";
    for (content_type, sent, error, says) in [
        (
            "application/json",
            "{}",
            "invalid_request",
            "application/json",
        ),
        (form, "", "invalid_request", "`grant_type` is missing"),
        (
            form,
            "grant_type=password",
            "unsupported_grant_type",
            "password",
        ),
        (form, &twice, "invalid_request", "`scope` appears more"),
        (
            form,
            &exchange,
            "invalid_grant",
            "must be later than the current time",
        ),
    ] {
        let request = format!(
            "POST /oauth/token HTTP/1.0\r\nhost: {api}\r\ncontent-type: {content_type}\r\n\
             content-length: {}\r\n\r\n{sent}",
            sent.len()
        );
        let answer = https::exchange(&api, &root, Some(&client), &request).await;
        let said = body(&answer);
        assert_eq!(
            (answer.status, &said["error"]),
            (400, &object!(error)),
            "{said}"
        );
        let description = said["error_description"].as_str().unwrap();
        assert!(description.contains(says), "{description}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forms_of_ten_megabytes_are_refused_before_they_fill_the_memory() {
    let cluster = Cluster::of(1).await;
    let (api, root) = (cluster.nodes[0].api(), cluster.root());
    let refused = https::begin_post(&api, &root, "/oauth/token", 10 << 20).await;
    let description = body(&refused)["error_description"].to_string();
    assert!(description.contains("has more than"), "{description}");

    let peak_kib = || cluster.nodes[0].memory_kib("VmHWM");
    let before = peak_kib();
    let forms = (0..20).map(|_| https::post_chunked(&api, &root, "/oauth/token", 10 << 20));
    futures::future::join_all(forms).await;
    let grown = peak_kib() - before;
    assert!(grown < 50 << 10, "200 MB of forms took {grown} KiB");
    cluster.serving(0).await;
}
