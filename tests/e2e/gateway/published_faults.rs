//! Regression tests for vulnerabilities that were published for other credential proxies.

use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_tests::{
    chancery::write_secret,
    cluster::Cluster,
    gateway::{Caller, Deployment, Program, SECRET, Upstream, text_body},
};

const BEARER: &str = "--header=Authorization: Bearer {}";

/// Regression test for faults published as agent-vault#258, clawpatrol#313 and Infisical/cli#356.
#[tokio::test]
async fn the_secret_is_not_echoed_in_a_response_a_log_or_a_websocket_frame() {
    let deployment = Deployment::start(&["--log=trace"]).await;
    let basic = ["--host=api.test", "--basic=user"];
    deployment.add_connection("basic", SECRET, &basic).await;
    let query = ["--host=api.test", "--query=key"];
    deployment.add_connection("query", SECRET, &query).await;
    let encoded = STANDARD.encode(format!("user:{SECRET}"));
    let has_secret = |text: &str| text.contains(SECRET) || text.contains(&encoded);

    for connection in ["api", "basic", "query"] {
        let grant = format!("connection:{connection} GET,WEBSOCKET /");
        let agent = deployment.agent(connection, &[&grant]).await;
        let caller = deployment.http1_caller(0, &agent, connection).await;
        // `reflect` splits the secret over chunks, and `echo` has a `Content-Length`.
        let reflected = caller.get("/reflect").await;
        assert!(
            reflected.assert_ok().body.ends_with(" end"),
            "{reflected:?}"
        );
        assert!(reflected.headers.contains_key("x-reflected"));
        let echoed = caller.get("/echo").await;
        assert_eq!(echoed.assert_ok().json()["method"], "GET");
        let mut socket = caller.websocket("/ws?reflect").await.unwrap();
        let frame = String::from_utf8(socket.receive().await.unwrap()).unwrap();
        assert!(frame.ends_with(" end"), "{frame}");
        let received = format!("{reflected:?} {echoed:?} {frame}");
        assert!(!has_secret(&received), "{received}");
    }
    let requests = deployment.upstream.requests();
    assert_eq!(requests.len(), 9);
    for request in requests {
        assert!(has_secret(&format!("{request:?}")), "{request:?}");
    }
    let log = deployment.gateways[0].log();
    assert_eq!(log.lines().find(|line| has_secret(line)), None);
    assert!(!has_secret(&deployment.gateways[0].metrics().await));
}

/// Regression test for the fault published as claudecode_webui#1073.
#[tokio::test]
async fn no_response_contains_a_newly_created_secret() {
    const NEW: &str = "Wn3-newly-created-secret-81c6f0";
    let deployment = Deployment::start(&[]).await;
    write_secret(&deployment.cluster.path().join("new.secret"), NEW);
    let options = ["--secret-file=new.secret", "--output=json"];
    let add = ["connection", "add", "new", "--host=api.test", BEARER];
    for command in [
        [&add[..], &options].concat(),
        [&["connection", "rotate", "api"], &options[..]].concat(),
        vec!["connection", "show", "api"],
        vec!["connection", "list", "--output=json"],
        vec!["history", "--output=json"],
    ] {
        let output = deployment.run(&command);
        assert!(output.status.success(), "{output:?}");
        assert!(!format!("{output:?}").contains(NEW), "{output:?}");
    }
    deployment.connections_delivered().await;
    let agent = deployment.agent("a", &["connection:api GET /"]).await;
    let caller = deployment.caller(0, &agent, "api").await;
    assert!(!caller.get("/reflect").await.assert_ok().body.contains(NEW));

    // A gateway cannot recognize a key that the API creates. Only the grant prevents that call.
    caller
        .post("/api_keys", "")
        .await
        .assert_refused(403, "CALL_NOT_GRANTED");
    let requests = deployment.upstream.requests();
    assert_eq!(requests.len(), 1);
    assert_eq!(
        requests[0].headers["authorization"],
        format!("Bearer {NEW}")
    );
}

/// Regression test for the fault published as orbflow#124.
#[tokio::test]
async fn a_redirect_does_not_carry_the_key_to_another_host() {
    let deployment = Deployment::start(&[]).await;
    let agent = deployment.agent("a", &["connection:api GET /"]).await;
    let caller = deployment.caller(0, &agent, "api").await;
    for location in ["https://other.test/echo", "/echo"] {
        let answer = caller.get(&format!("/redirect?to={location}")).await;
        assert_eq!(answer.status, 307);
        assert_eq!(answer.headers["location"], location);
    }
    assert_eq!(deployment.upstream.requests().len(), 2);
}

