//! What a gateway sends upstream and returns, and how its streams end.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use chancery_tests::{
    gateway::{Answer, Deployment, SECRET, next_chunk, read_to_end, text_body},
    http::get,
    until::until,
};
use rustix::process::Signal;

#[tokio::test]
async fn the_secret_replaces_the_token_in_a_header_in_basic_auth_or_in_the_query() {
    let deployment = Deployment::start(&[]).await;
    for (name, secret, credential) in [
        ("header", SECRET, "--header=X-Api-Key: {}"),
        ("basic", SECRET, "--basic=user"),
        ("query", "secret&with=reserved/bytes", "--query=key"),
    ] {
        deployment
            .add_connection(name, secret, &["--host=api.test", credential])
            .await;
    }
    let basic = format!("Basic {}", STANDARD.encode(format!("user:{SECRET}")));
    for (name, authorization, key, target) in [
        ("header", None, Some(SECRET), "/echo?a=1"),
        ("basic", Some(&*basic), None, "/echo?a=1"),
        (
            "query",
            None,
            None,
            "/echo?a=1&key=secret%26with%3Dreserved%2Fbytes",
        ),
    ] {
        let agent = deployment
            .agent(name, &[&format!("connection:{name} PUT /")])
            .await;
        let caller = deployment.http1_caller(0, &agent, name).await;
        let request = caller
            .request("PUT", "/echo?a=1")
            .header("x-kept", "yes")
            .header("connection", "x-hop")
            .header("x-hop", "one hop only");
        caller
            .fetch(request.body(text_body("data")).unwrap())
            .await
            .assert_ok();
        let received = deployment.upstream.requests().pop().unwrap();
        let header = |name| Some(received.headers.get(name)?.to_str().unwrap());
        assert_eq!(
            (header("authorization"), header("x-api-key")),
            (authorization, key)
        );
        assert_eq!((header("x-kept"), header("x-hop")), (Some("yes"), None));
        assert_eq!(
            (received.method.as_str(), &*received.target),
            ("PUT", target)
        );
        assert_eq!(
            (&*received.host, &received.body[..]),
            ("api.test", &b"data"[..])
        );
    }
}

#[tokio::test]
async fn bodies_stream_in_both_directions_and_a_cut_stream_is_an_error() {
    let deployment = Deployment::start(&[]).await;
    let upstream = &deployment.upstream;
    let agent = deployment.agent("a", &["connection:api ANY /"]).await;
    let http2 = deployment.caller(0, &agent, "api").await;
    for (host, version) in [("api.test", "HTTP/2.0"), ("http1.test", "HTTP/1.1")] {
        let http1 = deployment.http1_caller(0, &agent, "api").await;
        for (protocol, caller) in [("h2", &http2), ("h1", &http1)] {
            let caller = caller.with_prefix(&format!("/api/{host}"));
            let label = format!("{protocol}-{host}");
            for _ in 0..10 {
                let answer = caller.get(&format!("/echo?label={label}")).await;
                assert_eq!(answer.json()["version"], version);
            }
            // A socket may return to the pool just after its response has ended.
            assert!(upstream.seen(&label).sockets <= 3, "sockets are not reused");

            let (chunks, response) = caller.upload(&format!("/upload?label={label}"));
            chunks.send(Bytes::from_static(b"first")).await.unwrap();
            until("the first chunk had arrived", || async {
                (upstream.seen(&label).body_bytes == 5).then_some(())
            })
            .await;
            chunks.send(vec![b'x'; 3_000_000].into()).await.unwrap();
            drop(chunks);
            let uploaded = Answer::read(response.await.unwrap().unwrap()).await;
            assert_eq!(uploaded.body, "3000005");
            assert_eq!(
                caller.get("/download?bytes=3000000").await.body.len(),
                3_000_000
            );

            let mut events = caller.open("/sse").await;
            upstream.tick();
            assert_eq!(
                next_chunk(&mut events).await.unwrap().unwrap(),
                "data: tick\n\n"
            );
            upstream.finish();
            assert_eq!(read_to_end(events).await.unwrap(), "");

            let events = caller.open("/cut").await;
            upstream.tick();
            assert!(read_to_end(events).await.is_err(), "{label}");
        }
    }

    let caller = deployment.http1_caller(0, &agent, "api").await;
    let mut socket = caller.websocket("/ws").await.unwrap();
    for message in [b"short".to_vec(), vec![b'x'; 100_000]] {
        socket.send(&message).await.unwrap();
        assert_eq!(socket.receive().await.unwrap(), message);
    }
}

#[tokio::test]
async fn an_upstream_with_an_untrusted_certificate_gets_no_request() {
    let mut deployment = Deployment::start(&[]).await;
    let agent = deployment.agent("a", &["connection:api GET /"]).await;
    let mut flags = deployment.flags();
    flags.retain(|flag| !flag.starts_with("--upstream-ca"));
    deployment.gateways[0].kill();
    deployment.gateways[0].start(&flags).await;
    let answer = deployment.caller(0, &agent, "api").await.get("/echo").await;
    answer.assert_refused(502, "UPSTREAM_UNREACHABLE");
    assert!(answer.body.contains("certificate"), "{answer:?}");
    assert!(deployment.upstream.requests().is_empty());
}

#[tokio::test]
async fn shutdown_lets_streams_finish_and_cuts_them_at_the_drain_timeout() {
    let mut deployment = Deployment::start(&[]).await;
    let agent = deployment.agent("a", &["connection:api GET /"]).await;
    let health = deployment.gateways[0].health.to_string();
    let is_ready = || get(&health, "/readyz").is_some_and(|(status, _)| status == 200);
    assert!(is_ready());

    let caller = deployment.caller(0, &agent, "api").await;
    let mut events = caller.open("/sse").await;
    deployment.gateways[0].signal(Signal::TERM);
    until("it was draining", || async { (!is_ready()).then_some(()) }).await;
    deployment.upstream.tick();
    assert!(next_chunk(&mut events).await.unwrap().is_some());
    deployment.upstream.finish();
    read_to_end(events).await.unwrap();
    assert_eq!(deployment.gateways[0].wait().await, Some(0));

    let mut flags = deployment.flags();
    flags.push("--drain-timeout=1s".to_owned());
    deployment.gateways[0].start(&flags).await;
    let caller = deployment.http1_caller(0, &agent, "api").await;
    let events = caller.open("/sse").await;
    assert_eq!(deployment.gateways[0].stop().await, Some(0));
    assert!(read_to_end(events).await.is_err());
}
