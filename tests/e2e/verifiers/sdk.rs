//! The SDK's verifier with real nodes.

use std::time::Duration;

use chancery_client::{
    Client, Expectations, Minted, Proof, Rejected, Verifier, VerifierConfig, meta, v1,
};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    cluster::Cluster,
    service::Service,
    until::until,
};
use rustix::process::Signal;

/// How long a verifier may take until it is ready, on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Registers a service, and returns its client of the nodes at `positions`.
async fn service(cluster: &Cluster, name: &str, positions: &[usize]) -> Client {
    Service::register(cluster, name)
        .await
        .at(cluster, positions)
}

async fn verifier(client: &Client) -> Verifier {
    let verifier = Verifier::follow(client, VerifierConfig::default());
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    verifier
}

fn expected() -> Expectations {
    Expectations::of(AUDIENCE.parse().unwrap())
}

fn proof(agent: &Agent) -> Proof {
    Proof {
        certificate: Some(agent.identity().certificate_thumbprint()),
    }
}

async fn revoke(operator: Client, token: &Minted) {
    let request = v1::RevokeRequest {
        meta: meta("a test").unwrap(),
        credential: Some(v1::revoke_request::Credential::Token(token.token.clone())),
    };
    operator.revoke_token(request).await.unwrap();
}

fn pause(cluster: &Cluster, positions: &[usize]) {
    for position in positions {
        cluster.nodes[*position].signal(Signal::STOP);
    }
}

fn resume(cluster: &Cluster, positions: &[usize]) {
    for position in positions {
        cluster.nodes[*position].signal(Signal::CONT);
    }
}

/// Waits until the verifier rejects this token, and returns the reason.
async fn await_rejection(verifier: &Verifier, token: &Minted, proof: &Proof) -> Rejected {
    until("the token was rejected", || async {
        let validated = verifier.verify(&token.token, &expected(), proof).await;
        validated.err()
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_accepts_valid_tokens_and_rejects_revoked_ones() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "verified").await;
    let minting = agent.at(&cluster, &[0]);
    let verifier = verifier(&service(&cluster, "shop", &[0]).await).await;
    let proof = proof(&agent);
    let (kept, revoked) = (mint(&minting).await.unwrap(), mint(&minting).await.unwrap());
    for token in [&kept, &revoked] {
        let accepted = verifier.verify(&token.token, &expected(), &proof).await;
        assert_eq!(accepted.unwrap().jti.to_string(), token.token_id);
    }
    let (ledger, nothing) = (expected(), Proof::default());
    let unproved = verifier.verify(&kept.token, &ledger, &nothing).await;
    assert!(matches!(unproved, Err(Rejected::Refused(_))));

    revoke(cluster.operator(), &revoked).await;
    let Rejected::Refused(reason) = await_rejection(&verifier, &revoked, &proof).await else {
        panic!("it was not refused");
    };
    assert_eq!(reason.code(), "TOKEN_REVOKED");
    let accepted = verifier.verify(&kept.token, &expected(), &proof).await;
    accepted.unwrap();

    // A token that was minted after the revocation is accepted at once, because the view catches
    // up.
    let younger = mint(&minting).await.unwrap();
    verifier
        .verify(&younger.token, &expected(), &proof)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_whose_node_hangs_fails_over_or_fails_closed_if_it_has_no_other_node() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "verified").await;
    let token = mint(&agent.at(&cluster, &[0, 1, 2])).await.unwrap();
    let everywhere = verifier(&service(&cluster, "everywhere", &[2, 0, 1]).await).await;
    let isolated = verifier(&service(&cluster, "isolated", &[2]).await).await;
    let proof = proof(&agent);

    // The node of both verifiers closes no connection, but answers nothing.
    pause(&cluster, &[2]);
    let stale = await_rejection(&isolated, &token, &proof).await;
    assert_eq!(stale, Rejected::Stale);
    assert_eq!(isolated.age(), None);
    // The other verifier follows another node now, and learns of the revocation there.
    revoke(cluster.operator(), &token).await;
    let reason = await_rejection(&everywhere, &token, &proof).await;
    assert!(matches!(reason, Rejected::Refused(_)), "{reason:?}");

    // Once the node continues, the isolated verifier also learns of the revocation.
    resume(&cluster, &[2]);
    until("the isolated verifier knew of the revocation", || async {
        let validated = isolated.verify(&token.token, &expected(), &proof).await;
        matches!(validated, Err(Rejected::Refused(_))).then_some(())
    })
    .await;
}

/// After a stall, a node answers pings before it has applied the entries that it missed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_good_token_is_accepted_while_the_followed_node_lags() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "verified").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let followed = (leader + 1) % 3;
    let minting = agent.at(&cluster, &[leader]);
    let client = service(&cluster, "shop", &[followed]).await;
    let config = VerifierConfig {
        catch_up: WAIT_TIMEOUT,
        ..VerifierConfig::default()
    };
    let verifier = Verifier::follow(&client, config);
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    let (expected, proof) = (expected(), proof(&agent));
    for round in 0..20 {
        pause(&cluster, &[followed]);
        let revoked = mint(&minting).await.unwrap();
        revoke(cluster.operator_at(leader), &revoked).await;
        let token = mint(&minting).await.unwrap();
        let verifying = verifier.verify(&token.token, &expected, &proof);
        let resuming = async { resume(&cluster, &[followed]) };
        let (validated, ()) = tokio::join!(verifying, resuming);
        validated.unwrap_or_else(|rejected| panic!("round {round}: {rejected}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_becomes_stale_when_its_node_has_no_quorum() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "verified").await;
    let token = mint(&agent.at(&cluster, &[2])).await.unwrap();
    let verifier = verifier(&service(&cluster, "shop", &[2]).await).await;
    let proof = proof(&agent);
    verifier
        .verify(&token.token, &expected(), &proof)
        .await
        .unwrap();
    pause(&cluster, &[0, 1]);
    let stale = await_rejection(&verifier, &token, &proof).await;
    assert_eq!(stale, Rejected::Stale);
    resume(&cluster, &[0, 1]);
    until("it accepted again", || async {
        let validated = verifier.verify(&token.token, &expected(), &proof).await;
        validated.ok()
    })
    .await;
}
