//! Status lists outlive the node that minted their tokens, and never show a revoked token as valid.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    chancery::run,
    cluster::{Cluster, ISSUER},
    https,
    stop::suspend,
    until::until,
};
use jsonwebtoken::dangerous::insecure_decode;
use miniz_oxide::inflate::decompress_to_vec_zlib;
use serde_json::Value;

async fn operate(cluster: &Cluster, line: &str) {
    let arguments = Vec::from_iter(line.split(' ').chain(["--profile=profile"]));
    until(line, || async {
        run(&cluster.path(), &arguments)
            .status
            .success()
            .then_some(())
    })
    .await;
}

/// A voter and a learner, with the tokens that the learner has minted for three agents.
async fn minted_by_second_node() -> (Cluster, [(Subject, String); 3]) {
    let mut cluster = Cluster::of(1).await;
    let second = cluster.join().await;
    operate(&cluster, &format!("audience put {AUDIENCE} --status-list")).await;
    let mut tokens = Vec::new();
    for name in ["first", "second", "third"] {
        let agent = Agent::register(&cluster, name).await;
        let client = agent.at(&cluster, &[second]);
        let minted = until("the node minted", || async { mint(&client).await.ok() });
        tokens.push((Subject::Agent(agent.id.clone()), minted.await.token));
    }
    (cluster, tokens.try_into().unwrap())
}

/// Whether each token is valid according to the list that the node at `position` serves.
async fn valid_at(
    cluster: &Cluster,
    position: usize,
    tokens: &[(Subject, String); 3],
) -> Vec<bool> {
    let claims = |jwt: &str| insecure_decode::<Value>(jwt).unwrap().claims;
    let mut valid = Vec::new();
    for (_, token) in tokens {
        let reference = &claims(token)["status"]["status_list"];
        let path = reference["uri"]
            .as_str()
            .unwrap()
            .strip_prefix(ISSUER)
            .unwrap();
        let list = until("the node served the list", || async {
            let (api, root) = (cluster.nodes[position].api(), cluster.root());
            let answer = https::get(&api, &root, None, path).await;
            (answer.status == 200).then(|| claims(&answer.body))
        })
        .await;
        let bits = URL_SAFE_NO_PAD.decode(list["status_list"]["lst"].as_str().unwrap());
        let bits = decompress_to_vec_zlib(&bits.unwrap()).unwrap();
        let index = usize::try_from(reference["idx"].as_u64().unwrap()).unwrap();
        valid.push(bits[index / 8] & (1 << (index % 8)) == 0);
    }
    valid
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_and_learners_serve_the_current_lists_of_a_removed_node() {
    let (mut cluster, tokens) = minted_by_second_node().await;
    suspend(&cluster.operator(), tokens[0].0.clone()).await;
    operate(&cluster, "node remove 2 --force").await;
    assert_eq!(valid_at(&cluster, 0, &tokens).await, [false, true, true]);

    let learner = cluster.join().await;
    cluster.restart(0).await;
    suspend(&cluster.operator(), tokens[1].0.clone()).await;
    for position in [learner, 0] {
        assert_eq!(
            valid_at(&cluster, position, &tokens).await,
            [false, false, true]
        );
    }

    // A copy that has lost its records shows no token as valid.
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let copy = cluster.nodes[0].directory().join("records/inherited/2");
    for file in chancery_tests::exporter::files(&copy) {
        if file.to_string_lossy().contains(".seg") {
            std::fs::write(file, "damaged").unwrap();
        }
    }
    cluster.start(0).await;
    assert_eq!(valid_at(&cluster, 0, &tokens).await, [false; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lists_of_a_lost_node_stay_exact_for_the_tokens_in_its_mirror() {
    let (mut cluster, tokens) = minted_by_second_node().await;
    let last = insecure_decode::<Value>(&tokens[2].1).unwrap().claims;
    super::mirrors::until_mirrored(&cluster, 0, last["jti"].as_str().unwrap()).await;
    cluster.nodes[1].kill();
    operate(&cluster, "node remove 2 --lost").await;
    assert_eq!(valid_at(&cluster, 0, &tokens).await, [true; 3]);
    suspend(&cluster.operator(), tokens[0].0.clone()).await;
    assert_eq!(valid_at(&cluster, 0, &tokens).await, [false, true, true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compromised_nodes_tokens_are_revoked_in_its_lists() {
    let (cluster, tokens) = minted_by_second_node().await;
    assert_eq!(valid_at(&cluster, 0, &tokens).await, [true; 3]);
    operate(&cluster, "node remove 2 --compromised --reason test").await;
    assert_eq!(valid_at(&cluster, 0, &tokens).await, [false; 3]);
}
