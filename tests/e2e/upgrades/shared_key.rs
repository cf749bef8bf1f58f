//! Tests ES256 signing in a cluster that 0.11.0 created. Each node uses its own keys until three
//! hours after the cluster version is raised, and then all nodes use a shared key.

use std::{fs::File, os::unix::fs::FileExt as _, process::Command};

use chancery_client::api;
use chancery_tests::{
    agent::AUDIENCE,
    chancery::{Build, succeed},
    cluster::Cluster,
    http,
    preload::compile,
    released::Release,
    until::until,
};
use serde_json::json;

use crate::{
    cached_jwks::{CachedJwks, es256, token_at},
    workload_agent::WorkloadAgent,
};

/// The active signing keys.
async fn keys(cluster: &Cluster) -> Option<Vec<api::Issuer>> {
    let operator = cluster.operator();
    let mut keys = operator.send(api::ListKeysRequest::default()).await.ok()?;
    keys.issuers
        .retain(|key| key.state() == api::issuer::State::Open);
    Some(keys.issuers)
}

/// Waits until exactly `count` active signing keys satisfy the predicate `is`.
async fn await_keys(cluster: &Cluster, what: &str, count: usize, is: fn(&&api::Issuer) -> bool) {
    until(what, async || {
        (keys(cluster).await?.iter().filter(is).count() == count).then_some(())
    })
    .await;
}

fn is_persistent(key: &&api::Issuer) -> bool {
    key.lasting && key.node != 0
}

