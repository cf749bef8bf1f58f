//! The loopback proxy of `agent run`.

use std::{os::unix::process::CommandExt, process::Command};

use chancery_client::{ToolLimit, v1};
use chancery_tests::{
    cluster::Cluster,
    gateway::{Caller, Deployment, Program, SECRET, next_chunk, read_to_end, text_body},
    http::get,
};

const NOBODY: u32 = 65_534;

#[tokio::test]
async fn a_program_calls_an_api_with_a_placeholder_and_other_hosts_are_tunnelled() {
    let deployment = Deployment::start(&[]).await;
    let upstream = &deployment.upstream;
    deployment.agent("a", &["connection:api ANY /"]).await;
    let program = Program::of_agent(&deployment, "a");
    assert!(!format!("{:?}", program.environment).contains(SECRET));
    let placeholder = &program.environment["API_KEY"];
    let caller = program.connect("api.test").await.with_token(placeholder);
    caller.post("/echo", "data").await.assert_ok();
    let received = upstream.requests().pop().unwrap();
    assert_eq!(
        received.headers["authorization"],
        format!("Bearer {SECRET}")
    );
    assert!(!format!("{received:?}").contains(placeholder));

    let mut events = caller.open("/cut").await;
    upstream.tick();
    assert!(next_chunk(&mut events).await.is_err());
    let mut socket = program
        .connect("api.test")
        .await
        .websocket("/ws")
        .await
        .unwrap();
    socket.send(b"hello").await.unwrap();
    assert_eq!(socket.receive().await.unwrap(), b"hello");

    // The client sees the server's own certificate, and the server sees the client's own key.
    let other = format!("localhost:{}", upstream.address.port());
    let tunnel = program.tunnel(&other, program.proxy().0).await.unwrap();
    let caller = Caller::over_tls(tunnel, "localhost", &upstream.root)
        .await
        .unwrap();
    let answer = caller.with_token("own-key").get("/echo").await;
    assert_eq!(answer.json()["headers"]["authorization"], "Bearer own-key");
    program.finish();
}

#[tokio::test]
async fn the_proxy_serves_only_its_own_program() {
    let deployment = Deployment::start(&[]).await;
    deployment
        .add_connection("openai", SECRET, &["--preset=openai"])
        .await;
    deployment
        .agent("a", &["connection:api GET /", "connection:openai GET /"])
        .await;
    let [program, other_run] = [(); 2].map(|()| Program::of_agent(&deployment, "a"));
    assert_ne!(program.roots(), other_run.roots());
    let tunnelled = deployment.upstream.address.to_string();
    for credentials in ["", "chancery:wrong", other_run.proxy().0] {
        for host in ["api.test:443", &tunnelled] {
            assert_eq!(program.tunnel(host, credentials).await.err(), Some(407));
        }
    }
    let base_url = &program.environment["OPENAI_BASE_URL"];
    let (address, _) = base_url
        .strip_prefix("http://")
        .unwrap()
        .split_once('/')
        .unwrap();
    let (status, _) = get(address, "/v1/models").unwrap();
    assert!((400..500).contains(&status), "{status}");
    assert!(deployment.upstream.requests().is_empty());

    if !rustix::process::geteuid().is_root() {
        return chancery_testing::skip("only root can call the proxy as another user");
    }
    let key = format!(
        "Authorization: Bearer {}",
        program.environment["OPENAI_API_KEY"]
    );
    let (proxy, models) = (
        &program.environment["HTTPS_PROXY"],
        format!("{base_url}/models"),
    );
    for arguments in [
        &["--proxy", proxy, "--insecure", "https://api.test/echo"][..],
        &["--header", &key, &models],
    ] {
        for (user, is_served) in [(NOBODY, false), (0, true)] {
            let mut curl = Command::new("curl");
            curl.env_clear()
                .uid(user)
                .args(["--fail", "--no-progress-meter"]);
            let output = curl.args(arguments).output().unwrap();
            assert_eq!(output.status.success(), is_served, "{output:?}");
        }
    }
    assert_eq!(deployment.upstream.requests().len(), 2);
}

