//! Renewing a running node's server certificate, and rejoining with a new join bundle.

use std::{fs, sync::Arc, time::Duration};

use chancery_tests::{
    chancery::{Build, json, run, succeed},
    cluster::Cluster,
    node::{LaunchOptions, Node},
    peer::handshake,
    preload::{WallClock, compile},
    until::until,
};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::shell::stderr;

/// The certificate that a node sends to clients.
async fn served(node: &Node, root: &str) -> CertificateDer<'static> {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(root.as_bytes()).unwrap();
    roots.add(root).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let tcp = TcpStream::connect(node.api()).await.unwrap();
    let name = ServerName::try_from(node.address.to_string()).unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let tls = connector.connect(name, tcp).await.unwrap();
    let (_, session) = tls.get_ref();
    session.peer_certificates().unwrap()[0].clone().into_owned()
}

fn serial(certificate: &CertificateDer<'_>) -> String {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).unwrap();
    parsed.raw_serial_as_string()
}

/// The arguments of `node renew`, for a node whose current join bundle is `previous`.
fn renew<'a>(san: &'a str, previous: &'a str, renewed: &'a str) -> Vec<&'a str> {
    let mut arguments = vec!["node", "renew", previous, "--san", san, "--ca", "ca"];
    arguments.extend(["--admission", renewed]);
    arguments
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_certificate_is_served_without_a_restart() {
    let cluster = Cluster::of(1).await;
    let (home, root, node) = (cluster.path(), cluster.root(), &cluster.nodes[0]);
    let san = node.address.to_string();
    let before = served(node, &root).await;

    let renewed = json(&home, &renew(&san, "n1.admission", "n1.renewed"));
    assert_eq!(
        (&renewed["node"], &renewed["name"]),
        (&1.into(), &"n1".into())
    );
    let joined = json(&home, &["join", "--dir", "n1", "n1.renewed"]);
    assert_eq!(joined["installed"], "a fresh admission of this node");
    let installed = fs::read(home.join("n1/server.pem")).unwrap();
    let installed = CertificateDer::from_pem_slice(&installed).unwrap();
    assert_ne!(serial(&before), serial(&installed));

    until("the node served the renewed certificate", || async {
        let now = served(node, &root).await;
        let is_renewed = serial(&now) == serial(&installed);
        assert!(is_renewed || now == before, "it served a third certificate");
        is_renewed.then_some(())
    })
    .await;
    assert_eq!(served(node, &root).await, installed);
    cluster.serving(0).await;

    let again = run(&home, &renew(&san, "n1.admission", "n1.renewed"));
    assert_eq!(again.status.code(), Some(1), "{}", stderr(&again));
    assert!(
        stderr(&again).contains("never overwritten"),
        "{}",
        stderr(&again)
    );
}

/// The node was admitted when the cluster had one other member. It starts after that one was lost
/// and others had replaced it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_knows_no_current_member_rejoins_with_a_new_join_bundle() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    let away = cluster.admit();
    for _ in 0..2 {
        let joined = cluster.join().await;
        cluster.promote(joined).await;
    }
    cluster.nodes[0].kill();
    cluster.leader(&[2, 3]).await;

    let key_of = |node: &str| fs::read_to_string(home.join(node).join("peer.key")).unwrap();
    cluster.spawn(away);
    let (peer, san) = (
        cluster.nodes[away].peer(),
        cluster.nodes[away].address.to_string(),
    );
    until("the node listened for its peers", || async {
        TcpStream::connect(&peer).await.ok()
    })
    .await;
    assert!(
        handshake(&peer, &key_of("n1")).await.is_ok(),
        "the member of its admission"
    );
    for current in ["n3", "n4"] {
        let stranger = handshake(&peer, &key_of(current)).await;
        assert!(stranger.is_err(), "it knows no current member");
    }

    let mut fresh = renew(&san, "n2.admission", "n2.fresh");
    // Sent to a current member, because the node itself knows none.
    let current = cluster.nodes[2].api();
    fresh.extend(["--peers", "--profile", "profile", "--endpoint", &current]);
    succeed(&home, &fresh);
    succeed(&home, &["join", "--dir", "n2", "n2.fresh"]);
    cluster.restart(away).await;
    let status = cluster.status(away).await.unwrap();
    assert_eq!(status.node, 2, "it is the same node");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renew_all_renews_only_certificates_that_are_due_and_refuses_a_foreign_ca() {
    let mut cluster = Cluster::of(1).await;
    cluster.join().await;
    let (home, root) = (cluster.path(), cluster.root());
    // The second node's certificate was signed forty days ago.
    let mut place = LaunchOptions::default();
    let clock = WallClock::of(&mut place, &compile("clock", &home), &home.join("clock"));
    clock.set(Duration::from_secs(40 * 86_400), false);
    let san = cluster.nodes[1].address.to_string();
    let in_the_past = Build::this().with_all(place.environment);
    in_the_past.succeed(&home, &renew(&san, "n2.admission", "n2.old"));
    succeed(&home, &["join", "--dir", "n2", "n2.old"]);

    let all = [
        "node",
        "renew",
        "--all",
        "--ca",
        "ca",
        "--profile",
        "profile",
    ];
    let states = || -> Vec<String> {
        let nodes = json(&home, &all);
        let nodes = nodes.as_array().unwrap().iter();
        nodes
            .map(|node| node["state"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(states(), ["valid", "renewed"]);
    assert_eq!(states(), ["valid", "valid"]);
    let installed = fs::read(home.join("n2/server.pem")).unwrap();
    let installed = CertificateDer::from_pem_slice(&installed).unwrap();
    until("the node served the renewed certificate", || async {
        (served(&cluster.nodes[1], &root).await == installed).then_some(())
    })
    .await;

    // Renewal with another cluster's root CA must fail.
    let other = Cluster::of(1).await;
    fs::rename(other.path().join("ca"), home.join("other")).unwrap();
    let other = [
        "node",
        "renew",
        "--all",
        "--ca",
        "other",
        "--profile",
        "profile",
    ];
    let refused = run(&home, &other);
    assert!(
        stderr(&refused).contains("did not sign"),
        "{}",
        stderr(&refused)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_certificate_is_found_and_renewed_through_another_node() {
    let mut cluster = Cluster::of(1).await;
    cluster.join().await;
    let home = cluster.path();
    let mut place = LaunchOptions::default();
    let clock = WallClock::of(&mut place, &compile("clock", &home), &home.join("clock"));
    clock.set(Duration::from_secs(100 * 86_400), false);
    let san = cluster.nodes[1].address.to_string();
    let in_the_past = Build::this().with_all(place.environment);
    in_the_past.succeed(&home, &renew(&san, "n2.admission", "n2.old"));
    in_the_past.succeed(&home, &["join", "--dir", "n2", "n2.old"]);
    cluster.nodes[1].stop();
    cluster.spawn(1);

    let first = cluster.nodes[0].api();
    let through_first = ["--profile", "profile", "--endpoint", &first];
    until("doctor found the expired certificate", || async {
        let found = run(&home, &[&["doctor"], &through_first[..]].concat());
        let found = String::from_utf8(found.stdout).unwrap();
        let is_expired = |line: &str| line.contains("n2") && line.contains("has expired");
        (found.lines().any(is_expired) && found.contains("node renew --all")).then_some(())
    })
    .await;
    let all = ["node", "renew", "--all", "--ca", "ca"];
    let renewed = json(&home, &[&all[..], &through_first].concat());
    assert_eq!(renewed[1]["name"], "n2");
    assert_eq!(renewed[1]["state"], "renewed");
    cluster.serving(1).await;
}
