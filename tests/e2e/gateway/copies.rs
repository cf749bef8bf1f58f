//! S3 copies whose source and destination are allowed by different grants.

use axum::{Router, extract::Request, routing::post};
use chancery_client::{ToolLimit, v1};
use chancery_connection::SECOND_TOKEN_HEADER;
use chancery_tests::{
    agent::Agent,
    cluster::Cluster,
    gateway::{Answer, Caller, Deployment, Program, Upstream, text_body},
};
use futures::{StreamExt, channel::mpsc};

const S3: &str = "s3.us-east-1.amazonaws.com";
const SESSION: &str = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
    <AccessKeyId>ASIAEXAMPLEEXAMPLE00</AccessKeyId><SecretAccessKey>made-up-secret-access-key</SecretAccessKey>\
    <SessionToken>made-up-session-token</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>\
    </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
const GRANTS: [&str; 2] = ["connection:aws GET /inbox/", "connection:aws PUT /work/"];

/// A copy to `/work/slow` never ends. The receiver gets a message when it has arrived.
async fn start() -> (Deployment, mpsc::UnboundedReceiver<()>) {
    let (arrived, arrivals) = mpsc::unbounded();
    let copy = async move |request: Request| {
        assert!(!request.headers().contains_key(SECOND_TOKEN_HEADER));
        if request.uri().path() == "/work/slow" {
            arrived.unbounded_send(()).unwrap();
            std::future::pending::<()>().await;
        }
        "<CopyObjectResult/>"
    };
    let router = Router::new().route("/", post(SESSION)).fallback(copy);
    let deployment =
        Deployment::with_upstream(Cluster::of(1).await, Upstream::serving(router), 1, &[]).await;
    let role = "--set=role-arn=arn:aws:iam::123456789012:role/agents";
    let options = ["--preset=aws", "--set=region=us-east-1", role];
    deployment
        .add_connection_without_secret("aws", &options)
        .await;
    (deployment, arrivals)
}

async fn put(caller: &Caller, path: &str, headers: &[(&str, &str)]) -> Answer {
    let mut request = caller
        .request("PUT", path)
        .header("chancery-aws-scope", "us-east-1/s3")
        .header("x-amz-content-sha256", "UNSIGNED-PAYLOAD");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    caller.fetch(request.body(text_body("")).unwrap()).await
}

async fn mint(deployment: &Deployment, agent: &Agent, rule: &str) -> String {
    let request = v1::MintRequest {
        audience: "connection:aws".to_owned(),
        tool_calls: vec![rule.parse::<ToolLimit>().unwrap().0],
        ..v1::MintRequest::default()
    };
    let client = agent.at(&deployment.cluster, &[0]);
    client.mint(request).await.unwrap().token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_can_copy_what_its_grants_let_it_read_and_write() {
    let (deployment, _) = start().await;
    deployment.agent("mover", &GRANTS).await;
    let program = Program::of_agent(&deployment, "mover");
    let s3 = program.connect(S3).await;
    let from = |source| [("x-amz-copy-source", source)];
    put(&s3, "/work/b", &from("inbox/a")).await.assert_ok();
    for (path, source) in [("/work/b", "secrets/a"), ("/inbox/b", "inbox/a")] {
        let refusal = put(&s3, path, &from(source)).await;
        refusal.assert_refused(403, "CALL_NOT_GRANTED");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_token_must_be_the_agents_own_and_stay_valid_throughout_the_copy() {
    let (deployment, mut arrivals) = start().await;
    let mover = deployment.agent("mover", &GRANTS).await;
    let bearer = ["connection:aws GET /inbox/ bearer"];
    let other = deployment.agent("other", &bearer).await;
    let writes = mint(&deployment, &mover, "/work/*(action:PUT)").await;
    let reads = mint(&deployment, &mover, "/inbox/*(action:GET)").await;
    let foreign = v1::MintRequest {
        audience: "connection:aws".to_owned(),
        bearer: true,
        ..v1::MintRequest::default()
    };
    let foreign = other
        .at(&deployment.cluster, &[0])
        .mint(foreign)
        .await
        .unwrap()
        .token;
    let caller = deployment.caller(0, &mover, "aws").await;
    let caller = caller
        .with_prefix(&format!("/aws/{S3}"))
        .with_token(&writes);
    let copy = async |path: &str, second: &str| {
        let headers = [
            ("x-amz-copy-source", "inbox/a"),
            ("chancery-second-token", second),
        ];
        put(&caller, path, &headers).await
    };
    copy("/work/b", &reads).await.assert_ok();
    assert_eq!(copy("/work/b", &foreign).await.status, 401);

    // Only a copy can use a second token.
    let second = [("chancery-second-token", writes.as_str())];
    let refusal = put(&caller.with_token(&reads), "/work/b", &second).await;
    refusal.assert_refused(403, "CALL_NOT_GRANTED");

    let revoke = async {
        arrivals.next().await.unwrap();
        std::fs::write(deployment.cluster.path().join("reads.jwt"), &reads).unwrap();
        deployment.succeed(&["token", "revoke", "reads.jwt", "--reason=leaked"]);
    };
    let (cut, ()) = tokio::join!(copy("/work/slow", &reads), revoke);
    assert!(cut.reason().is_some(), "{}", cut.body);
    copy("/work/b", &reads)
        .await
        .assert_refused(401, "TOKEN_REVOKED");
}
