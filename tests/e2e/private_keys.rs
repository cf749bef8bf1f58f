//! Protecting private keys: root keys with a passphrase, and root and node keys in an HSM.

use std::{fs, path::Path, process::Command};

use chancery_tests::{
    chancery::{Build, write_secret},
    cluster::Cluster,
    network::Network,
    until::until,
};

const PASSPHRASE_FILE: &str = "CHANCERY_PASSPHRASE_FILE";

fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(file).unwrap()
}

/// Runs a command that must fail, and returns its stderr.
fn refused(build: &Build, cluster: &Cluster, arguments: &[&str]) -> String {
    let output = build.run(&cluster.path(), arguments);
    assert!(!output.status.success(), "{arguments:?} succeeded");
    String::from_utf8(output.stderr).unwrap()
}

const RENEW: [&str; 5] = ["workload-root", "renew", "--profile", "profile", "--ca"];

/// Signs the nodes' issuing CAs as the operator, retrying until a node has submitted its CA key.
async fn certify_nodes(cluster: &Cluster, build: &Build) {
    let renew = [&RENEW[..], &["ca"]].concat();
    until("the nodes certified agents", || async {
        let renewed = build.run(&cluster.path(), &renew);
        let said = String::from_utf8(renewed.stderr).unwrap();
        said.contains("nodes can issue agent certificates")
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_root_key_signs_only_with_its_passphrase() {
    let home = tempfile::tempdir().unwrap();
    let (right, wrong) = (home.path().join("right"), home.path().join("wrong"));
    for (file, passphrase) in [(&right, "correct horse\n"), (&wrong, "battery staple\n")] {
        write_secret(file, passphrase);
    }
    let build = Build::this().with(PASSPHRASE_FILE, &right);
    let settings = ["--key-passphrase"];
    let mut cluster =
        Cluster::create_with(build.clone(), Network::loopback(), &settings, |_| {}).await;
    cluster.join().await;
    let root = cluster.path().join("ca/root.key");
    assert!(read(&root).starts_with("-----BEGIN ENCRYPTED PRIVATE KEY-----"));

    let renew = [&RENEW[..], &["ca"]].concat();
    let said = refused(
        &Build::this().with(PASSPHRASE_FILE, &wrong),
        &cluster,
        &renew,
    );
    assert!(said.contains("the passphrase is wrong"), "{said}");
    let said = refused(&Build::this(), &cluster, &renew);
    assert!(said.contains(PASSPHRASE_FILE), "{said}");

    // Encrypted keys are compatible with OpenSSL in both directions.
    let openssl = |arguments: &[&str]| {
        let output = Command::new("openssl")
            .args(arguments)
            .current_dir(cluster.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let passphrase = format!("file:{}", right.display());
    openssl(&[
        "pkey",
        "-in",
        "ca/root.key",
        "-passin",
        &passphrase,
        "-out",
        "plain.key",
    ]);
    openssl(&[
        "pkcs8",
        "-topk8",
        "-in",
        "plain.key",
        "-passout",
        &passphrase,
        "-out",
        "other.key",
    ]);
    fs::copy(cluster.path().join("other.key"), &root).unwrap();
    certify_nodes(&cluster, &build).await;

    build.succeed(&cluster.path(), &["key", "protect", "ca/root.key"]);
    assert!(read(&root).starts_with("-----BEGIN PRIVATE KEY-----"));
    certify_nodes(&cluster, &build).await;
}

/// PKCS #11 tests, which need SoftHSM.
mod interop {
    use chancery_tests::{
        agent::{Agent, mint},
        soft_token::SoftToken,
    };

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs third-party programs: make test-extended"]
    async fn a_cluster_works_with_its_root_keys_in_an_hsm() {
        let token = SoftToken::new("operators");
        let build = token.connected(Build::this());
        let settings = [
            "--jwks-max-age",
            "1s",
            "--key-token",
            &token.uri("operators"),
        ];
        let mut cluster =
            Cluster::create_with(build.clone(), Network::loopback(), &settings, |_| {}).await;
        let second = cluster.join().await;
        cluster.promote(second).await;
        certify_nodes(&cluster, &build).await;
        for (file, name) in [
            ("root.key", "object=chancery-root?"),
            ("workload-root.key", "object=chancery-root-workload?"),
        ] {
            let text = read(cluster.path().join("ca").join(file));
            assert!(text.starts_with("pkcs11:") && text.contains(name), "{text}");
        }
        let agent = Agent::register(&cluster, "billing").await;
        let client = agent.at(&cluster, &[1]);
        mint(&client).await.unwrap();
        until("the node certified the agent", || async {
            client.certify(&[]).await.ok()
        })
        .await;

        // Signing fails with the wrong PKCS #11 token or PIN.
        let renew = [&RENEW[..], &["ca"]].concat();
        let other = SoftToken::new("another");
        let said = refused(&other.connected(Build::this()), &cluster, &renew);
        assert!(said.contains("tokens are `another`"), "{said}");
        fs::write(token.pin_file(), "1234").unwrap();
        let said = refused(&build, &cluster, &renew);
        assert!(said.contains("the PIN is wrong"), "{said}");
        assert!(!said.contains("1234"), "{said}");
    }

    #[test]
    #[ignore = "needs third-party programs: make test-extended"]
    fn an_existing_hsm_key_is_adopted_only_with_key_exists_and_must_match_the_key_file() {
        let token = SoftToken::new("vendor");
        let build = token.connected(Build::this());
        let home = tempfile::tempdir().unwrap();
        let run = |line: &str| build.run(home.path(), &line.split(' ').collect::<Vec<_>>());
        let refusal = |line: &str| {
            let output = run(line);
            assert!(!output.status.success(), "{line}");
            String::from_utf8(output.stderr).unwrap()
        };
        let request = "node request --name n --api localhost:7411 --peer 127.0.0.1:7412 --dir";
        for directory in ["original", "other"] {
            assert!(run(&format!("{request} {directory}")).status.success());
        }
        for role in ["peer", "server"] {
            let key = home.path().join(format!("original/{role}.key"));
            token.import("vendor", &key, &format!("chancery-n-{role}"));
        }
        let uri = token.uri("vendor").replace('?', ";object=chancery?");

        let in_token = format!("{request} node --key-token {uri}");
        assert!(refusal(&in_token).contains("--key-exists"));
        let adopted = run(&format!("{in_token} --key-exists"));
        assert!(adopted.status.success(), "{adopted:?}");
        assert!(read(home.path().join("node/peer.key")).contains("object=chancery-n-peer"));

        let uri = uri.replace("=chancery?", "=chancery-n?");
        let protect = format!("key protect --key-token {uri} --key-exists");
        assert!(
            refusal(&format!("{protect} other/peer.key")).contains("does not match the key file")
        );
        assert!(read(home.path().join("other/peer.key")).contains("PRIVATE KEY"));
        assert!(
            run(&format!("{protect} original/peer.key"))
                .status
                .success()
        );
        assert!(read(home.path().join("original/peer.key")).starts_with("pkcs11:"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs third-party programs: make test-extended"]
    async fn a_node_uses_keys_in_an_hsm_without_extracting_them() {
        let token = SoftToken::new("rack 7");
        let uri = token.uri("rack%207");
        let build = token.connected(Build::this());
        let mut cluster = Cluster::create_with(
            build.clone(),
            Network::loopback(),
            &["--jwks-max-age", "1s"],
            |_| {},
        )
        .await;
        let second = cluster.join().await;
        cluster.promote(second).await;
        certify_nodes(&cluster, &build).await;

        // One node after the other moves its keys.
        for position in [0, 1] {
            let node = &mut cluster.nodes[position];
            node.stop();
            let uri = uri.replace('?', &format!(";object={}?", node.name));
            let keys =
                ["peer.key", "server.key", "issuing-ca.key"].map(|key| node.directory().join(key));
            let files = keys.each_ref().map(|key| key.to_str().unwrap());
            let protect = [&["key", "protect", "--key-token", &uri][..], &files].concat();
            build.succeed(&cluster.path(), &protect);
            for key in &keys {
                assert!(read(key).starts_with("pkcs11:"), "{}", key.display());
            }
            cluster.start(position).await;
        }
        let agent = Agent::register(&cluster, "billing").await;
        for position in [0, 1] {
            let client = agent.at(&cluster, &[position]);
            mint(&client).await.unwrap();
            until("the node certified the agent", || async {
                client.certify(&[]).await.ok()
            })
            .await;
        }
        let server = cluster.nodes[0].directory().join("server.key");
        let back = ["key", "protect", server.to_str().unwrap()];
        let said = refused(&build, &cluster, &back);
        assert!(said.contains("cannot be exported"), "{said}");
    }
}
