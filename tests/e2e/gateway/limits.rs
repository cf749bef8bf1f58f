//! A request over a limit gets a clear refusal, and one agent cannot starve another.

use chancery_tests::{
    gateway::{Answer, Deployment, SECRET, read_to_end, text_body},
    until::until,
};

#[tokio::test]
async fn large_headers_and_buffered_bodies_are_refused() {
    let limits = ["--max-header-bytes=16384", "--max-buffered-body-bytes=4096"];
    let deployment = Deployment::start(&limits).await;
    let options = ["--preset=mcp", "--url=https://api.test/mcp"];
    deployment.add_connection("docs", SECRET, &options).await;
    let grants = ["connection:api ANY /", "connection:docs tool=*"];
    let agent = deployment.agent("a", &grants).await;
    for caller in [
        deployment.caller(0, &agent, "api").await,
        deployment.http1_caller(0, &agent, "api").await,
    ] {
        for (bytes, status) in [(8_000, 200), (17_000, 431)] {
            let request = caller
                .request("GET", "/small")
                .header("x-large", "x".repeat(bytes));
            let answer = caller.fetch(request.body(text_body("")).unwrap()).await;
            assert_eq!(answer.status, status, "{answer:?}");
        }
    }

    // The refusal comes while the body is still open.
    let caller = deployment.caller(0, &agent, "docs").await;
    let (chunks, response) = caller.upload("/mcp");
    chunks.send(vec![b' '; 5_000].into()).await.unwrap();
    let answer = Answer::read(response.await.unwrap().unwrap()).await;
    assert!(
        answer
            .assert_refused(413, "BODY_TOO_LARGE")
            .body
            .contains("4096"),
        "{answer:?}"
    );
    assert!(deployment.upstream.requests().is_empty());

    // Only MCP bodies are buffered.
    let caller = deployment.caller(0, &agent, "api").await;
    assert_eq!(
        caller.post("/upload", &"x".repeat(5_000)).await.body,
        "5000"
    );
}

#[tokio::test]
async fn an_agent_at_its_stream_limit_does_not_starve_another() {
    let deployment = Deployment::start(&["--max-streams-per-agent=4"]).await;
    let grant = ["connection:api GET /"];
    let (greedy, modest) = (
        deployment.agent("a", &grant).await,
        deployment.agent("b", &grant).await,
    );
    let mut streams = Vec::new();
    // Neither a new token nor a new connection raises the limit. Nobody reads these responses.
    for _ in 0..4 {
        let caller = deployment.caller(0, &greedy, "api").await;
        let request = caller.request("GET", "/download?bytes=1000000000000");
        let response = caller
            .send(request.body(text_body("")).unwrap())
            .await
            .unwrap();
        assert_eq!(response.status(), 200);
        streams.push((response, caller));
    }
    let caller = deployment.caller(0, &greedy, "api").await;
    caller
        .get("/echo")
        .await
        .assert_refused(429, "TOO_MANY_STREAMS");
    let other = deployment.caller(0, &modest, "api").await;
    assert_eq!(
        other.get("/download?bytes=1000000").await.body.len(),
        1_000_000
    );

    streams.pop();
    until("the stream's slot was free", || async {
        (caller.get("/echo").await.status == 200).then_some(())
    })
    .await;
}

#[tokio::test]
async fn idle_connections_do_not_lock_out_an_agent() {
    let deployment = Deployment::start(&["--max-connections=16"]).await;
    let agent = deployment.agent("a", &["connection:api GET /"]).await;
    let working = deployment.caller(0, &agent, "api").await;
    let events = working.open("/sse").await;
    let mut idle = Vec::new();
    for _ in 0..32 {
        idle.push(deployment.gateways[0].connect(None, b"http/1.1").await);
    }
    deployment
        .caller(0, &agent, "api")
        .await
        .get("/echo")
        .await
        .assert_ok();
    deployment.upstream.finish();
    read_to_end(events).await.unwrap();
}

#[tokio::test]
async fn a_stream_past_its_maximum_age_ends_with_an_error() {
    let deployment = Deployment::start(&["--max-stream-age=3s"]).await;
    let agent = deployment.agent("a", &["connection:api ANY /"]).await;
    let http2 = deployment.caller(0, &agent, "api").await;
    let http1 = deployment.http1_caller(0, &agent, "api").await;
    let upgraded = deployment.http1_caller(0, &agent, "api").await;
    let streams = [http2.open("/sse").await, http1.open("/sse").await];
    let mut socket = upgraded.websocket("/ws?label=ws").await.unwrap();
    for events in streams {
        assert!(read_to_end(events).await.is_err());
    }
    assert!(socket.receive().await.is_err());
    deployment.upstream.settled("ws").await;
    http2.get("/echo").await.assert_ok();
}
