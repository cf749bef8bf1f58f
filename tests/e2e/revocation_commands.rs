//! All commands that revoke or suspend, on real nodes: after each, every node refuses exactly the
//! tokens that it covers, and agents that may still mint get new tokens.

use chancery_client::{Minted, meta, v1};
use chancery_tests::{
    agent::{Agent, OWNER, mint_request},
    cluster::Cluster,
    verify::{by_jose, verdict},
};
use v1::revoke_key_request::Keys;

const NODES: usize = 3;
/// The index of the agent that the revocations and suspensions target.
const SUBJECT: usize = 0;
/// The index of an agent with the same owner as the targeted agent.
const SIBLING: usize = 1;
/// The index of an agent with a different owner than the targeted agent.
const BYSTANDER: usize = 2;
/// The node whose signing key is revoked.
const STOLEN: usize = 1;

/// A cluster with three agents.
struct World {
    cluster: Cluster,
    agents: [Agent; 3],
}

/// A token, with its agent and the node that minted it.
struct AgentToken {
    agent: usize,
    node: usize,
    minted: Minted,
}

impl World {
    async fn new() -> Self {
        let cluster = Cluster::of(NODES).await;
        let agents = [
            Agent::register(&cluster, "subject").await,
            Agent::register(&cluster, "sibling").await,
            Agent::register_for(&cluster, "bystander", "support").await,
        ];
        Self { cluster, agents }
    }

    async fn mint(
        &self,
        agent: usize,
        node: usize,
        min_revision: &str,
    ) -> Result<Minted, chancery_client::Error> {
        let request = v1::MintRequest {
            min_revision: min_revision.to_owned(),
            ..mint_request()
        };
        let client = self.agents[agent].at(&self.cluster, &[node]);
        client.mint(request).await
    }

    /// Mints a token at each node for each of `agents`.
    async fn mint_all(&self, agents: &[usize], min_revision: &str) -> Vec<AgentToken> {
        let mut all = Vec::new();
        for agent in agents.iter().copied() {
            for node in 0..NODES {
                let minted = self.mint(agent, node, min_revision).await.unwrap();
                all.push(AgentToken {
                    agent,
                    node,
                    minted,
                });
            }
        }
        all
    }

    /// Asserts that every node refuses the tokens that are `revoked`, for `reason`, and accepts all
    /// others.
    async fn expect(
        &self,
        verb: &str,
        tokens: &[AgentToken],
        seen: &str,
        reason: &str,
        revoked: impl Fn(&AgentToken) -> bool,
    ) {
        for one in tokens {
            for node in 0..NODES {
                let agent = &self.agents[one.agent];
                let refusal = verdict(&self.cluster, node, agent, &one.minted.token, seen).await;
                let expected = revoked(one).then_some(reason);
                assert_eq!(
                    refusal.as_deref(),
                    expected,
                    "after {verb}, node {node} of a token of {} minted on node {}",
                    agent.id,
                    one.node
                );
            }
        }
    }

    /// Asserts that every node refuses to mint for the agent, for `reason`.
    async fn expect_no_mint(&self, verb: &str, agent: usize, seen: &str, reason: &str) {
        for node in 0..NODES {
            let refused = self.mint(agent, node, seen).await.unwrap_err();
            assert_eq!(
                refused.reason(),
                Some(reason),
                "after {verb}, on node {node}: {refused}"
            );
        }
    }

    async fn suspend(&self, subject: v1::Subject) -> String {
        let request = v1::SuspendRequest {
            meta: meta("odd").unwrap(),
            subject: Some(subject),
        };
        let response = self.cluster.operator().suspend(request).await;
        committed(response.unwrap().committed)
    }

    async fn resume(&self, subject: v1::Subject) -> String {
        let request = v1::ResumeRequest {
            meta: meta("cleared").unwrap(),
            subject: Some(subject),
            guarded: false,
        };
        let response = self.cluster.operator().resume(request).await;
        committed(response.unwrap().committed)
    }

    async fn revoke_tokens(&self, subject: v1::Subject) -> String {
        let request = v1::RevokeHeldRequest {
            meta: meta("to be sure").unwrap(),
            subject: Some(subject),
        };
        let response = self.cluster.operator().revoke_held(request).await.unwrap();
        assert!(response.may_mint_anew);
        committed(response.committed)
    }

