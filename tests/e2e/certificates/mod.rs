//! Agents' X.509 certificates, checked by third-party TLS libraries, linters and the SDK's
//! verifier.

mod interop;
mod peers;
mod postgresql;

use std::fs;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use chancery_client::{CertifiedKey, Identity, Verifier, VerifierConfig, WorkloadRoots, v1};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint, register},
    chancery::succeed,
    cluster::{Cluster, short_retries},
    https,
    stop::suspend,
    until::until,
    verify::verdict_for,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use tempfile::TempDir;
use v1::subject::Subject;

/// Starts a two-node cluster in which both nodes can issue X.509 certificates to agents.
async fn certifying_cluster() -> Cluster {
    let cluster = Cluster::of(2).await;
    certify_nodes(&cluster, 2).await;
    cluster
}

/// Signs the nodes' issuing CAs as the operator, retrying until every node has submitted its CA
/// key.
async fn certify_nodes(cluster: &Cluster, nodes: usize) {
    let said = format!("{nodes} of {nodes} nodes can issue");
    until("all nodes certified agents", || async {
        let arguments = [
            "workload-root",
            "renew",
            "--ca",
            "ca",
            "--profile",
            "profile",
        ];
        let renewed = chancery_tests::chancery::run(&cluster.path(), &arguments);
        let renewed = String::from_utf8(renewed.stderr).unwrap();
        renewed.contains(&said).then_some(())
    })
    .await;
}

/// The DNS names that agents may have in their certificates.
const NAMES: [&str; 2] = ["localhost", "worker.example.org"];

/// Registers an agent that is granted the DNS names in [`NAMES`].
async fn agent(cluster: &Cluster, path: &str) -> Agent {
    add_owner(&cluster.operator(), OWNER).await;
    let agent = Agent::unregistered(path, OWNER);
    let mut spec = agent.spec();
    spec.grants.extend(NAMES.map(|name| v1::Grant {
        audience: format!("dns:{name}"),
        scopes: vec!["certificate".to_owned()],
        ..v1::Grant::default()
    }));
    register(&cluster.operator(), spec).await.unwrap();
    agent
}

/// Requests a certificate for the agent from the node at `position`.
async fn certify(cluster: &Cluster, agent: &Agent, position: usize) -> CertifiedKey {
    certify_as(cluster, agent, position, NAMES[0]).await
}

async fn certify_as(cluster: &Cluster, agent: &Agent, position: usize, name: &str) -> CertifiedKey {
    let client = agent.at(cluster, &[position]);
    until("the node certified the agent", || async {
        client.certify(&[name]).await.ok()
    })
    .await
}

/// Writes a certificate, its key, the workload root and all nodes' CRLs to a temporary directory.
async fn directory(cluster: &Cluster, certified: &CertifiedKey) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    write("svid.key", &certified.key);
    write("svid.pem", &certified.chain);
    write("workload-root.pem", &certified.root);
    write("crl.pem", &lists(cluster).await);
    directory
}

async fn lists(cluster: &Cluster) -> String {
    let mut lists = String::new();
    for node in &cluster.nodes {
        let answer = until("the node had its list", || async {
            let answer = https::get(&node.api(), &cluster.root(), None, "/v1/crl.pem").await;
            (answer.status == 200).then_some(answer)
        });
        lists += &answer.await.body;
    }
    lists
}

