//! Single-use tokens, when the node that minted them is killed or shut down.

use chancery_client::{Client, Error};
use chancery_tests::{
    agent::Agent,
    cluster::{Cluster, short_retries},
    service::Service,
    transaction_tokens::{mint_request_for, redeem, redemption, token_for, transfer},
    until::until,
};
use rustix::process::Signal;

/// Part of the error message while the minting node is down.
const AWAY: &str = "which minted the token, did not respond";

struct Fixture {
    cluster: Cluster,
    agent: Agent,
    service: Service,
}

impl Fixture {
    async fn set() -> Self {
        let cluster = Cluster::of(3).await;
        Self {
            agent: Agent::register(&cluster, "payer").await,
            service: Service::register(&cluster, "bank").await,
            cluster,
        }
    }

    /// Mints a single-use transaction token at the node at `position`.
    async fn minted_at(&self, position: usize) -> String {
        let agent = self.agent.at(&self.cluster, &[position]);
        token_for(&agent, transfer().once()).await
    }

    /// Redeems a token, and returns "accepted" or the reason for its refusal.
    async fn verdict(&self, service: &Client, token: &str) -> Result<String, Error> {
        let payer = self.agent.identity().certificate_thumbprint();
        let refusal = redeem(service, redemption(token, Some(transfer()), payer)).await?;
        Ok(refusal.unwrap_or_else(|| "accepted".to_owned()))
    }

    /// Redeems a token, and returns the verdict or the error message.
    async fn used(&self, service: &Client, token: &str) -> String {
        let verdict = self.verdict(service, token).await;
        verdict.unwrap_or_else(|error| error.to_string())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_use_token_is_void_after_its_minting_node_is_killed() {
    let mut scene = Fixture::set().await;
    let (used, open) = (scene.minted_at(2).await, scene.minted_at(2).await);
    let identity = scene.service.identity();
    let service = scene.cluster.client(&[0], Some(identity), short_retries());
    assert_eq!(scene.used(&service, &used).await, "accepted");

    scene.cluster.nodes[2].kill();
    let away = scene.used(&service, &open).await;
    assert!(away.contains(AWAY), "{away}");

    scene.cluster.spawn(2);
    let answers = until("the node had returned", || async {
        Some([
            scene.verdict(&service, &open).await.ok()?,
            scene.verdict(&service, &used).await.ok()?,
        ])
    });
    // The restarted node remembers neither token, although their signatures still verify. On a slow
    // machine both may have expired.
    for answer in answers.await {
        assert!(["VOID", "EXPIRED"].contains(&&*answer), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_stays_up_until_its_single_use_tokens_are_redeemed() {
    let mut scene = Fixture::set().await;
    let open = scene.minted_at(2).await;
    scene.cluster.nodes[2].signal(Signal::TERM);
    let service = scene.service.at(&scene.cluster, &[0]);
    let identity = scene.agent.identity();
    let agent = scene.cluster.client(&[2], Some(identity), short_retries());
    until("the node minted no such token any more", || async {
        let another = agent.mint(mint_request_for(transfer().once())).await;
        if let Ok(another) = &another {
            scene.used(&service, &another.token).await;
        }
        another.err()
    })
    .await;
    assert_eq!(scene.used(&service, &open).await, "accepted");
    let code = until("the node had stopped", || {
        let ended = scene.cluster.nodes[2].ended();
        async move { ended }
    });
    assert_eq!(code.await, 0);
}