fn key_id(token: &str) -> String {
    jsonwebtoken::decode_header(token).unwrap().kid.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn nodes_with_their_own_es256_keys_keep_minting_until_they_switch_to_a_shared_key() {
    let Some(released) = Release::V0_11_0.build() else {
        return;
    };
    let mut cluster = Cluster::of_build(released, 3).await;
    let agent = es256(&cluster).await;
    let replica = cluster.admit();
    await_keys(
        &cluster,
        "each voter had a persistent key",
        3,
        is_persistent,
    )
    .await;
    let cached = CachedJwks::at(&cluster).await;
    let home = cluster.path();
    let (library, offset_file) = (compile("time_travel", &home), home.join("clock-offset"));
    let offset = File::create(&offset_file).unwrap();
    let clock = [
        ("LD_PRELOAD", library.into_os_string()),
        ("CHANCERY_TEST_TIME_TRAVEL", offset_file.into_os_string()),
    ];
    for node in &mut cluster.nodes {
        node.place().environment.extend(clock.clone());
        node.build = Build::this();
    }
    let mut seconds = 0_i64;
    let mut pass = |minutes: i64| {
        seconds += 60 * minutes;
        offset.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    };
    // Restart the voters to upgrade them, and again 31 minutes later. A key normally signs only
    // after it has been published for 30 minutes, and a restarted voter checks its key's age before
    // it mints. The second restart thus ensures that every peer knows that the key may sign.
    for minutes in [0, 31] {
        pass(minutes);
        for voter in 0..3 {
            cluster.restart(voter).await;
            let token = token_at(&cluster, &agent, voter).await;
            assert_eq!(cached.refuses(&token), None);
        }
    }

    // A new node may not sign until its key has been published for 30 minutes, so that cached
    // copies of the JWKS contain the key. `/readyz` must report this wait even before the node has
    // refused a request.
    cluster.start(replica).await;
    until("the new node reported its wait", async || {
        let (_, body) = http::get(&cluster.nodes[replica].admin(), "/readyz")?;
        (body == "not ready: refusing ES256 tokens: a new persistent signing key is published for 30 minutes before it signs\n").then_some(())
    })
    .await;
    await_keys(
        &cluster,
        "the replica had a persistent key",
        4,
        is_persistent,
    )
    .await;
    pass(31);
    let before = key_id(&token_at(&cluster, &agent, replica).await);
    cluster.restart(replica).await;
    assert_eq!(key_id(&token_at(&cluster, &agent, replica).await), before);

    // Crash the voters, so that they lose their signing keys. They must sign with their new keys
    // without the usual 30-minute wait, because the only replica cannot carry the load alone.
    (0..3).for_each(|voter| cluster.nodes[voter].kill());
    (0..3).for_each(|voter| cluster.spawn(voter));
    for voter in 0..3 {
        token_at(&cluster, &agent, voter).await;
    }

    let upgrade = ["cluster", "upgrade", "--profile", "profile"];
    Build::this().with_all(clock).succeed(&home, &upgrade);
    await_keys(&cluster, "two standbys existed", 2, |key| key.standby).await;
    pass(60);
    let cached = CachedJwks::at(&cluster).await;
    assert_eq!(
        keys(&cluster)
            .await
            .unwrap()
            .iter()
            .filter(is_persistent)
            .count(),
        4
    );
    pass(121);
    await_keys(&cluster, "a standby was released", 1, |key| key.standby).await;
    pass(2);
    await_keys(
        &cluster,
        "the nodes' own keys were retired",
        0,
        is_persistent,
    )
    .await;
    let first = token_at(&cluster, &agent, 0).await;
    assert_eq!(cached.refuses(&first), None);
    for position in 0..=replica {
        assert_eq!(
            key_id(&token_at(&cluster, &agent, position).await),
            key_id(&first)
        );
        let files = cluster.nodes[position].directory().join("lasting-issuers");
        until("the node had deleted its own keys", async || {
            (files.read_dir().ok()?.count() == 0).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_single_node_below_cluster_version_24_signs_with_a_persistent_key() {
    let Some(released) = Release::V0_11_0.build() else {
        return;
    };
    let mut cluster = Cluster::of_build(released, 1).await;
    let agent = es256(&cluster).await;
    cluster.nodes[0].build = Build::this();
    cluster.restart(0).await;
    await_keys(&cluster, "the node had a persistent key", 1, is_persistent).await;
    let keys = keys(&cluster).await.unwrap();
    let persistent = keys.iter().find(is_persistent).unwrap();
    until("the key signed", async || {
        (key_id(&token_at(&cluster, &agent, 0).await) == persistent.p256_key_id).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn the_verifier_of_0_11_0_accepts_the_shared_key_until_a_quarantine_revokes_it() {
    let Some(released) = Release::V0_11_0.build() else {
        return;
    };
    let mut cluster = Cluster::of(1).await;
    let replica = cluster.join().await;
    let agent = es256(&cluster).await;
    let home = cluster.path();
    let operate = |line: &str| {
        succeed(
            &home,
            &Vec::from_iter(line.split(' ').chain(["--profile", "profile"])),
        );
    };
    operate("service key ledger");
    operate(&format!(
        "service add ledger --public-key ledger/identity.pub --audience {AUDIENCE}"
    ));
    let mut command = Command::new(released.path());
    command
        .args(["workload", "ledger", "--socket", "socket"])
        .current_dir(&home);
    let verifier = WorkloadAgent::start(command, home.join("socket"));
    let certificate = agent.identity().certificate_thumbprint().to_string();
    let status = |token: &str| {
        let body = json!({"resource": AUDIENCE, "token": token, "certificate_sha256": certificate});
        let answer = verifier.http(
            "POST /verify",
            "content-type: application/json\r\n",
            &body.to_string(),
        );
        answer.map(|(status, _)| status)
    };
    let before = token_at(&cluster, &agent, 0).await;
    until("the verifier accepted the token", async || {
        (status(&before)? == 200).then_some(())
    })
    .await;

    operate(&format!(
        "epoch revoke --node {} --until verifiers --reason theft",
        replica + 1
    ));
    assert_eq!(status(&before), Some(401));
    assert_eq!(status(&token_at(&cluster, &agent, 0).await), Some(200));
}