/// The bundle's format is defined in SPIFFE Trust Domain and Bundle §4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_spiffe_bundle_has_the_keys_that_verify_agents() {
    let cluster = certifying_cluster().await;
    let agent = agent(&cluster, "traveller").await;
    let certified = certify(&cluster, &agent, 0).await;
    let api = cluster.nodes[0].api();
    let answer = https::get(&api, &cluster.root(), None, "/v1/bundle.json").await;
    let bundle: serde_json::Value = serde_json::from_str(&answer.body).unwrap();
    assert!(bundle["spiffe_sequence"].is_u64() && bundle["spiffe_refresh_hint"].is_u64());
    let keys = bundle["keys"].as_array().unwrap();
    let of = |purpose: &str| {
        keys.iter()
            .filter(|key| key["use"] == purpose)
            .collect::<Vec<_>>()
    };
    let [authority] = of("x509-svid")[..] else {
        panic!("{bundle}");
    };
    let root = CertificateDer::from_pem_slice(certified.root.as_bytes()).unwrap();
    assert_eq!(authority["x5c"][0], STANDARD.encode(&root));
    let tokens = of("jwt-svid");
    assert!(!tokens.is_empty() && tokens.iter().all(|key| key["alg"] == "ES256"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_issued_just_before_a_crash_can_still_be_revoked_by_crl() {
    let mut cluster = certifying_cluster().await;
    let agent = agent(&cluster, "worker").await;
    let certified = certify(&cluster, &agent, 0).await;
    cluster.nodes[0].kill();
    cluster.start(0).await;
    let address = cluster.nodes[0].address;
    for certified in [&certified, &certify(&cluster, &agent, 0).await] {
        let home = directory(&cluster, certified).await;
        peers::openssl(home.path(), address).unwrap();
    }
    suspend(&cluster.operator(), Subject::Agent(agent.id.clone())).await;
    // The node caches its CRL for a second.
    let refused = until("the list named it", || async {
        let home = directory(&cluster, &certified).await;
        peers::openssl(home.path(), address).err()
    })
    .await;
    assert!(refused.contains("certificate revoked"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_read_lease_serves_no_crl() {
    let mut cluster = certifying_cluster().await;
    lists(&cluster).await;
    cluster.nodes[0].kill();
    let (api, root) = (cluster.nodes[1].api(), cluster.root());
    let list = || https::get(&api, &root, None, "/v1/crl.pem");
    let refused = until("the node that was left refused its list", || async {
        Some(list().await).filter(|answer| answer.status == 503)
    });
    let refused = refused.await;
    assert!(refused.body.contains("lease"), "{}", refused.body);
    cluster.start(0).await;
    lists(&cluster).await;
}

/// The program authenticates with its issued certificate alone, without the agent's registered key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_can_mint_with_its_issued_certificate_until_it_is_revoked() {
    let cluster = certifying_cluster().await;
    let agent = agent(&cluster, "worker").await;
    let certified = certify(&cluster, &agent, 0).await;
    let identity = || Identity::from_pem(&certified.key, Some(&certified.chain)).unwrap();
    for node in [0, 1] {
        let holder = cluster.client(&[node], Some(identity()), short_retries());
        let minted = mint(&holder).await.unwrap();
        let why = verdict_for(&cluster, 0, &identity(), &minted.token, "").await;
        assert_eq!(why, None);
    }
    // Revocation applies to the open connection, but the agent's registered key keeps working.
    let holder = cluster.client(&[0], Some(identity()), short_retries());
    mint(&holder).await.unwrap();
    let arguments = ["revoke", "agent", &agent.id, "--reason", "a test"];
    succeed(
        &cluster.path(),
        &[&arguments[..], &["--profile", "profile"]].concat(),
    );
    let refused = mint(&holder).await.unwrap_err();
    assert_eq!(refused.reason(), Some("CERTIFICATE_REVOKED"), "{refused}");
    mint(&agent.at(&cluster, &[0])).await.unwrap();

    let next = certify(&cluster, &agent, 0).await;
    let next = Identity::from_pem(&next.key, Some(&next.chain)).unwrap();
    let holder = cluster.client(&[0], Some(next), short_retries());
    mint(&holder).await.unwrap();
    suspend(&cluster.operator(), Subject::Agent(agent.id.clone())).await;
    let refused = mint(&holder).await.unwrap_err();
    assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sdk_verifier_rejects_a_certificate_of_a_suspended_agent_or_an_untrusted_root() {
    let cluster = certifying_cluster().await;
    let agent = agent(&cluster, "worker").await;
    let certified = certify(&cluster, &agent, 0).await;
    let verifier = Verifier::follow(&cluster.operator(), VerifierConfig::default());
    verifier
        .ready(std::time::Duration::from_secs(30))
        .await
        .unwrap();
    let roots = WorkloadRoots::from_pem(&certified.root).unwrap();
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certified.chain.as_bytes())
        .collect::<Result<_, _>>()
        .unwrap();
    let accepted = verifier.verify_certificate(&chain, &roots).await.unwrap();
    assert_eq!(accepted.claims.sub.to_string(), agent.id);

    let operator = cluster.operator();
    suspend(&operator, Subject::Agent(agent.id.clone())).await;
    until("the verifier refused it", || async {
        verifier.verify_certificate(&chain, &roots).await.err()
    })
    .await;
    // Verification against a different root fails.
    let foreign = WorkloadRoots::from_pem(&cluster.root()).unwrap();
    let refused = verifier.verify_certificate(&chain, &foreign).await;
    assert!(
        matches!(refused, Err(chancery_client::Rejected::Untrusted(_))),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_is_certified_for_granted_names_only_and_not_after_its_suspension() {
    let cluster = certifying_cluster().await;
    let agent = agent(&cluster, "worker").await;
    certify(&cluster, &agent, 0).await;
    let client = agent.at(&cluster, &[0, 1]);
    let refused = client.certify(&["ledger.internal"]).await.unwrap_err();
    assert_eq!(refused.reason(), Some("NOT_GRANTED"), "{refused}");
    let home = cluster.path();
    let id = agent.id.clone();
    let arguments = [
        "suspend",
        "agent",
        &id,
        "--reason",
        "a test",
        "--profile",
        "profile",
    ];
    succeed(&home, &arguments);
    let refused = client.certify(&[]).await.unwrap_err();
    assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"), "{refused}");
}
