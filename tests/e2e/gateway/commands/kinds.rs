//! Model presets, and connections with no secret, plain HTTP, several headers or an MCP query.

use std::fs;

use axum::{Router, http::HeaderMap};
use chancery_tests::{
    chancery::write_secret,
    cluster::Cluster,
    gateway::{Deployment, Program, SECRET},
};
use tokio::net::TcpListener;

use super::{NEW_SECRET, REFUSED, USAGE, deploy, expect, json, text, words};

const TWO_HEADERS: &str = "--host other.test --header 'X-Id: {}' --header 'X-Key: Key {}'";

/// Runs curl in the program's environment. A shell expands the arguments.
fn curl(program: &Program, arguments: &str) -> String {
    let script = format!("curl --silent --show-error {arguments}");
    text(&program.command(&["sh", "-c", &script]).output().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn model_presets_replace_the_placeholder_where_their_clients_send_it() {
    let (d, _) = deploy(1).await;
    let bedrock = "https://bedrock-runtime.$AWS_REGION.amazonaws.com/x";
    let gemini = "https://generativelanguage.googleapis.com/x";
    for (options, header, url, path) in [
        (
            "anthropic",
            "x-api-key: $ANTHROPIC_API_KEY",
            "$ANTHROPIC_BASE_URL/messages",
            "/v1/messages",
        ),
        (
            "azure-openai --url https://other.test/",
            "api-key: $AZURE_OPENAI_API_KEY",
            "$AZURE_OPENAI_ENDPOINT/openai/x",
            "/openai/x",
        ),
        (
            "bedrock --set region=us-east-1",
            "authorization: Bearer $AWS_BEARER_TOKEN_BEDROCK",
            bedrock,
            "/x",
        ),
        ("gemini", "x-goog-api-key: $GEMINI_API_KEY", gemini, "/x"),
        (
            "openai-compatible --url https://other.test/v2",
            "authorization: Bearer $OPENAI_API_KEY",
            "$OPENAI_BASE_URL/x",
            "/v2/x",
        ),
        (
            "openrouter",
            "authorization: Bearer $OPENROUTER_API_KEY",
            "$OPENROUTER_BASE_URL/x",
            "/api/v1/x",
        ),
    ] {
        let name = words(options)[0];
        json(
            &d,
            &format!("connection add {name} --secret-file new.secret --preset {options}"),
        );
        d.agent(name, &[&format!("connection:{name} GET {path}")])
            .await;
        let mut run = d.agent_run(name, &["sh", "-c", &Program::script("true")]);
        let program = Program::start(
            run.env_remove("AWS_REGION")
                .env_remove("AWS_DEFAULT_REGION"),
        );
        let answer = curl(&program, &format!("--header \"{header}\" {url}"));
        let received = d.upstream.requests().pop().expect(&answer);
        assert_eq!(received.target, path, "{answer}");
        let (header, value) = header.split_once(": ").unwrap();
        let prefix = value.split('$').next().unwrap();
        assert_eq!(received.headers[header], format!("{prefix}{NEW_SECRET}"));
        program.finish();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_tls_or_a_key_is_reached_only_on_an_allowed_network() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v1", listener.local_addr().unwrap());
    let echo = |headers: HeaderMap| async move { format!("{:?}", headers.get("authorization")) };
    tokio::spawn(axum::serve(listener, Router::new().fallback(echo)).into_future());
    let mut d = Deployment::on(Cluster::of(1).await, 1, &["--allow-network=127.0.0.1/32"]).await;
    let options = format!("llm --preset openai-compatible --url {url} --no-secret");
    let entry = d.succeed(&words(&format!("connection seal {options}")));
    fs::write(d.cluster.path().join("llm.toml"), entry).unwrap();
    expect(&d, "apply -f llm.toml", 0, "(no secret)");
    assert_eq!(json(&d, "diff -f llm.toml"), json!([]));
    expect(&d, "connection rotate llm", USAGE, "no secret to rotate");
    let agent = d
        .agent("a", &[&format!("connection:llm GET {url}/models")])
        .await;

    let program = Program::of_agent(&d, "a");
    for key in ["$OPENAI_API_KEY", "EMPTY"] {
        let call = format!("--header \"authorization: Bearer {key}\" $OPENAI_BASE_URL/models");
        assert_eq!(curl(&program, &call), "None");
    }
    assert!(curl(&program, "$OPENAI_BASE_URL/files").contains("call_not_granted"));
    program.finish();

    assert_eq!(d.gateways[0].stop().await, Some(0));
    d.gateways[0].start(&[] as &[&str]).await;
    let caller = d.caller(0, &agent, "llm").await;
    let caller = caller.with_prefix(&url.replace("http:/", "/llm"));
    assert!(
        caller
            .get("/models")
            .await
            .json()
            .to_string()
            .contains("--allow-network")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_secret_headers_are_approved_attached_scrubbed_and_resealed() {
    let (d, _) = deploy(1).await;
    let home = d.cluster.path();
    write_secret(
        &home.join("two.secret"),
        &format!("{SECRET}\r\n{NEW_SECRET}\r\n"),
    );
    let agent = d.agent("b", &["connection:two GET /"]).await;
    for admin in ["carol", "dave"] {
        json(&d, &format!("operator key {admin}"));
        json(
            &d,
            &format!("operator add {admin} --role admin --public-key {admin}/identity.pub"),
        );
    }
    let seal = format!("connection seal two {TWO_HEADERS} --secret-file");
    expect(&d, &format!("{seal} new.secret"), USAGE, "x-id, x-key");
    fs::write(
        home.join("two.toml"),
        d.succeed(&words(&format!("{seal} two.secret"))),
    )
    .unwrap();
    expect(&d, "apply -f two.toml", 0, "x-key");
    let key = json(&d, "gateway new-key g1")["id"].clone();
    json(&d, "settings set --second-person true");
    expect(
        &d,
        "gateway reseal g1 --to g1/sealing-key.pub",
        REFUSED,
        "pending",
    );
    let pending = json(&d, "approve --profile carol");
    assert!(pending.to_string().contains("x-key"), "{pending}");
    for change in pending.as_array().unwrap() {
        json(&d, &format!("approve {} --profile carol", change["number"]));
    }
    d.connections_delivered().await;
    assert_eq!(json(&d, "connection show two")["sealing_key_id"], key);

    let caller = d
        .caller(0, &agent, "two")
        .await
        .with_prefix("/two/other.test");
    let echoed = caller.get("/echo").await.assert_ok().json().to_string();
    assert!(!echoed.contains(SECRET) && !echoed.contains(NEW_SECRET));
    let headers = d.upstream.requests().pop().unwrap().headers;
    assert_eq!(headers["x-id"], SECRET);
    assert_eq!(headers["x-key"], format!("Key {NEW_SECRET}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_mcp_query_selects_its_connection_and_cannot_be_changed() {
    let (d, _) = deploy(1).await;
    let url = "https://other.test/mcp";
    for name in ["one", "two"] {
        let options = format!("--preset mcp --url {url}?project={name}&read_only=true");
        json(
            &d,
            &format!("connection add {name} {options} --secret-file new.secret"),
        );
    }
    d.agent(
        "b",
        &["connection:one tool=*", "connection:two tool=search"],
    )
    .await;
    let program = Program::of_agent(&d, "b");
    let call = |query: &str, method: &str| {
        let message = json!({ "jsonrpc": "2.0", "id": 1, "method": method });
        curl(&program, &format!("'{url}{query}' --json '{message}'"))
    };
    let reordered = "?read_only=true&project=two";
    call(reordered, "tools/list");
    assert!(call(reordered, "prompts/list").contains("-32601"));
    assert!(call(reordered, "prompts/get").contains("-32003"));
    for query in ["", "?project=one", "?project=one&read_only=false"] {
        assert!(call(query, "tools/list").contains("NOT_MCP_PATH"));
    }
    let targets: Vec<_> = d
        .upstream
        .requests()
        .into_iter()
        .map(|it| it.target)
        .collect();
    assert_eq!(targets, ["/mcp?project=two&read_only=true"]);
    program.finish();
}
