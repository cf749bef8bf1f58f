//! Nodes and gateways of a release are upgraded while that release's `agent run` calls an
//! outside API.

use chancery_tests::{
    chancery::Build,
    cluster::Cluster,
    gateway::{Deployment, Program, WebSocket},
    network::Network,
    released::Release,
    until::until,
};
use tokio::sync::watch;

use super::{SETTINGS, VOTERS, assert_same_state};

const GRANTS: [&str; 1] = ["connection:api ANY / WEBSOCKET /ws"];

async fn echoes(socket: &mut WebSocket) -> bool {
    socket.send(b"hello").await.is_ok() && socket.receive().await.is_ok_and(|it| it == b"hello")
}

/// Starts a program as a new agent, and opens a WebSocket for it.
async fn streaming(deployment: &Deployment, name: &str) -> (Program, WebSocket) {
    deployment.agent(name, &GRANTS).await;
    let program = Program::of_agent(deployment, name);
    let caller = program.connect("api.test").await;
    let mut socket = caller.websocket("/ws").await.unwrap();
    assert!(echoes(&mut socket).await);
    (program, socket)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn nodes_and_gateways_are_upgraded_while_agents_of_0_2_0_keep_running() {
    upgrade_under_agents(Release::V0_2_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn nodes_and_gateways_from_before_operations_are_upgraded_while_agents_keep_running() {
    upgrade_under_agents(Release::BEFORE_OPERATIONS).await;
}

pub(super) async fn upgrade_under_agents(release: Release) {
    let Some(released) = release.build() else {
        return;
    };
    let mut cluster = Cluster::create_with(released, Network::loopback(), &SETTINGS, |_| {}).await;
    for _ in 1..VOTERS.len() {
        let joined = cluster.join().await;
        cluster.promote(joined).await;
    }
    let mut deployment = Deployment::on(cluster, 2, &[]).await;
    deployment.succeed(&["budget", "set", "old", "api", "1M", "calls/month"]);
    let (program, mut socket) = streaming(&deployment, "old").await;

    let released = std::mem::replace(&mut deployment.cluster.build, Build::this());
    let added = deployment.run(&["connection", "add", "new", "--host=api.test", "--no-secret"]);
    assert_eq!(
        String::from_utf8_lossy(&added.stderr).contains("upgrade every node"),
        release.commit == Release::BEFORE_OPERATIONS.commit
    );
    deployment.cluster.build = released;

    let caller = program.connect("api.test").await;
    let (count, mut counted) = watch::channel(0_u64);
    let load = tokio::spawn(async move {
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(20));
        while !count.is_closed() {
            pace.tick().await;
            caller.post("/echo", "data").await.assert_ok();
            count.send_modify(|count| *count += 1);
        }
    });
    let mut more_calls = async move || {
        let enough = *counted.borrow() + 10;
        counted
            .wait_for(|count| *count >= enough)
            .await
            .expect("a call failed");
    };

    for position in VOTERS {
        let cluster = &mut deployment.cluster;
        assert_eq!(cluster.nodes[position].stop(), Some(0));
        cluster.nodes[position].build = Build::this();
        cluster.start(position).await;
        more_calls().await;
        assert!(echoes(&mut socket).await, "a node's upgrade cut a stream");
    }
    let raise = async || deployment.cluster.raise_version(0).await.ok();
    assert!(until("the version was raised", raise).await >= Release::LATEST.cluster_version);
    assert!(echoes(&mut socket).await);
    drop(socket);

    // This build's `agent run` works with released gateways, where an agent's expiry ends its streams.
    deployment.cluster.build = Build::this();
    let (_expiring, mut socket) = streaming(&deployment, "temp").await;
    deployment.succeed(&["agent", "update", "temp", "--expires=5s", "--keep-tokens"]);
    let cut = tokio::time::timeout(std::time::Duration::from_secs(60), socket.receive());
    assert!(cut.await.expect("the stream outlived its agent").is_err());
    assert!(deployment.succeed(&["stop", "temp"]).contains("enforced"));

    let flags = deployment.flags();
    for gateway in &mut deployment.gateways {
        assert_eq!(gateway.stop().await, Some(0));
        gateway.build = Build::this();
        gateway.start(&flags).await;
        more_calls().await;
    }
    drop(more_calls);
    load.await.unwrap();

    let caller = program.connect("api.test").await;
    let mut socket = caller.websocket("/ws").await.unwrap();
    assert!(echoes(&mut socket).await);
    deployment.succeed(&["stop", "old"]);
    assert!(!echoes(&mut socket).await);
    assert_same_state(&deployment.cluster, &VOTERS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn doctor_names_what_will_behave_differently_until_the_gateways_are_upgraded() {
    let Some(released) = Release::BEFORE_OPERATIONS.build() else {
        return;
    };
    let cluster = Cluster::create_with(released, Network::loopback(), &SETTINGS, |_| {}).await;
    let mut d = Deployment::on(cluster, 1, &[]).await;
    let role = "--set=role-arn=arn:aws:iam::123456789012:role/agents";
    d.add_connection_without_secret("aws", &["--preset=aws", "--set=region=us-east-1", role])
        .await;
    d.agent("mover", &["connection:aws PUT /work/"]).await;
    d.agent(
        "reader",
        &["connection:aws GET /work/", "connection:api GET /"],
    )
    .await;
    d.succeed(&["budget", "set", "talker", "api", "1M", "tokens/day"]);
    d.succeed(&["budget", "set", "reader", "api", "1M", "calls/day"]);

    d.cluster.build = Build::this();
    let warnings = |d: &Deployment| {
        let report = String::from_utf8(d.run(&["doctor"]).stdout).unwrap();
        let lines = report
            .lines()
            .filter(|it| it.contains("upgraded gateways will"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let [budget, copies] = <[String; 2]>::try_from(warnings(&d)).unwrap();
    assert!(budget.contains("/talker api tokens/day"), "{budget}");
    assert!(copies.contains("/mover at aws"), "{copies}");

    let flags = d.flags();
    assert_eq!(d.gateways[0].stop().await, Some(0));
    d.gateways[0].build = Build::this();
    d.gateways[0].start(&flags).await;
    assert_eq!(warnings(&d), [""; 0]);
}
