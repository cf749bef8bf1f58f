//! Released gateways and CLIs in a cluster that has money budgets.

use chancery_tests::{
    agent::OWNER,
    chancery::Build,
    cluster::Cluster,
    gateway::{Deployment, Program},
    released::Release,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_released_gateway_or_cli_cannot_bypass_a_money_budget() {
    let Some(released) = Release::BEFORE_OPERATIONS.build() else {
        return;
    };
    let mut d = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    let flags = d.flags();
    assert_eq!(d.gateways[0].stop().await, Some(0));
    d.gateways[0].build = released.clone();
    d.gateways[0].start(&flags).await;
    let agent = d.agent("a", &["connection:api ANY /"]).await;
    let (old, new) = (
        d.caller(0, &agent, "api").await,
        d.caller(1, &agent, "api").await,
    );
    d.succeed(&["price", "set", "api", "big", "1", "2"]);
    old.get("/probe").await.assert_ok();

    let set = d.json(&["budget", "set", "--owner", OWNER, "20", "usd/day"]);
    assert_eq!(
        [0, 1].map(|index| &set["gateways"][index]["state"]),
        ["too old", "ready"]
    );
    old.get("/probe")
        .await
        .assert_refused(404, "UNKNOWN_CONNECTION");
    new.get("/probe").await.assert_ok();
    // `agent run` takes the gateways in turn, so one of these calls has to fail over.
    let program = Program::of_agent(&d, "a");
    let proxied = program.connect("api.test").await;
    for _ in 0..2 {
        proxied.get("/probe").await.assert_ok();
    }
    assert!(String::from_utf8_lossy(&d.run(&["doctor"]).stdout).contains("too old to serve api"));

    d.cluster.build = released;
    std::fs::write(
        d.cluster.path().join("owner.toml"),
        format!("[owner.{OWNER}]\nbudgets = []"),
    )
    .unwrap();
    d.succeed(&["apply", "-f", "owner.toml"]);
    assert_eq!(d.json(&["budget", "list"]), serde_json::json!([]));
    d.cluster.build = Build::this();
    assert_eq!(d.json(&["budget", "list"])[0]["limit"], 20);

    d.succeed(&["budget", "remove", "--owner", OWNER, "usd/day"]);
    old.get("/probe").await.assert_ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_released_gateway_or_cli_cannot_ignore_a_stated_api_kind() {
    let Some(released) = Release::V0_2_0.build() else {
        return;
    };
    let mut d = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    let flags = d.flags();
    assert_eq!(d.gateways[0].stop().await, Some(0));
    let preset = ["--preset=openai-compatible", "--host=api.test"];
    d.add_connection("usual", "a made-up key", &preset).await;
    d.add_connection(
        "plain",
        "a made-up key",
        &[&preset[..], &["--error-format=plain"]].concat(),
    )
    .await;
    d.gateways[0].build = released.clone();
    d.gateways[0].start(&flags).await;
    let agent = d
        .agent("a", &["connection:usual ANY /", "connection:plain ANY /"])
        .await;
    for (gateway, connection, status) in [(0, "usual", 200), (0, "plain", 404), (1, "plain", 200)] {
        let answer = d
            .caller(gateway, &agent, connection)
            .await
            .get("/probe")
            .await;
        assert_eq!(answer.status, status, "{connection} at {gateway}");
    }

    d.cluster.build = released;
    chancery_tests::chancery::write_secret(
        &d.cluster.path().join("new.secret"),
        "another made-up key",
    );
    let replace = [
        "connection",
        "add",
        "plain",
        "--replace",
        "--secret-file=new.secret",
        "--error-format=plain",
    ];
    let refused = d.run(&[&replace[..], &preset].concat());
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("has the API kind `openai`"),
        "{refused:?}"
    );
}
