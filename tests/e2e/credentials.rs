//! Tokens are minted and verified by real nodes, and verified by an unrelated JOSE library.

use chancery_client::{Identity, Minted, meta, v1};
use chancery_credential::{CertificateThumbprint, ConsistencyToken, Revision};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, mint, mint_request, register},
    cluster::Cluster,
    http,
    until::until,
    verify::{by_jose, verdict},
};

use crate::cached_jwks::{sealed, set_sealing_key, write_private};

async fn assert_valid_everywhere(cluster: &Cluster, agent: &Agent, token: &str) {
    for position in 0..cluster.nodes.len() {
        assert_eq!(verdict(cluster, position, agent, token, "").await, None);
        assert_eq!(by_jose(cluster, position, token).await, Ok(()));
    }
}

/// The epoch of the signing key that signed a token, from the list of keys.
async fn epoch_of(cluster: &Cluster, token: &str) -> Option<u64> {
    let keys = cluster
        .operator()
        .list_keys(v1::ListKeysRequest::default())
        .await;
    let header = jsonwebtoken::decode_header(token).ok()?;
    let mut issuers = keys.ok()?.issuers.into_iter();
    let signer = issuers.find(|issuer| Some(&issuer.key_id) == header.kid.as_ref())?;
    Some(signer.epoch)
}

/// Mints at a node until it signs with a signing key of this epoch.
async fn mint_in_epoch(cluster: &Cluster, agent: &Agent, position: usize, epoch: u64) -> Minted {
    until("a token of the new epoch was minted", || async {
        let minted = mint(&agent.at(cluster, &[position])).await.ok()?;
        let of_epoch = epoch_of(cluster, &minted.token).await == Some(epoch);
        of_epoch.then_some(minted)
    })
    .await
}

async fn rotate(cluster: &Cluster, emergency: bool) -> v1::RotateResponse {
    let request = v1::RotateRequest {
        meta: meta("rotated").unwrap(),
        emergency,
    };
    cluster.operator().rotate_keys(request).await.unwrap()
}

fn is_none(span: Option<&prost_types::Duration>) -> bool {
    span.is_none_or(|span| span.seconds == 0 && span.nanos == 0)
}

/// The status code of each node's `/readyz`.
fn readiness(cluster: &Cluster) -> Vec<u16> {
    let nodes = cluster.nodes.iter();
    nodes
        .map(|node| http::get(&node.admin(), "/readyz").unwrap().0)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_verify_everywhere_before_during_and_after_a_rotation_and_a_restart() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "rotating").await;
    let at = |cluster: &Cluster, position| agent.at(cluster, &[position]);

    let before = mint(&at(&cluster, 0)).await.unwrap();
    assert_valid_everywhere(&cluster, &agent, &before.token).await;

    let rotated = rotate(&cluster, false).await;
    assert!(!is_none(rotated.lead.as_ref()), "{rotated:?}");
    assert!(
        is_none(rotated.jwks_refusals_at_most.as_ref()),
        "{rotated:?}"
    );
    let during = mint(&at(&cluster, 0)).await.unwrap();
    assert_valid_everywhere(&cluster, &agent, &before.token).await;
    assert_valid_everywhere(&cluster, &agent, &during.token).await;

    let signed_in = epoch_of(&cluster, &during.token).await;
    assert_eq!(
        signed_in,
        Some(rotated.epoch - 1),
        "nothing is signed before the lead"
    );
    // After the rotation lead time, each node signs with its key of the new epoch.
    let after = mint_in_epoch(&cluster, &agent, 0, rotated.epoch).await;
    mint_in_epoch(&cluster, &agent, 1, rotated.epoch).await;
    mint_in_epoch(&cluster, &agent, 2, rotated.epoch).await;
    for token in [&before, &during, &after] {
        assert_valid_everywhere(&cluster, &agent, &token.token).await;
    }

    // An emergency rotation does not wait, and reports for how long verifiers with cached keys may
    // refuse tokens. No node settles, because none has an older signing key.
    until("every issuer had settled", || async {
        (readiness(&cluster) == [200; 3]).then_some(())
    })
    .await;
    let rotated = rotate(&cluster, true).await;
    assert!(is_none(rotated.lead.as_ref()), "{rotated:?}");
    assert!(
        !is_none(rotated.jwks_refusals_at_most.as_ref()),
        "{rotated:?}"
    );
    for position in 0..3 {
        mint_in_epoch(&cluster, &agent, position, rotated.epoch).await;
    }
    for node in &cluster.nodes {
        // A node may still be fetching the new shared key.
        let (status, text) = http::get(&node.admin(), "/readyz").unwrap();
        let is_fetching = text.starts_with("not ready: refusing ES256 tokens");
        assert!(status == 200 || is_fetching, "{text}");
    }
    until("every node had the new shared key", || async {
        (readiness(&cluster) == [200; 3]).then_some(())
    })
    .await;

    settled(&cluster, &[1, 2]).await;
    assert_eq!(cluster.nodes[0].stop(), Some(0), "SIGTERM drains");
    cluster.start(0).await;
    assert_eq!(
        http::get(&cluster.nodes[0].admin(), "/readyz").unwrap().0,
        503,
        "its issuer settles"
    );
    let restarted = mint(&at(&cluster, 0)).await.unwrap();
    for token in [&before, &during, &after, &restarted] {
        assert_valid_everywhere(&cluster, &agent, &token.token).await;
    }
}

