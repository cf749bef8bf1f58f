//! An upgrade and a rollback under load, while an agent calls a gateway and a pool's replicas join.

use std::time::Duration;

use chancery_tests::{
    agent::Agent,
    chancery::Build,
    cluster::Cluster,
    gateway::{Deployment, HOST, Program},
    load::Load,
    pool::{Replica, address},
    released,
    until::until,
};
use tokio::sync::oneshot;

use super::{RATE, VOTERS, assert_no_request_failed, assert_same_state};

const HOSTS: [u8; 2] = [101, 102];

/// The release's log begins at cluster version 1, so the first replica of this build replays that.
pub(super) async fn roll_while_replicas_join() {
    let Some(released) = released::latest() else {
        return;
    };
    let this = Build::this();
    let cluster = Cluster::of_build(released.clone(), VOTERS.len()).await;
    let mut d = Deployment::on(cluster, 1, &[]).await;
    let [first, second] = HOSTS.map(|host| address(&d.cluster, host));
    let network = address(&d.cluster, 100);
    let create = format!(
        "pool create web --secret web --ca ca --network {network}/30 --max-size 4 --san {first} --san {second}"
    );
    d.succeed(&Vec::from_iter(create.split(' ')));
    let agent = Agent::register(&d.cluster, "billing").await;
    let mut load = Load::begin_at(&d.cluster, RATE).await;
    load.serve(&d.cluster, &VOTERS);

    d.agent("caller", &["connection:api ANY /"]).await;
    let program = Program::of_agent(&d, "caller");
    let caller = program.connect(HOST).await;
    let (stop_calling, stopped) = oneshot::channel::<()>();
    let calling = tokio::spawn(async move {
        let mut interval = tokio::time::interval(Duration::from_millis(20));
        let mut calls = 0;
        while stopped.is_empty() {
            interval.tick().await;
            caller.post("/echo", "data").await.assert_ok();
            calls += 1;
        }
        calls
    });

    for build in [&this, &released, &this] {
        // One replica joins before any voter has its build, and one while the voters differ.
        let early = Replica::start_as(build, &d.cluster, "web", HOSTS[0]);
        early.mint(&d.cluster, &agent).await;
        let mut late = None;
        for position in VOTERS {
            assert_eq!(d.cluster.nodes[position].stop(), Some(0));
            d.cluster.nodes[position].build = build.clone();
            d.cluster.start(position).await;
            late.get_or_insert_with(|| Replica::start_as(build, &d.cluster, "web", HOSTS[1]));
        }
        for replica in [early].into_iter().chain(late) {
            replica.mint(&d.cluster, &agent).await;
            replica.stop().await;
        }
    }
    stop_calling.send(()).unwrap();
    println!("{} calls through the gateway", calling.await.unwrap());
    assert_no_request_failed(load).await;
    assert_same_state(&d.cluster, &VOTERS).await;

    // After the raise, the release's replica and gateway are refused, and are told why.
    assert_eq!(d.gateways[0].stop().await, Some(0));
    let raise = async || d.cluster.raise_version(0).await.ok();
    assert!(until("the version was raised", raise).await > released::LATEST_CLUSTER_VERSION);
    let too_old = Replica::start_as(&released, &d.cluster, "web", HOSTS[0]);
    too_old.assert_refused("upgrade").await;
}
