//! Rotating the cluster's root CA, while clients that trust the previous root keep working.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use chancery_client::{Verifier, VerifierConfig};
use chancery_tests::{
    agent::{Agent, mint},
    chancery::{json, run, succeed},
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

fn step(command: &str) -> Vec<&str> {
    let options = ["--ca", "ca", "--profile", "profile"];
    command.split(' ').chain(options).collect()
}

/// What a command that must fail prints to standard error.
fn refusal(home: &Path, arguments: &[&str]) -> String {
    let output = run(home, arguments);
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Adds the server name `name`, which makes every node's certificate due for renewal. Then runs
/// `node renew --all`, as a daily job would.
fn renew_with(home: &Path, name: &str) {
    let set = [
        "settings",
        "set",
        "--server-name",
        name,
        "--profile",
        "profile",
    ];
    succeed(home, &set);
    let renewed = json(home, &step("node renew --all"));
    let mut nodes = renewed.as_array().unwrap().iter();
    assert!(nodes.all(|it| it["state"] == "renewed"), "{renewed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_the_previous_root_ca_work_until_it_is_retired() {
    let mut cluster = Cluster::of(2).await;
    let home = cluster.path();
    let apis: Vec<String> = cluster.nodes.iter().map(|node| node.api()).collect();
    let agent = Agent::register(&cluster, "billing").await;
    let previous = agent.at(&cluster, &[0, 1]);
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

    let copied = Command::new("cp")
        .args(["-a", "ca", "copy"])
        .current_dir(&home)
        .status();
    assert!(copied.unwrap().success());
    succeed(&home, &step("root replace"));
    renew_with(&home, "first.test");
    // A node that joins between `root replace` and `root switch` must also get its certificate from
    // the previous root.
    let added = cluster.join().await;
    assert!(!openssl_trusts(&cluster.nodes[added].api(), &new));
    expect(
        "only the former root",
        [(&old, true), (&both, true), (&new, false)],
    )
    .await;
    succeed(&home, &step("root switch"));
    renew_with(&home, "second.test");
    let stale = [
        "node",
        "renew",
        "--all",
        "--ca",
        "copy",
        "--profile",
        "profile",
    ];
    let stale = refusal(&home, &stale);
    assert!(stale.contains("copy it again"), "{stale}");
    expect("either root", [(&old, true), (&both, true), (&new, true)]).await;
    // Mint with a client that trusts only the previous root, and with one that trusts both.
    mint(&previous).await.unwrap();
    mint(&agent.at(&cluster, &[1])).await.unwrap();

    succeed(&home, &step("root retire"));
    expect(
        "only the new root",
        [(&old, false), (&both, true), (&new, true)],
    )
    .await;
    // This client was created with the previous root, and first connects after that root was
    // retired. It must still connect, because it rereads the trusted roots from the profile.
    mint(&following).await.unwrap();
    // Renewing from the node's join bundle must still work, although the bundle lists both roots.
    succeed(
        &home,
        &step("node renew n1/admission.json --admission renewed"),
    );
    succeed(&home, &["join", "--dir", "n1", "renewed"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_sequence_from_release_0_11_0_still_replaces_the_root_ca() {
    let cluster = Cluster::of(2).await;
    let (home, renew) = (cluster.path(), "node renew --all");
    let old = home.join("old.pem");
    fs::write(&old, cluster.root()).unwrap();
    for command in ["root replace", renew, "root retire", renew] {
        succeed(&home, &step(command));
    }
    for node in &cluster.nodes {
        until("the previous root was no longer enough", || async {
            (!openssl_trusts(&node.api(), &old)).then_some(())
        })
        .await;
        assert!(openssl_trusts(&node.api(), &home.join("profile/root.pem")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_the_workload_root_warns_if_the_previous_key_is_reused() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let warns = || {
        let output = run(&home, &step("workload-root renew --replace"));
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("no new key is created")
    };
    let root = || fs::read(home.join("ca/workload-root.pem")).unwrap();
    succeed(&home, &step("workload-root renew"));
    let stolen = root();
    assert!(warns());
    assert_eq!(root(), stolen);
    for file in ["workload-root.key", "workload-root.pem"] {
        fs::rename(home.join("ca").join(file), home.join(file)).unwrap();
    }
    assert!(!warns());
    assert_ne!(root(), stolen);
}

/// In release 0.11.0, `root retire` deleted the previous root, and `node renew` had to update the
/// nodes afterwards. The test deletes the same files to imitate that state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_replacement_that_an_earlier_release_began_can_be_finished() {
    let cluster = Cluster::of(1).await;
    let (home, api) = (cluster.path(), cluster.nodes[0].api());
    let old = home.join("old.pem");
    fs::write(&old, cluster.root()).unwrap();
    succeed(&home, &step("root replace"));
    fs::remove_file(home.join("ca/root-former.key")).unwrap();
    succeed(&home, &step("root switch"));
    fs::remove_file(home.join("ca/root-former.pem")).unwrap();
    let renewal = run(&home, &step("node renew --all"));
    let said = String::from_utf8_lossy(&renewal.stderr);
    assert!(said.contains("chancery root retire"), "{said}");
    succeed(&home, &step("root retire"));
    until("the previous root was no longer enough", || async {
        (!openssl_trusts(&api, &old)).then_some(())
    })
    .await;
    assert!(openssl_trusts(&api, &home.join("profile/root.pem")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_drops_its_connection_and_tls_session_when_it_stops_trusting_the_root() {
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
