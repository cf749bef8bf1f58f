//! `make drill NAME=replace`: replaces every node, rotates every key and certificate, and restarts every
//! gateway, under load. No client is reconfigured. The drill panics if a call fails, a stream is cut
//! or a record is missing.

mod load;
mod records;

use std::{fs, future::ready, path::PathBuf, time::Duration};

use chancery_tests::{cluster::Cluster, gateway::Deployment, tls, until::until};
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::load::{Load, Streams};

/// Short, so that every stream outlives its token.
const TOKEN_LIFETIME: &str = "20s";
/// How long streams continue after their gateway was told to stop, unless the first argument gives
/// another number of seconds.
const ANSWER_SECONDS: u64 = 40;
const NEW_NODES: [usize; 3] = [3, 4, 5];

#[tokio::main]
async fn main() {
    let seconds = std::env::args().nth(1);
    let seconds = seconds.map_or(ANSWER_SECONDS, |it| {
        it.parse().expect("a number of seconds")
    });
    let mut deployment = deploy().await;
    let load = Load::start(&deployment).await;
    let mut streams = Streams::open(&deployment, &load).await;
    let mut done = async |deployment: &Deployment, step: &str| {
        streams.check(deployment).await;
        load.progressed().await;
        println!("ok: {step}");
    };
    for old in 0..3 {
        replace_node(&mut deployment, old).await;
        done(&deployment, &format!("replaced node {}", old + 1)).await;
    }
    rotate_signing_keys(&deployment).await;
    done(&deployment, "rotated the signing keys").await;
    rotate_sealing_key(&deployment).await;
    done(&deployment, "rotated the sealing key").await;
    run(&deployment, "workload-root renew --ca ca");
    done(&deployment, "renewed the issuing CAs").await;
    renew_server_certificates(&deployment).await;
    done(&deployment, "renewed the server certificates").await;

    for gateway in 0..deployment.gateways.len() {
        deployment.gateways[gateway].signal(Signal::TERM);
        let mut events = tokio::time::interval(Duration::from_secs(1));
        for _ in 0..=seconds {
            events.tick().await;
            streams.check(&deployment).await;
        }
        streams.finish(&deployment).await;
        let flags = deployment.flags();
        assert_eq!(deployment.gateways[gateway].wait().await, Some(0));
        // Its `client.toml` lists only nodes that no longer exist.
        deployment.gateways[gateway].start(&flags).await;
        streams = Streams::open(&deployment, &load).await;
        load.progressed().await;
        println!(
            "ok: restarted gateway {} during {seconds} s answers",
            gateway + 1
        );
    }
    streams.finish(&deployment).await;
    records::check(&deployment, &*load.stop().await).await;
}

fn run(deployment: &Deployment, line: &str) -> String {
    deployment.succeed(&Vec::from_iter(line.split_whitespace()))
}

/// Three nodes, and two gateways that are configured with their addresses.
async fn deploy() -> Deployment {
    let mut deployment = Deployment::on(Cluster::of(3).await, 2, &[]).await;
    run(&deployment, &format!("settings set --ttl {TOKEN_LIFETIME}"));
    run(&deployment, "workload-root renew --ca ca");
    let (flags, home) = (deployment.flags(), deployment.cluster.path());
    for gateway in &mut deployment.gateways {
        gateway.stop().await;
        fs::copy(
            home.join("profile/client.toml"),
            gateway.directory().join("client.toml"),
        )
        .unwrap();
        gateway.endpoint_flags.clear();
        gateway.start(&flags).await;
    }
    deployment
}

async fn replace_node(deployment: &mut Deployment, old: usize) {
    let new = deployment.cluster.join().await;
    run(deployment, &format!("node promote {}", new + 1));
    run(deployment, "workload-root renew --ca ca");
    run(deployment, &format!("node remove {} --wait 2m", old + 1));
    let node = &mut deployment.cluster.nodes[old];
    until("the removed node had exited", || ready(node.ended())).await;
    fs::remove_dir_all(node.directory()).unwrap();
}

async fn rotate_signing_keys(deployment: &Deployment) {
    let key_of = async |node| deployment.cluster.status(node).await.ok()?.issuer;
    let mut newest = 0;
    for node in NEW_NODES {
        newest = newest.max(until("the node had a key", || key_of(node)).await);
    }
    run(deployment, "epoch rotate");
    for node in NEW_NODES {
        let new_key = || async { key_of(node).await.filter(|key| *key > newest) };
        until("the node signed with a new key", new_key).await;
    }
}

async fn rotate_sealing_key(deployment: &Deployment) {
    let [first, second] =
        [0, 1].map(|index| deployment.gateways[index].directory().join("sealing-keys"));
    let keys = || -> Vec<PathBuf> {
        let entries = fs::read_dir(&first).unwrap();
        entries
            .map(|entry| entry.unwrap().file_name().into())
            .collect()
    };
    let previous = keys();
    run(deployment, "gateway new-key g1");
    for key in keys().iter().filter(|key| !previous.contains(key)) {
        fs::copy(first.join(key), second.join(key)).unwrap();
    }
    run(deployment, "gateway reseal g1 --to g1/sealing-key.pub");
    deployment.connections_delivered().await;
    for key in previous {
        fs::remove_file(first.join(&key)).unwrap();
        fs::remove_file(second.join(&key)).unwrap();
    }
}

/// Renews each server certificate with a join bundle, because `node renew --all` skips certificates
/// that are not yet due.
async fn renew_server_certificates(deployment: &Deployment) {
    let cluster = &deployment.cluster;
    let served = async |node: usize| {
        let api = cluster.nodes[node].api();
        let connector = TlsConnector::from(tls::config(&cluster.root(), None, &[]));
        let tcp = TcpStream::connect(&api).await.unwrap();
        let stream = connector.connect(tls::name(&api), tcp).await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    };
    let mut before = Vec::new();
    for position in NEW_NODES {
        before.push(served(position).await);
        let node = &cluster.nodes[position];
        let (name, address) = (&node.name, node.address);
        let options = format!("--san {address} --ca ca --admission {name}.renewed");
        run(
            deployment,
            &format!("node renew {name}.admission {options}"),
        );
        node.join(&format!("{name}.renewed"));
    }
    for node in NEW_NODES {
        let renewed = || async { (!before.contains(&served(node).await)).then_some(()) };
        until("the node served its new certificate", renewed).await;
    }
}