#[tokio::test]
async fn a_real_key_is_withheld_unless_allowed_and_a_runtime_that_ignores_proxies_causes_a_warning()
{
    const KEY: &str = "sk-ant-api03-Vb7Qx2Lm9Tz4Kd8Rw1Hs6Jn3Pf5Yc0Ga";
    let deployment = Deployment::start(&[]).await;
    deployment.agent("a", &["connection:api GET /"]).await;
    let quiet = Program::of_agent(&deployment, "a");
    assert!(!quiet.errors().contains("warning"), "{}", quiet.errors());

    let mut command = deployment.agent_run("a", &["sh", "-c", &Program::script("")]);
    let program = Program::start(command.env("API_KEY", SECRET).env("ANTHROPIC_API_KEY", KEY));
    assert_ne!(program.environment["API_KEY"], SECRET);
    let errors = program.errors();
    assert!(!program.environment.contains_key("ANTHROPIC_API_KEY"));
    assert!(errors.contains("--allow-env ANTHROPIC_API_KEY"), "{errors}");
    assert!(
        !errors.contains(KEY) && !errors.contains(SECRET),
        "{errors}"
    );

    let mut command = deployment.command(&["agent", "run", "a", "--allow-env=ANTHROPIC_*", "--"]);
    command.args(["sh", "-c", &Program::script("")]);
    let program = Program::start(command.env("ANTHROPIC_API_KEY", KEY));
    assert_eq!(program.environment["ANTHROPIC_API_KEY"], KEY);

    // A shell writes the scripts: a file that this process has open cannot be executed.
    let write = r##"printf '#!/bin/sh\necho %s\n' "$0" >node
        echo "#!/usr/bin/env $PWD/node" >agent.js; chmod +x node agent.js"##;
    for (version, is_warned_of) in [("v20.20.2", true), ("v24.16.0", false)] {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", write, version])
            .current_dir(deployment.cluster.path());
        assert!(shell.status().unwrap().success());
        let output = deployment.agent_run("a", &["./agent.js"]).output();
        let errors = String::from_utf8(output.unwrap().stderr).unwrap();
        assert_eq!(
            errors.contains("ignores HTTPS_PROXY"),
            is_warned_of,
            "{errors}"
        );
    }
}

#[tokio::test]
async fn the_proxy_moves_to_another_gateway_and_replaces_revoked_tokens() {
    let mut deployment = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    deployment.agent("a", &["connection:api ANY /"]).await;
    let program = Program::of_agent(&deployment, "a");
    let caller = program.connect("api.test").await;
    caller.get("/echo").await.assert_ok();
    deployment.succeed(&["revoke", "agent", "a", "--reason=test"]);
    caller.post("/echo", "data").await.assert_ok();

    let flags = deployment.flags();
    for gateway in &mut deployment.gateways {
        assert_eq!(gateway.stop().await, Some(0));
        assert_eq!(
            caller.post("/echo", "data").await.assert_ok().json()["body"],
            "data"
        );
        gateway.start(&flags).await;
    }
    assert_eq!(deployment.upstream.requests().len(), 4);

    let events = caller.open("/sse").await;
    deployment
        .gateways
        .iter_mut()
        .for_each(|gateway| gateway.kill());
    assert!(read_to_end(events).await.is_err());
    let answer = program.connect("api.test").await.get("/echo").await;
    assert!(
        answer.status.is_server_error() && answer.reason().is_some(),
        "{answer:?}"
    );
}

#[tokio::test]
async fn a_call_with_a_delegated_token_has_only_that_tokens_rules() {
    let deployment = Deployment::start(&[]).await;
    let lead = deployment
        .agent("lead", &["connection:api GET /repos/"])
        .await;
    let helper = deployment
        .agent("helper", &["connection:api GET / bearer"])
        .await;
    deployment.succeed(&["allow", "lead", "connection:api GET /repos/acme/ bearer"]);
    let request = v1::MintRequest {
        audience: "connection:api".to_owned(),
        tool_calls: vec!["/repos/acme/*(action:GET)".parse::<ToolLimit>().unwrap().0],
        bearer: true,
        ..v1::MintRequest::default()
    };
    let offer = v1::MintRequest {
        may_act: helper.id.clone(),
        ..request.clone()
    };
    let offer = lead
        .at(&deployment.cluster, &[0])
        .mint(offer)
        .await
        .unwrap();
    let client = helper.at(&deployment.cluster, &[0]);
    let token = client.exchange(&offer.token, request).await.unwrap().token;

    let program = Program::of_agent(&deployment, "helper");
    let caller = program.connect("api.test").await;
    let in_header = async |path| {
        let request = caller.request("GET", path).header("chancery-token", &token);
        caller.fetch(request.body(text_body("")).unwrap()).await
    };
    let as_key = caller.with_token(&token);
    for answer in [
        in_header("/repos/acme/a").await,
        as_key.get("/repos/acme/a").await,
    ] {
        assert!(!answer.assert_ok().body.contains(&token));
    }
    for answer in [in_header("/user").await, as_key.get("/user").await] {
        answer.assert_refused(403, "CALL_NOT_GRANTED");
    }
    // The proxy does not fall back to the agent's own token.
    deployment.succeed(&["stop", "lead"]);
    assert_eq!(in_header("/repos/acme/a").await.status, 401);
    caller.get("/user").await.assert_ok();
    program.finish();
}