/// GHSA-489g-7rxv-6c8q. Whatever a name once resolved to, the address in use is checked.
#[tokio::test]
async fn a_host_that_resolves_to_loopback_is_refused_without_allow_network() {
    let mut deployment = Deployment::start(&[]).await;
    let port = deployment.upstream.address.port();
    let hosts = [format!("localhost:{port}"), format!("127.0.0.1:{port}")];
    let options = ["--host", &hosts[0], "--host", &hosts[1], BEARER];
    deployment.add_connection("local", SECRET, &options).await;
    let agent = deployment.agent("a", &["connection:local GET /"]).await;

    let caller = deployment.caller(0, &agent, "local").await;
    for host in &hosts {
        let answer = caller
            .with_prefix(&format!("/local/{host}"))
            .get("/echo")
            .await;
        answer.assert_refused(502, "ADDRESS_NOT_ALLOWED");
        assert!(answer.body.contains("--allow-network"), "{answer:?}");
    }
    assert!(deployment.upstream.requests().is_empty());

    let mut flags = deployment.flags();
    flags.extend(["127.0.0.1/32", "::1/128"].map(|range| format!("--allow-network={range}")));
    deployment.gateways[0].kill();
    deployment.gateways[0].start(&flags).await;
    let caller = deployment.caller(0, &agent, "local").await;
    for host in &hosts {
        caller
            .with_prefix(&format!("/local/{host}"))
            .get("/echo")
            .await
            .assert_ok();
    }
}

/// Seen in sandbox-runtime, where a null byte passed a suffix test.
#[tokio::test]
async fn a_host_name_with_ambiguous_parsing_is_refused() {
    let lookalikes = ["api.test.other.test:443", "xapi.test:443", "api.test:444"];
    let upstream = Upstream::start();
    let flags = lookalikes.map(|host| format!("--connect-to={host}={}", upstream.address));
    let (cluster, flags) = (Cluster::of(1).await, flags.each_ref().map(String::as_str));
    let deployment = Deployment::with_upstream(cluster, upstream, 1, &flags).await;
    let agent = deployment.agent("a", &["connection:api GET /"]).await;
    let caller = deployment.caller(0, &agent, "api").await;
    let get = async |host: &str| {
        caller
            .with_prefix(&format!("/api/{host}"))
            .get("/echo")
            .await
    };
    for host in [
        "other.test%00.api.test",
        "api.test%00.other.test",
        "api.test@other.test",
        "api.test:443@other.test",
        "api.test%2eother.test",
        "api.test:0443",
        "api.test..",
    ] {
        get(host).await.assert_refused(400, "INVALID_TARGET");
    }
    for host in lookalikes.into_iter().chain(["other.test"]) {
        get(host)
            .await
            .assert_refused(403, "HOST_NOT_IN_CONNECTION");
    }
    assert!(deployment.upstream.requests().is_empty());
    assert_eq!(get("API.Test.:443").await.json()["host"], "api.test");
}

/// Regression test for faults published as CVE-2026-49468 and clawpatrol#782.
#[tokio::test]
async fn connect_sni_and_host_cannot_disagree() {
    let deployment = Deployment::start(&[]).await;
    let agent = deployment.agent("a", &["connection:api GET /"]).await;
    let program = Program::of_agent(&deployment, "a");
    let caller = program.connect("api.test").await;
    // `http1.test` belongs to the connection, and `other.test` does not.
    for name in ["other.test", "http1.test"] {
        let answer = caller.with_host(name).get("/echo").await;
        answer.assert_refused(421, "HOST_MISMATCH");
        let answer = caller.get(&format!("https://{name}/echo")).await;
        answer.assert_refused(421, "HOST_MISMATCH");
        let tunnel = program.tunnel("api.test:443", program.proxy().0).await;
        let handshake = Caller::over_tls(tunnel.unwrap(), name, &program.roots()).await;
        assert!(handshake.is_err(), "{name}");
    }
    assert!(deployment.upstream.requests().is_empty());
    caller.get("/echo").await.assert_ok();
    program.finish();

    // At a gateway only the target names the host.
    let direct = deployment.http1_caller(0, &agent, "api").await;
    let answer = direct.with_host("other.test").get("/echo").await;
    assert_eq!(answer.assert_ok().json()["host"], "api.test");
    assert!(!answer.body.contains("other.test"), "{answer:?}");
}

