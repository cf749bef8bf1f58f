//! Rotating the cluster's root CA, while clients that trust the previous root keep working.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use chancery_client::{Verifier, VerifierConfig};
use chancery_tests::{
    agent::{Agent, mint},
    chancery::succeed,
    cluster::{Cluster, short_retries},
    service::Service,
    until::until,
};

/// Whether OpenSSL trusts the node at this address by the certificates in `roots`.
fn openssl_trusts(address: &str, roots: &Path) -> bool {
    let host = address.split(':').next().unwrap();
    let connected = Command::new("openssl")
        .args(["s_client", "-connect", address, "-verify_ip", host])
        .args(["-verify_return_error", "-brief", "-CAfile"])
        .arg(roots)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    connected.status.success()
}

const RENEW: [&str; 7] = [
    "node",
    "renew",
    "--all",
    "--ca",
    "ca",
    "--profile",
    "profile",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_the_previous_root_ca_work_until_it_is_retired() {
    let cluster = Cluster::of(2).await;
    let home = cluster.path();
    let apis: Vec<String> = cluster.nodes.iter().map(|node| node.api()).collect();
    let agent = Agent::register(&cluster, "billing").await;
    let former = agent.at(&cluster, &[0, 1]);
    let [old, both, new] =
        ["old.pem", "profile/root.pem", "ca/root.pem"].map(|name| home.join(name));
    fs::copy(&both, &old).unwrap();
    let following = agent.at(&cluster, &[0]).following_root(&both);
    // Each row: the roots that a client has, and whether it trusts a node.
    let expect = |step: &'static str, trust: [(&Path, bool); 3]| {
        let apis = apis.clone();
        let trust = trust.map(|(roots, is_trusted)| (roots.to_owned(), is_trusted));
        async move {
            for api in &apis {
                until(step, || async {
                    let fits = |(roots, expected): &(PathBuf, bool)| {
                        openssl_trusts(api, roots) == *expected
                    };
                    trust.iter().all(fits).then_some(())
                })
                .await;
            }
        }
    };

    succeed(
        &home,
        &["root", "replace", "--ca", "ca", "--profile", "profile"],
    );
    expect(
        "only the former root",
        [(&old, true), (&both, true), (&new, false)],
    )
    .await;
    succeed(&home, &RENEW);
    expect("either root", [(&old, true), (&both, true), (&new, true)]).await;
    // Mint with a client that trusts only the previous root, and with one that trusts both.
    mint(&former).await.unwrap();
    mint(&agent.at(&cluster, &[1])).await.unwrap();

    succeed(
        &home,
        &["root", "retire", "--ca", "ca", "--profile", "profile"],
    );
    succeed(&home, &RENEW);
    expect(
        "only the new root",
        [(&old, false), (&both, true), (&new, true)],
    )
    .await;
    // This client was created with the previous root, and connects only now.
    mint(&following).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_connection_ends_with_its_root_and_no_session_is_resumed() {
    let cluster = Cluster::of(1).await;
    let (service, file) = (
        Service::register(&cluster, "shop").await,
        cluster.path().join("own.pem"),
    );
    let client = cluster.client(&[0], Some(service.identity()), short_retries());
    let client = client.following_root(&file);
    let config = VerifierConfig {
        max_age: Some(std::time::Duration::from_secs(2)),
        ..VerifierConfig::default()
    };
    let verifier = Verifier::follow(&client, config);
    let is_fresh = || std::future::ready(verifier.age());
    until("it connected although the file is missing", is_fresh).await;
    fs::write(&file, service.identity().certificate_pem()).unwrap();
    until("it had lost the node", || async {
        let refused = client.who_am_i(Default::default()).await.err()?;
        (refused.to_string().contains("certificate") && verifier.age().is_none()).then_some(())
    })
    .await;
    fs::write(&file, cluster.root()).unwrap();
    until("it was back", is_fresh).await;
}
