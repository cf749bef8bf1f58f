//! The signing keys of a large cluster fit into the JWKS.

use chancery_client::v1;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint, mint_request},
    chancery::succeed,
    cluster::{Cluster, ISSUER},
    jwks,
    service::Service,
    transaction_tokens::{redeem, redemption, token_for, transfer},
    until::until,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};

/// An audience whose tokens are signed with EdDSA. Tokens for [`AUDIENCE`] are signed with ES256.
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

/// Verifies the tokens with a standard JWT library and the first node's JWKS. Returns the algorithm
/// of each token that fails, and the number of ES256 keys in the JWKS.
async fn unverifiable(cluster: &Cluster, tokens: &[String]) -> (Vec<Algorithm>, usize) {
    let (_, body) = jwks::fetch(&cluster.nodes[0].api(), &cluster.root()).await;
    let keys: JwkSet = serde_json::from_str(&body).unwrap();
    let failure = |token: &String| {
        let header = jsonwebtoken::decode_header(token).unwrap();
        let mut rules = Validation::new(header.alg);
        rules.set_audience(&[AUDIENCE, EDDSA_AUDIENCE]);
        rules.set_issuer(&[ISSUER]);
        // Ignore expiry, because the short-lived single-use tokens may already have expired.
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
#[ignore = "runs 40 nodes: make test-load"]
async fn the_jwks_verifies_every_token_of_40_nodes_through_two_rotations() {
    let mut cluster = Cluster::of(3).await;
    for _ in 0..37 {
        cluster.join().await;
    }
    let (agent, mut tokens) = (es256_agent(&cluster).await, Vec::new());
    for rotations in 0..=2 {
        if rotations > 0 {
            rotate(&cluster, 40).await;
        }
        for position in 0..40 {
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
        assert_eq!(es256_keys, 2, "the shared key and its standby");
    }
}

/// A node counts toward the limit on nodes as soon as it is admitted, so the test admits most of
/// its nodes without starting them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_key_signs_single_use_tokens_and_does_not_limit_the_number_of_nodes() {
    let mut cluster = Cluster::of(2).await;
    let agent = es256_agent(&cluster).await;
    let service = Service::register(&cluster, "ledger").await;
    let client = agent.at(&cluster, &[1]);
    let once = token_for(&client, transfer().once()).await;
    let tokens = [mint(&client).await.unwrap().token, once.clone()];
    assert_eq!(unverifiable(&cluster, &tokens).await, (Vec::new(), 2));
    let presenter = agent.identity().certificate_thumbprint();
    for is_accepted in [true, false] {
        let request = redemption(&once, Some(transfer()), presenter);
        let refusal = redeem(&service.at(&cluster, &[0]), request).await.unwrap();
        assert_eq!(refusal.is_none(), is_accepted, "{refusal:?}");
    }

    for _ in 2..34 {
        cluster.admit();
    }
}
