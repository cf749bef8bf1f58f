//! Nodes and gateways of a release are upgraded while that release's `agent run` calls an
//! outside API.

use chancery_tests::{
    chancery::Build,
    cluster::Cluster,
    gateway::{Deployment, Program, WebSocket},
    network::Network,
    released,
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

pub(super) async fn upgrade_under_agents() {
    let Some(released) = released::latest() else {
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
    // The released gateways would be refused at the new cluster version, so the raise waits for them.
    assert!(deployment.cluster.raise_version(0).await.is_err());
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
    let raise = async || deployment.cluster.raise_version(0).await.ok();
    assert!(until("the version was raised", raise).await > released::LATEST_CLUSTER_VERSION);
    more_calls().await;
    drop(more_calls);
    load.await.unwrap();

    let caller = program.connect("api.test").await;
    let mut socket = caller.websocket("/ws").await.unwrap();
    assert!(echoes(&mut socket).await);
    deployment.succeed(&["stop", "old"]);
    assert!(!echoes(&mut socket).await);
    assert_same_state(&deployment.cluster, &VOTERS).await;
}
