//! Pods enrol with tokens from a real Kubernetes API server. The server takes seconds to start, so all
//! checks share one.

use std::fs;

use chancery_client::{Client, Error, Identity};
use chancery_tests::{
    agent::{AUDIENCE, mint},
    chancery::succeed,
    cluster::{Cluster, ISSUER, TRUST_DOMAIN, long_retries},
    https,
    kube_apiserver::KubeApiServer,
    network::Network,
    platform::IdentityProvider,
    until::until,
};

/// One node that can authenticate to the API server.
struct Setup {
    cluster: Cluster,
    kubernetes: KubeApiServer,
}

impl Setup {
    async fn start(kubernetes: KubeApiServer) -> Self {
        let cluster = Cluster::create_on(Network::loopback(), &[], |node| {
            let token = node.directory().join("token");
            fs::write(&token, kubernetes.reviewer_token()).unwrap();
            let rest = fs::read_to_string(node.configuration()).unwrap();
            let (server, token) = (&kubernetes.url, token.display());
            let all =
                format!("kubernetes_server = '{server}'\nkubernetes_token = '{token}'\n{rest}");
            fs::write(node.configuration(), all).unwrap();
        })
        .await;
        kubernetes.create_namespace("prod", &["billing", "reports"]);
        let home = cluster.path();
        fs::write(home.join("cluster-ca.pem"), &kubernetes.root).unwrap();
        fs::write(home.join("jwks.json"), kubernetes.jwks()).unwrap();
        let grant = format!("{AUDIENCE} ledger:read bearer");
        succeed(&home, &["allow", "billing", &grant, "--profile", "profile"]);
        Self {
            cluster,
            kubernetes,
        }
    }

    fn trust(&self, options: &[&str]) {
        let KubeApiServer { issuer, url, .. } = &self.kubernetes;
        let put = ["platform", "kubernetes", "prod", "--profile", "profile"];
        let servers = ["--issuer", issuer, "--api-server", url];
        let pods = ["--pods", "billing prod/billing"];
        succeed(
            &self.cluster.path(),
            &[&put[..], &servers, &pods, options].concat(),
        );
    }

    fn pod(&self, name: &str) -> String {
        self.kubernetes.create_pod("prod", "billing", name, ISSUER)
    }

    /// Enrols a process with a new key.
    async fn enrol(&self, token: &str) -> Result<Client, Error> {
        let identity = Identity::generate().unwrap();
        let process = self.cluster.client(&[0], Some(identity), long_retries());
        let instance = process.enrol_by_platform(token, "a pod").await?;
        assert_eq!(instance.agent, format!("spiffe://{TRUST_DOMAIN}/billing"));
        Ok(process)
    }

    async fn assert_refused(&self, token: &str, reason: &str, parts: &[&str]) {
        let Err(Error::Refused(refusal)) = self.enrol(token).await else {
            panic!("the token was not refused with {reason}");
        };
        assert_eq!(refusal.reason, reason, "{refusal:?}");
        for part in parts {
            assert!(refusal.message.contains(part), "{part}: {refusal:?}");
        }
    }

    /// Sends a pod's token to the OAuth token endpoint as a JWT bearer grant. Returns the body.
    async fn exchange(&self, token: &str) -> String {
        let grant = "urn:ietf:params:oauth:grant-type:jwt-bearer";
        let form = format!("grant_type={grant}&assertion={token}");
        let (api, root) = (self.cluster.nodes[0].api(), self.cluster.root());
        https::post(&api, &root, None, "/oauth/token", &form)
            .await
            .body
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn pods_enrol_until_they_are_deleted() {
    let Some(kubernetes) = KubeApiServer::start().await else {
        return;
    };
    let mut setup = Setup::start(kubernetes).await;
    setup.trust(&["--roots", "cluster-ca.pem"]);
    a_restarted_container_replaces_its_key(&setup).await;
    a_refusal_names_the_wrong_claim(&setup).await;

    // The keys come from a file, and the review needs the private root. `--add` keeps both.
    setup.trust(&["--key-set", "jwks.json", "--roots", "cluster-ca.pem"]);
    setup.enrol(&setup.pod("given-keys")).await.unwrap();
    setup.trust(&["--add"]);
    setup.enrol(&setup.pod("added")).await.unwrap();

    // A node in a pod finds the root beside its own token.
    let beside = setup.cluster.nodes[0].directory().join("ca.crt");
    fs::write(beside, &setup.kubernetes.root).unwrap();
    setup.trust(&[]);
    deletion_ends_a_token_and_key_rotation_does_not(&mut setup).await;
}

async fn a_restarted_container_replaces_its_key(setup: &Setup) {
    let token = setup.pod("restarted");
    let first = setup.enrol(&token).await.unwrap();
    mint(&first).await.unwrap();
    let second = setup.enrol(&token).await.unwrap();
    mint(&second).await.unwrap();
    let refused = mint(&first).await.unwrap_err();
    assert_eq!(refused.reason(), Some("UNKNOWN_KEY"), "{refused}");
}

async fn a_refusal_names_the_wrong_claim(setup: &Setup) {
    let kubernetes = &setup.kubernetes;
    let token = kubernetes.create_pod("prod", "reports", "other-account", ISSUER);
    let parts = ["billing", "/kubernetes.io/serviceaccount/name", "`reports`"];
    setup
        .assert_refused(&token, "PLATFORM_NO_RULE", &parts)
        .await;

    // A pod's default token has the API server's audience, and must be refused.
    let token = kubernetes.create_pod("prod", "billing", "default-token", &kubernetes.issuer);
    let parts = ["`aud`", &kubernetes.issuer, ISSUER];
    setup
        .assert_refused(&token, "PLATFORM_TOKEN_INVALID", &parts)
        .await;

    let stranger = IdentityProvider::start().await;
    let token = stranger.sign(&serde_json::json!({ "iss": stranger.url }));
    setup
        .assert_refused(&token, "PLATFORM_UNKNOWN", &[&stranger.url])
        .await;
}

async fn deletion_ends_a_token_and_key_rotation_does_not(setup: &mut Setup) {
    let [used, unused, oauth, kept] =
        ["used", "unused", "oauth", "kept"].map(|name| setup.pod(name));
    let running = setup.enrol(&used).await.unwrap();
    for token in [&oauth, &kept] {
        let answer = setup.exchange(token).await;
        assert!(answer.contains("access_token"), "{answer}");
    }
    for pod in ["used", "unused", "oauth"] {
        setup.kubernetes.delete_pod("prod", pod);
    }
    setup.kubernetes.rotate_key().await;

    for token in [&used, &unused] {
        setup
            .assert_refused(token, "PLATFORM_TOKEN_GONE", &[])
            .await;
    }
    let answer = setup.exchange(&oauth).await;
    assert!(answer.contains("invalid_grant"), "{answer}");
    // An instance that has enrolled does not depend on the token.
    mint(&running).await.unwrap();

    let token = setup.pod("new-key");
    until("the node had fetched the new key", async || {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        setup.enrol(&token).await.ok()
    })
    .await;
    let answer = setup.exchange(&kept).await;
    assert!(answer.contains("access_token"), "{answer}");
}