    async fn revoke_keys(&self, keys: Keys) -> v1::RevokeKeyResponse {
        let request = v1::RevokeKeyRequest {
            meta: meta("stolen").unwrap(),
            keys: Some(keys),
        };
        self.cluster.operator().revoke_keys(request).await.unwrap()
    }

    /// Narrows the subject's grant to one scope.
    async fn narrow(&self, scope: &str, keep_tokens: bool) -> v1::UpdateResponse {
        let mut spec = self.agents[SUBJECT].spec();
        spec.grants[0].scopes = vec![scope.to_owned()];
        let request = v1::UpdateRequest {
            changed_at: 0,
            meta: meta("less will do").unwrap(),
            agent: Some(spec),
            keep_held: keep_tokens,
        };
        self.cluster.operator().update_agent(request).await.unwrap()
    }
}

/// The consistency token of a change, which has to be enforced on every node.
fn committed(committed: Option<v1::Committed>) -> String {
    let committed = committed.unwrap();
    assert_eq!(
        committed.enforcement.unwrap().state(),
        v1::EnforcementState::Enforced
    );
    committed.consistency_token
}

const ALL: [usize; 3] = [SUBJECT, SIBLING, BYSTANDER];

/// A subject, the agents that it covers, and the expected reasons of refusals.
struct Covers {
    name: &'static str,
    subject: v1::subject::Subject,
    agents: &'static [usize],
    revoked: &'static str,
    suspended: &'static str,
}

