//! The signing keys of a large cluster fit into the JWKS.

use chancery_client::{api, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint, mint_request},
    chancery::{run, succeed},
    cluster::{Cluster, ISSUER},
    jwks,
    service::Service,
    transaction_tokens::{redeem, redemption, token_for, transfer},
    until::until,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};

/// Its tokens are signed by EdDSA, and those of [`AUDIENCE`] by ES256.
const EDDSA_AUDIENCE: &str = "https://ledger.example/v2";

fn operate(cluster: &Cluster, line: &str) {
    let line = format!("{line} --profile profile");
    succeed(&cluster.path(), &Vec::from_iter(line.split(' ')));
}

async fn es256_agent(cluster: &Cluster) -> Agent {
    operate(
        cluster,
        &format!("audience put {AUDIENCE} --algorithm ES256"),
    );
    Agent::register(cluster, "billing").await
}

/// Rotates the signing keys, and waits until the first `running` nodes sign with their new ones.
async fn rotate(cluster: &Cluster, running: usize) {
    let issuer = async |position| cluster.status(position).await.ok()?.issuer;
    let mut before = Vec::new();
    for position in 0..running {
        before.push(until("the node answered", || issuer(position)).await);
    }
    operate(cluster, "epoch rotate");
    for (position, before) in before.into_iter().enumerate() {
        until("the node had rotated", async || {
            issuer(position).await.filter(|it| *it != before)
        })
        .await;
    }
}

/// The tokens that a standard library cannot verify with the first node's JWKS, and that JWKS's number
/// of ES256 keys.
async fn unverifiable(cluster: &Cluster, tokens: &[String]) -> (Vec<Algorithm>, usize) {
    let (_, body) = jwks::fetch(&cluster.nodes[0].api(), &cluster.root()).await;
    let keys: JwkSet = serde_json::from_str(&body).unwrap();
    let failure = |token: &String| {
        let header = jsonwebtoken::decode_header(token).unwrap();
        let mut rules = Validation::new(header.alg);
        rules.set_audience(&[AUDIENCE, EDDSA_AUDIENCE]);
        rules.set_issuer(&[ISSUER]);
        // Single-use tokens may have expired by now.
        rules.validate_exp = false;
        let is_valid = keys.find(&header.kid.unwrap()).is_some_and(|key| {
            let key = DecodingKey::from_jwk(key).unwrap();
            jsonwebtoken::decode::<serde_json::Value>(token, &key, &rules).is_ok()
        });
        (!is_valid).then_some(header.alg)
    };
    let failures = tokens.iter().filter_map(failure).collect();
    (failures, body.matches("P-256").count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs 28 nodes: make test-load"]
async fn the_jwks_verifies_every_token_of_28_nodes_through_two_rotations() {
    let mut cluster = Cluster::of(3).await;
    for _ in 0..25 {
        cluster.join().await;
    }
    let (agent, mut tokens) = (es256_agent(&cluster).await, Vec::new());
    for rotations in 0..=2 {
        if rotations > 0 {
            rotate(&cluster, 28).await;
        }
        for position in 0..28 {
            let client = agent.at(&cluster, &[position]);
            let eddsa = v1::MintRequest {
                audience: EDDSA_AUDIENCE.to_owned(),
                ..mint_request()
            };
            tokens.push(client.mint(eddsa).await.unwrap().token);
            tokens.push(mint(&client).await.unwrap().token);
            tokens.push(token_for(&client, transfer().once()).await);
        }
        let (failures, es256_keys) = unverifiable(&cluster, &tokens).await;
        assert_eq!(failures, [], "after {rotations} rotations");
        assert!(es256_keys <= 100, "{es256_keys}");
    }
}

/// Nodes count from their admission, so most of these never start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_keys_sign_all_es256_tokens_of_a_large_cluster_and_limit_its_size() {
    let mut cluster = Cluster::of(2).await;
    let agent = es256_agent(&cluster).await;
    let service = Service::register(&cluster, "ledger").await;
    for _ in 2..11 {
        cluster.admit();
    }
    rotate(&cluster, 2).await;
    let keys = cluster
        .operator()
        .send(api::ListKeysRequest::default())
        .await
        .unwrap();
    let mut newest = (keys.issuers.iter())
        .filter(|it| it.epoch == keys.epoch && !it.lasting)
        .peekable();
    assert!(newest.peek().is_some() && newest.all(|it| it.p256.is_empty()));

    let client = agent.at(&cluster, &[1]);
    let once = token_for(&client, transfer().once()).await;
    let tokens = [mint(&client).await.unwrap().token, once.clone()];
    assert_eq!(unverifiable(&cluster, &tokens).await.0, []);
    let presenter = agent.identity().certificate_thumbprint();
    for is_accepted in [true, false] {
        let request = redemption(&once, Some(transfer()), presenter);
        let refusal = redeem(&service.at(&cluster, &[0]), request).await.unwrap();
        assert_eq!(refusal.is_none(), is_accepted, "{refusal:?}");
    }

    for _ in 11..33 {
        cluster.admit();
    }
    let last = cluster.request();
    let (request, san) = (
        cluster.nodes[last].request_file(),
        cluster.nodes[last].address,
    );
    let add = format!(
        "node add --request {} --san {san} --ca ca",
        request.display()
    );
    let line = format!("{add} --profile profile");
    let refused = run(&cluster.path(), &Vec::from_iter(line.split(' ')));
    let printed = String::from_utf8_lossy(&refused.stderr);
    assert!(
        printed.contains("has room for the signing keys of 33"),
        "{printed}"
    );
    operate(&cluster, &format!("{add} --check-only"));
}