/// Regression test for faults published as GHSA-v865-p3gq-hw6m and iron-proxy#129.
#[tokio::test]
async fn dot_segments_and_repeated_encoding_do_not_leave_a_path_prefix() {
    let deployment = Deployment::start(&[]).await;
    let agent = deployment
        .agent("a", &["connection:api GET /repos/acme/"])
        .await;
    let program = Program::of_agent(&deployment, "a");
    let direct = deployment.caller(0, &agent, "api").await;
    for caller in [direct, program.connect("api.test").await] {
        for rest in [
            "../x",
            "%2e%2e/x",
            "..%2fx",
            "%252e%252e/x",
            "..;/x",
            "..%5cx",
            "%c0%ae%c0%ae/x",
        ] {
            let answer = caller
                .get(&format!("/repos/acme/{rest}?label=refused"))
                .await;
            answer.assert_refused(400, "INVALID_TARGET");
        }
        for path in ["/repos/acme-other/x", "/repos/acme%2fx", "/x?/repos/acme/"] {
            let answer = caller.get(&format!("{path}?&label=refused")).await;
            answer.assert_refused(403, "CALL_NOT_GRANTED");
        }
        let unusual = "/repos/acme/a%2Fb//%7e?q=../%zz+1";
        assert_eq!(caller.get(unusual).await.json()["target"], unusual);
    }
    assert_eq!(deployment.upstream.seen("refused").requests, 0);
    program.finish();
}

/// Regression test for a fault seen in Agent Vault's source.
#[tokio::test]
async fn every_request_in_a_tunnel_is_authorized_separately() {
    let deployment = Deployment::start(&[]).await;
    let agent = deployment
        .agent("a", &["connection:api GET /allowed/"])
        .await;
    let program = Program::of_agent(&deployment, "a");
    let direct = deployment.http1_caller(0, &agent, "api").await;
    let callers = [direct.clone(), program.connect("api.test").await];
    for caller in &callers {
        caller.get("/allowed/1").await.assert_ok();
        caller
            .get("/other")
            .await
            .assert_refused(403, "CALL_NOT_GRANTED");
        caller.get("/allowed/2").await.assert_ok();
    }
    assert_eq!(direct.with_token("").get("/allowed/3").await.status, 401);
    deployment.succeed(&["stop", "a"]);
    for caller in &callers {
        let answer = caller.get("/allowed/4").await;
        assert!(
            answer.status.is_client_error() && answer.reason().is_some(),
            "{answer:?}"
        );
    }
    assert_eq!(deployment.upstream.requests().len(), 4);
}

/// This exfiltration route is described in Anthropic's "How we contain Claude across products".
#[tokio::test]
async fn a_request_with_a_foreign_credential_is_refused_even_for_an_allowed_host() {
    let deployment = Deployment::start(&[]).await;
    let query = ["--host=other.test", "--query=key"];
    deployment.add_connection("query", SECRET, &query).await;
    let grants = ["connection:api POST /", "connection:query POST /"];
    let agent = deployment.agent("a", &grants).await;
    let program = Program::of_agent(&deployment, "a");
    let direct = deployment.caller(0, &agent, "api").await;
    for caller in [direct, program.connect("api.test").await] {
        for (name, value) in [
            ("authorization", "Bearer another-key"),
            ("authorization", "Basic YW5vdGhlcjprZXk="),
            ("x-api-key", "another-key"),
            ("cookie", "session=another-key"),
        ] {
            let request = caller.request("POST", "/files").header(name, value);
            let answer = caller.fetch(request.body(text_body("")).unwrap()).await;
            answer.assert_refused(403, "FOREIGN_CREDENTIAL");
        }
    }
    let direct = deployment.caller(0, &agent, "query").await;
    for caller in [
        direct.with_prefix("/query/other.test"),
        program.connect("other.test").await,
    ] {
        for query in ["key=another-key", "a=1&%6bey=another-key"] {
            let answer = caller.post(&format!("/files?{query}"), "").await;
            answer.assert_refused(403, "FOREIGN_CREDENTIAL");
        }
    }
    assert!(deployment.upstream.requests().is_empty());
    program.finish();
}

/// Regression test for the fault published as CVE-2026-42208.
#[tokio::test]
async fn a_gateways_agent_port_serves_no_metrics_or_management_api() {
    let deployment = Deployment::start(&[]).await;
    let agent = deployment.agent("a", &["connection:api ANY /"]).await;
    let gateway = &deployment.gateways[0];
    let operator = deployment.cluster.operator_identity();
    let as_agent = deployment.caller(0, &agent, "api").await.with_prefix("");
    for caller in [
        as_agent,
        Caller::connect(gateway, Some(&operator), "", "").await,
    ] {
        for path in [
            "/metrics",
            "/api/",
            "/v1/connections/api",
            "/chancery.v1.GatewayService/WatchConfiguration",
        ] {
            for answer in [caller.get(path).await, caller.post(path, "").await] {
                assert!(answer.status.is_client_error(), "{path}: {answer:?}");
                assert!(answer.reason().is_some(), "{path}: {answer:?}");
            }
        }
        let status = caller.get("/").await.json();
        let mut fields: Vec<_> = status.as_object().unwrap().keys().collect();
        fields.sort();
        assert_eq!(
            fields,
            [
                "capabilities",
                "cluster_version",
                "key_ids",
                "ready",
                "revision",
                "state_revision",
                "unusable_revisions"
            ]
        );
    }
    assert!(deployment.upstream.requests().is_empty());
}