/// Readiness matters because load balancers and Kubernetes route no traffic to an unready node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_signing_key_delays_readiness_only_while_peers_have_older_keys() {
    let mut cluster = Cluster::create(&["--jwks-max-age", "8s"]).await;
    for _ in 1..3 {
        let joined = cluster.join().await;
        cluster.promote(joined).await;
    }
    settled(&cluster, &[0, 1, 2]).await;
    cluster.nodes[0].kill();
    // Give node 0 a sealing key, so that it keeps the shared signing key on disk through the power
    // failure below. Otherwise nodes 0 and 1 would wait 30 seconds to get that key from node 2,
    // which never restarts.
    let secret = cluster.path().join("sealing-key");
    write_private(&secret, &"s".repeat(32));
    set_sealing_key(&cluster.nodes[0], &secret);
    cluster.start(0).await;
    let ready = |position: usize| http::get(&cluster.nodes[position].admin(), "/readyz").unwrap();
    let (code, body) = ready(0);
    assert!(code == 503 && body.contains("settling"), "{code} {body}");

    sealed(&cluster, 0).await;

    // The power fails everywhere, and one machine does not come back.
    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.spawn(0);
    cluster.spawn(1);
    let ready = until("a node that came back was ready", || async {
        let is_ready = |position: &usize| {
            let answer = http::get(&cluster.nodes[*position].admin(), "/readyz");
            answer.is_some_and(|(code, _)| code == 200)
        };
        [0, 1].into_iter().find(is_ready)
    })
    .await;
    let status = cluster.status(ready).await.unwrap();
    assert!(status.settling, "it waited until its issuer had settled");
}

/// Waits until these nodes' signing keys are old enough to be in every cached JWKS.
async fn settled(cluster: &Cluster, positions: &[usize]) {
    for position in positions {
        until("the node's issuer had settled", || async {
            let status = cluster.status(*position).await.ok()?;
            (!status.settling).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bound_token_is_refused_without_its_certificate() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "bound").await;
    let token = mint(&agent.at(&cluster, &[0])).await.unwrap().token;
    let before = cluster.status(0).await.unwrap().state_digest;
    let thief = CertificateThumbprint::of_certificate(b"a thief's");
    let presented = [
        ("PROOF_MISMATCH", thief.as_bytes().to_vec()),
        ("PROOF_MISSING", Vec::new()),
    ];
    for (expected, certificate) in presented {
        let response = cluster
            .operator()
            .verify_token(v1::VerifyRequest {
                token: token.clone(),
                audience: AUDIENCE.to_owned(),
                certificate_sha256: certificate,
                min_revision: String::new(),
            })
            .await
            .unwrap();
        assert_eq!(response.verdict(), v1::verify_response::Verdict::Refused);
        assert_eq!(response.reason, expected);
    }
    assert_eq!(cluster.status(0).await.unwrap().state_digest, before);
}

/// A key is removed while mints for it are waiting: each is refused, or its token is revoked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mints_pending_when_an_agents_key_is_removed_yield_no_valid_token() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "robbed").await;
    let client = agent.at(&cluster, &[0]);
    let seen: ConsistencyToken = mint(&client)
        .await
        .unwrap()
        .consistency_token
        .parse()
        .unwrap();
    let next = seen.revision.0 + 1;
    // Each mint waits for another future revision. One of these revisions removes the key.
    let waiting: Vec<_> = (next..next + 40)
        .map(|revision| {
            let client = client.clone();
            let min_revision = ConsistencyToken {
                revision: Revision(revision),
                ..seen
            };
            let request = v1::MintRequest {
                min_revision: min_revision.to_string(),
                ..mint_request()
            };
            tokio::spawn(async move { client.mint(request).await })
        })
        .collect();
    let mut spec = agent.spec();
    spec.public_keys = vec![Identity::generate().unwrap().public_key().to_vec()];
    let update = v1::UpdateRequest {
        changed_at: 0,
        meta: meta("stolen").unwrap(),
        agent: Some(spec),
        keep_held: false,
    };
    let updated = cluster.operator().update_agent(update).await.unwrap();
    let after = updated.committed.unwrap().consistency_token;
    for mint in waiting {
        if let Ok(minted) = mint.await.unwrap() {
            let reason = verdict(&cluster, 0, &agent, &minted.token, &after).await;
            assert_eq!(reason.as_deref(), Some("AGENT_REVOKED"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tokens_lifetime_is_capped_at_its_agents_registration_expiry() {
    let cluster = Cluster::of(1).await;
    add_owner(&cluster.operator(), OWNER).await;
    let agent = Agent::unregistered("brief", OWNER);
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let spec = v1::AgentSpec {
        expires_at: now + 120,
        ..agent.spec()
    };
    register(&cluster.operator(), spec).await.unwrap();
    let client = agent.at(&cluster, &[0]);
    // Without that limit the token would be valid for five minutes.
    assert_eq!(mint(&client).await.unwrap().expires_at, now + 120);
    let longer = v1::MintRequest {
        ttl_seconds: 300,
        ..mint_request()
    };
    let refused = client.mint(longer).await.unwrap_err();
    assert_eq!(refused.reason(), Some("TTL_OVER_CAP"), "{refused}");
}
