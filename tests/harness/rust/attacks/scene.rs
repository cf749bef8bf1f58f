//! The cluster under attack, and its registered principals.

use std::fs;

use chancery_client::{Client, Identity};

use crate::{
    agent::Agent,
    chancery::{json, succeed},
    cluster::{Cluster, ISSUER, long_retries, short_retries},
    platform::{IdentityProvider, now_s},
    until::until,
};

/// Three nodes that trust an identity provider and certify agents.
pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    pub(super) identity_provider: IdentityProvider,
    /// A registered agent, whose key was stolen or who misbehaves.
    pub(super) mallory: Agent,
    /// A legitimate agent, the victim.
    pub(super) alice: Agent,
}

impl Fixture {
    pub(super) async fn set() -> Self {
        let identity_provider = IdentityProvider::start().await;
        let cluster = Cluster::of(3).await;
        let scene = Self {
            mallory: Agent::register(&cluster, "mallory").await,
            alice: Agent::register(&cluster, "alice").await,
            cluster,
            identity_provider,
        };
        scene.certify_nodes().await;
        scene.trust_identity_provider().await;
        scene
    }

    /// A client with a new, unregistered key.
    pub(super) fn process(&self) -> Client {
        self.caller(Identity::generate().unwrap())
    }

    /// A client with this identity, which retries transient refusals only briefly.
    pub(super) fn caller(&self, identity: Identity) -> Client {
        self.cluster
            .client(&[0, 1, 2], Some(identity), short_retries())
    }

    pub(super) fn patient(&self, agent: &Agent) -> Client {
        (self.cluster).client(&[0, 1, 2], Some(agent.identity()), long_retries())
    }

    /// Runs a CLI command as the operator.
    pub(super) fn operate(&self, arguments: &[&str]) {
        let arguments = [arguments, &["--profile", "profile"]].concat();
        succeed(&self.cluster.path(), &arguments);
    }

    /// The token of a pod of the agent `billing`.
    pub(super) fn pod_token(&self, pod: &str) -> String {
        self.token_of(pod, "prod", "billing")
    }

    /// Signs a Kubernetes service account token for a pod.
    pub(super) fn token_of(&self, pod: &str, namespace: &str, account: &str) -> String {
        let now = now_s();
        self.identity_provider.sign(&serde_json::json!({
            "iss": self.identity_provider.url,
            "aud": [ISSUER],
            "sub": format!("system:serviceaccount:{namespace}:{account}"),
            "iat": now,
            "exp": now + 3_600,
            "kubernetes.io": {
                "namespace": namespace,
                "serviceaccount": { "name": account },
                "pod": { "name": pod, "uid": pod },
            },
        }))
    }

    async fn certify_nodes(&self) {
        until("all nodes certified agents", || async {
            self.operate(&["workload-root", "renew", "--ca", "ca"]);
            for node in 0..3 {
                let client = self.alice.at(&self.cluster, &[node]);
                client.certify(&[]).await.ok()?;
            }
            Some(())
        })
        .await;
    }

    async fn trust_identity_provider(&self) {
        let home = self.cluster.path();
        fs::write(home.join("platform.pem"), &self.identity_provider.root).unwrap();
        self.operate(&["allow", "billing", "https://ledger.example/v1 ledger:read"]);
        let url = &self.identity_provider.url;
        self.operate(&[
            "platform",
            "kubernetes",
            "prod",
            "--issuer",
            url,
            "--roots",
            "platform.pem",
            "--no-token-review",
            "--pods",
            "billing prod/billing",
        ]);
        until("all nodes had the platform's keys", || async {
            let has_keys = (self.cluster.nodes.iter()).all(|node| {
                let list = ["platform", "list", "--profile", "profile", "--endpoint"];
                let listed = json(&home, &[&list[..], &[&node.api()]].concat());
                listed[0]["keys"] == 1
            });
            has_keys.then_some(())
        })
        .await;
    }
}
