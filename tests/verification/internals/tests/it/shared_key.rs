//! Tests what a thief with a read replica's memory or disk can learn about the shared ES256 key.

use std::fs;

use chancery_client::{meta, v1};
use chancery_credential::{
    Claims, ConsistencyToken, P256SigningKey, SigningKey, SigningKeyNumber, TokenId,
    UnverifiedToken,
};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    chancery::succeed,
    cluster::Cluster,
    jwks, peer,
    trace::{Search, Secret},
    until::until,
};
use chancery_wire::peer::{FetchSharedKeysRequest, peer_service_client::PeerServiceClient};

use crate::{
    forged_tokens::expect_everywhere,
    memory::assert_protected,
    memory_search::{KeyParts, search},
    seeds::Seeds,
};

const REPLICA: usize = 1;

/// A voter and a read replica, whose keys come from random seeds that the test knows.
struct Scene {
    cluster: Cluster,
    agent: Agent,
    voter_seeds: Seeds,
    replica_seeds: Seeds,
    signing: v1::Issuer,
    standby: v1::Issuer,
}

/// Waits until there is a current shared key and a standby key, and returns them in that order.
pub async fn active_keys(cluster: &Cluster) -> [v1::Issuer; 2] {
    until("there were two shared keys", async || {
        let listed = cluster
            .operator()
            .list_keys(v1::ListKeysRequest::default())
            .await;
        let mut keys = listed.ok()?.issuers;
        keys.retain(|key| key.node == 0 && key.state() == v1::issuer::State::Open);
        keys.try_into().ok()
    })
    .await
}

impl Scene {
    async fn new() -> Self {
        let mut cluster = Cluster::of(1).await;
        assert_eq!(cluster.nodes[0].stop(), Some(0));
        let voter_seeds = Seeds::start(&mut cluster.nodes[0], &[]);
        cluster.serving(0).await;
        let put = format!("audience put {AUDIENCE} --algorithm ES256 --profile profile");
        succeed(&cluster.path(), &Vec::from_iter(put.split(' ')));
        let agent = Agent::register(&cluster, "impersonated").await;
        assert_eq!(cluster.admit(), REPLICA);
        let replica_seeds = Seeds::start(&mut cluster.nodes[REPLICA], &[]);
        cluster.serving(REPLICA).await;
        mint(&agent.at(&cluster, &[REPLICA])).await.unwrap();
        let [signing, standby] = active_keys(&cluster).await;
        Self {
            cluster,
            agent,
            voter_seeds,
            replica_seeds,
            signing,
            standby,
        }
    }

    fn scalar(&self, key: &v1::Issuer) -> &[u8; 32] {
        &self.voter_seeds.all[self.voter_seeds.position(&key.p256)]
    }

    fn found(&self, position: usize, key: &v1::Issuer) -> Vec<crate::memory_search::Found> {
        let pid = self.cluster.nodes[position].pid().unwrap();
        search(pid, &KeyParts::of(self.scalar(key), &[]))
    }

    /// Quarantines the replica, and returns the consistency token of that change.
    async fn quarantine(&self) -> String {
        let request = v1::RevokeKeyRequest {
            meta: meta("its memory was read").unwrap(),
            keys: Some(v1::revoke_key_request::Keys::Node(REPLICA as u64 + 1)),
        };
        let revoked = self.cluster.operator().revoke_keys(request).await.unwrap();
        revoked.committed.unwrap().consistency_token
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quarantining_a_replica_replaces_the_shared_key_with_one_already_in_a_cached_jwks() {
    let scene = Scene::new().await;
    let Scene { cluster, agent, .. } = &scene;
    let (_, cached) = jwks::fetch(&cluster.nodes[0].api(), &cluster.root()).await;
    assert_protected(&scene.found(REPLICA, &scene.signing));
    assert_protected(&scene.found(0, &scene.standby));
    assert_eq!(scene.found(REPLICA, &scene.standby), []);

    let stolen = P256SigningKey::from_seed(scene.scalar(&scene.signing)).unwrap();
    let forge = |honest: &str| {
        let claims = Claims {
            jti: TokenId::new(SigningKeyNumber(scene.signing.number), [1; 12]),
            ..UnverifiedToken::parse(honest).unwrap().claims().clone()
        };
        stolen.token(&claims).unwrap()
    };
    let before = mint(&agent.at(cluster, &[0])).await.unwrap();
    let forged_before = forge(&before.token);
    expect_everywhere(
        cluster,
        agent,
        &forged_before,
        &before.consistency_token,
        None,
    )
    .await;

    let revoked = scene.quarantine().await;
    let after = mint(&agent.at(cluster, &[0])).await.unwrap().token;
    expect_everywhere(cluster, agent, &after, &revoked, None).await;
    for forged in [forged_before, forge(&after)] {
        expect_everywhere(cluster, agent, &forged, &revoked, Some("ISSUER_REVOKED")).await;
    }
    let key_id = UnverifiedToken::parse(&after).unwrap().key_id().to_string();
    assert!(key_id == scene.standby.p256_key_id && cached.contains(&key_id));
    for position in [0, REPLICA] {
        until("the revoked key was wiped", async || {
            scene
                .found(position, &scene.signing)
                .is_empty()
                .then_some(())
        })
        .await;
    }
    assert_eq!(scene.found(REPLICA, &scene.standby), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetching_shared_keys_needs_a_signature_and_returns_only_permitted_keys_encrypted() {
    let scene = Scene::new().await;
    let cluster = &scene.cluster;
    let peer_key = fs::read_to_string(cluster.nodes[REPLICA].directory().join("peer.key")).unwrap();
    let voter = PeerServiceClient::new(peer::channel(&cluster.nodes[0].peer(), &peer_key));
    let status = cluster.status(REPLICA).await.unwrap();
    let cluster_id = status
        .consistency_token
        .parse::<ConsistencyToken>()
        .unwrap()
        .lineage;
    // Use the X25519 base point as the recipient, because any valid public key will do.
    let recipient = [&[9][..], &[0; 31]].concat();
    let numbers = [cluster_id.generation, cluster_id.random, status.node, 1].map(u64::to_be_bytes);
    let message = [
        b"chancery fetch-shared-keys v1\0",
        numbers.as_flattened(),
        &recipient,
    ]
    .concat();
    let fetch = async |key: &SigningKey| {
        let request = FetchSharedKeysRequest {
            from: status.node,
            wanted: vec![scene.signing.number, scene.standby.number],
            recipient: recipient.clone().into(),
            proof: key.sign(&message).to_vec().into(),
        };
        voter
            .clone()
            .fetch_shared_keys(request)
            .await
            .map(|it| it.into_inner().keys)
    };

    let with_only_the_disk = fetch(&SigningKey::from_seed(&[7; 32])).await;
    assert!(
        with_only_the_disk
            .unwrap_err()
            .message()
            .contains("not signed")
    );

    let in_memory = SigningKey::from_seed(&scene.replica_seeds.all[0]);
    let [sent] = fetch(&in_memory).await.unwrap().try_into().unwrap();
    assert_eq!(sent.issuer, scene.signing.number);
    let plaintext = Search::of(vec![Secret {
        name: "the shared key".to_owned(),
        bytes: scene.scalar(&scene.signing).to_vec(),
        homes: Vec::new(),
    }]);
    assert!(
        plaintext
            .in_bytes("the response", &sent.ciphertext)
            .is_empty()
    );

    scene.quarantine().await;
    assert!(fetch(&in_memory).await.is_err());
}