fn subjects(agent: &str) -> [Covers; 3] {
    use v1::subject::Subject;
    [
        Covers {
            name: "agent",
            subject: Subject::Agent(agent.to_owned()),
            agents: &[SUBJECT],
            revoked: "AGENT_REVOKED",
            suspended: "AGENT_SUSPENDED",
        },
        Covers {
            name: "owner",
            subject: Subject::Owner(OWNER.to_owned()),
            agents: &[SUBJECT, SIBLING],
            revoked: "OWNER_REVOKED",
            suspended: "OWNER_SUSPENDED",
        },
        Covers {
            name: "everything",
            subject: Subject::Everything(true),
            agents: &ALL,
            revoked: "EVERYTHING_REVOKED",
            suspended: "EVERYTHING_SUSPENDED",
        },
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspend_resume_and_revoke_tokens_affect_exactly_their_subject() {
    let world = World::new().await;
    let mut seen = String::new();
    for covers in subjects(&world.agents[SUBJECT].id) {
        let subject = v1::Subject {
            subject: Some(covers.subject.clone()),
        };
        let covered = |token: &AgentToken| covers.agents.contains(&token.agent);

        let tokens = world.mint_all(&ALL, &seen).await;
        seen = world.revoke_tokens(subject.clone()).await;
        let verb = format!("RevokeHeld({})", covers.name);
        world
            .expect(&verb, &tokens, &seen, covers.revoked, covered)
            .await;

        let tokens = world.mint_all(&ALL, &seen).await;
        seen = world.suspend(subject.clone()).await;
        let verb = format!("Suspend({})", covers.name);
        world
            .expect(&verb, &tokens, &seen, covers.revoked, covered)
            .await;
        for agent in ALL {
            if covers.agents.contains(&agent) {
                world
                    .expect_no_mint(&verb, agent, &seen, covers.suspended)
                    .await;
            } else {
                world.mint_all(&[agent], &seen).await;
            }
        }

        seen = world.resume(subject).await;
        let verb = format!("Resume({})", covers.name);
        world
            .expect(&verb, &tokens, &seen, covers.revoked, covered)
            .await;
        let anew = world.mint_all(&ALL, &seen).await;
        world.expect(&verb, &anew, &seen, "", |_| false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_token_or_narrowing_or_removing_an_agent_affects_no_other_tokens() {
    let world = World::new().await;
    let tokens = world.mint_all(&ALL, "").await;

    let leaked = tokens[0].minted.token.clone();
    let request = v1::RevokeRequest {
        meta: meta("leaked").unwrap(),
        credential: Some(v1::revoke_request::Credential::Token(leaked.clone())),
    };
    let revoked = world.cluster.operator().revoke_token(request).await;
    let seen = committed(revoked.unwrap().committed);
    world
        .expect("Revoke(token)", &tokens, &seen, "TOKEN_REVOKED", |token| {
            token.minted.token == leaked
        })
        .await;

    let tokens = world.mint_all(&ALL, &seen).await;
    let kept = world.narrow("ledger:read", true).await;
    assert!(!kept.held_killed);
    let seen = committed(kept.committed);
    world
        .expect("Update(keep)", &tokens, &seen, "", |_| false)
        .await;

    let narrowed = world.narrow("ledger:write", false).await;
    assert!(narrowed.held_killed);
    let seen = committed(narrowed.committed);
    let subject = |token: &AgentToken| token.agent == SUBJECT;
    world
        .expect("Update", &tokens, &seen, "AGENT_REVOKED", subject)
        .await;
    world
        .expect_no_mint("Update", SUBJECT, &seen, "NOT_GRANTED")
        .await;

    let tokens = world.mint_all(&[SIBLING, BYSTANDER], &seen).await;
    let request = v1::RemoveRequest {
        meta: meta("retired").unwrap(),
        id: world.agents[SIBLING].id.clone(),
    };
    let removed = world.cluster.operator().remove_agent(request).await;
    let seen = committed(removed.unwrap().committed);
    world
        .expect("Remove", &tokens, &seen, "AGENT_REVOKED", |token| {
            token.agent == SIBLING
        })
        .await;
    // Its key is no longer registered.
    world
        .expect_no_mint("Remove", SIBLING, &seen, "UNKNOWN_KEY")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signing_keys_are_revoked_by_number_by_epoch_and_by_node() {
    let world = World::new().await;
    let stolen = |token: &AgentToken| token.node == STOLEN;

    let tokens = world.mint_all(&ALL, "").await;
    let issuer = world.cluster.status(STOLEN).await.unwrap().issuer.unwrap();
    let revoked = world.revoke_keys(Keys::Issuer(issuer)).await;
    assert_eq!(revoked.issuers, [issuer]);
    let seen = committed(revoked.committed);
    world
        .expect("Revoke(issuer)", &tokens, &seen, "ISSUER_REVOKED", stolen)
        .await;
    for one in &tokens {
        let result = by_jose(&world.cluster, 0, &one.minted.token).await;
        assert_eq!(
            result.is_err(),
            stolen(one),
            "its key is published or not: {result:?}"
        );
    }
    // The node creates another signing key at once.
    let tokens = world.mint_all(&ALL, &seen).await;

    let epoch = world.cluster.status(0).await.unwrap().epoch;
    let revoked = world.revoke_keys(Keys::Epoch(epoch)).await;
    assert!(revoked.issuers.len() >= NODES, "{:?}", revoked.issuers);
    let seen = committed(revoked.committed);
    world
        .expect("Revoke(epoch)", &tokens, &seen, "ISSUER_REVOKED", |_| true)
        .await;
    // Revoking an epoch opens the next one, for which every node creates a signing key.
    let tokens = world.mint_all(&ALL, &seen).await;
    assert!(world.cluster.status(0).await.unwrap().epoch > epoch);

    let number = STOLEN as u64 + 1;
    let revoked = world.revoke_keys(Keys::Node(number)).await;
    assert!(!revoked.issuers.is_empty());
    let seen = committed(revoked.committed);
    world
        .expect("Revoke(node)", &tokens, &seen, "ISSUER_REVOKED", stolen)
        .await;
    for node in (0..NODES).filter(|node| *node != STOLEN) {
        world.mint(SUBJECT, node, &seen).await.unwrap();
    }
    // The revoked node still verifies, but no longer signs.
    let client = world.cluster.client(
        &[STOLEN],
        Some(world.agents[SUBJECT].identity()),
        chancery_tests::cluster::short_retries(),
    );
    let refused = client.mint(mint_request()).await.unwrap_err();
    // On a busy machine one attempt may time out, which makes the outcome unknown.
    assert!(
        matches!(
            &refused,
            chancery_client::Error::Unavailable { .. } | chancery_client::Error::Unknown { .. }
        ),
        "{refused}"
    );
}
