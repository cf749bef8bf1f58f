//! A delegation chain from a person through three agents. Suspending any member revokes all tokens
//! derived from that member's token.

use std::{fs, path::Path, time::Duration};

use chancery_client::{
    Accepted, Expectations, Identity, Proof, Rejected, ToolCall, Verifier, VerifierConfig,
};
use chancery_tests::{
    agent::{AUDIENCE, OWNER, add_owner},
    chancery::{json, run, succeed},
    cluster::Cluster,
    delegation::{signed_in, trust_people},
    platform::IdentityProvider,
    service::Service,
    until::until,
    verify::{by_jose, verdict_for},
};
use serde_json::json;

/// The agents, from the first that acts for the person to the one that calls the service.
const AGENTS: [&str; 3] = ["orchestrator", "researcher", "tool"];

struct Scenario {
    cluster: Cluster,
    /// The identity provider at which people sign in.
    company: IdentityProvider,
    verifier: Verifier,
}

/// The tokens of [`AGENTS`].
struct Chain([String; 3]);

impl Scenario {
    async fn begin() -> Self {
        let cluster = Cluster::of(3).await;
        let home = cluster.path();
        add_owner(&cluster.operator(), OWNER).await;
        let grant = format!("{AUDIENCE} ledger:read tool=ledger.find(amount<=500)");
        for agent in AGENTS {
            succeed(&home, &["agent", "key", agent, "--profile", "profile"]);
            let key = format!("{agent}/identity.pub");
            let register = [
                "agent",
                "register",
                agent,
                "--public-key",
                &key,
                "--owner",
                OWNER,
            ];
            let register = [&register[..], &["--grant", &grant, "--profile", "profile"]].concat();
            succeed(&home, &register);
        }
        let company = IdentityProvider::start().await;
        trust_people(&cluster, &company, "orchestrator");
        let ledger = Service::register(&cluster, "ledger").await;
        let declare = [
            "service",
            "update",
            "ledger",
            "--checks=tools",
            "--profile=profile",
        ];
        succeed(&home, &declare);
        let verifier =
            Verifier::follow(&ledger.at(&cluster, &[0, 1, 2]), VerifierConfig::default());
        verifier.ready(Duration::from_secs(60)).await.unwrap();
        Self {
            cluster,
            company,
            verifier,
        }
    }

    /// Signs a person in; each agent then exchanges the previous member's token for its own.
    fn delegate(&self, name: &str) -> Chain {
        let home = self.cluster.path();
        fs::write(home.join("from-person"), signed_in(&self.company, "ann")).unwrap();
        let mut previous = "from-person".to_owned();
        Chain(std::array::from_fn(|position| {
            let (agent, out) = (AGENTS[position], format!("{name}-{position}"));
            let exchange = [
                "token",
                "exchange",
                &previous,
                "--audience",
                AUDIENCE,
                "--scope",
                "ledger:read",
            ];
            let whose = ["--profile", agent, "--out", &out];
            let next = AGENTS.get(position + 1).map(|next| ["--may-act", *next]);
            let next = next.as_ref().map_or(&[][..], |next| &next[..]);
            succeed(&home, &[&exchange[..], &whose, next].concat());
            previous = out;
            fs::read_to_string(home.join(&previous)).unwrap()
        }))
    }

    async fn verify(&self, token: &str) -> Result<Accepted, Rejected> {
        let expected = Expectations::of(AUDIENCE.parse().unwrap());
        let tool = identity(&self.cluster.path(), "tool");
        let proof = Proof {
            certificate: Some(tool.certificate_thumbprint()),
        };
        self.verifier.verify(token, &expected, &proof).await
    }

    /// Asserts that the chain's tokens are refused everywhere, with `reason`.
    async fn all_refuse(&self, Chain(tokens): &Chain, reason: &str) {
        for (agent, token) in AGENTS.iter().zip(tokens) {
            let caller = identity(&self.cluster.path(), agent);
            for node in 0..3 {
                let refused = verdict_for(&self.cluster, node, &caller, token, "").await;
                assert_eq!(refused.as_deref(), Some(reason), "{agent} at node {node}");
            }
        }
        let rejected = until("the verifier refused the token", || async {
            self.verify(&tokens[2]).await.err()
        });
        let Rejected::Refused(why) = rejected.await else {
            panic!("it was not refused");
        };
        assert_eq!(why.code(), reason);
    }

    fn operate(&self, arguments: &[&str]) {
        let arguments = [arguments, &["--reason", "a test", "--profile", "profile"]].concat();
        succeed(&self.cluster.path(), &arguments);
    }
}

fn identity(home: &Path, agent: &str) -> Identity {
    Identity::from_file(&home.join(agent).join("identity.key")).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspending_a_member_of_a_delegation_chain_revokes_all_derived_tokens() {
    let story = Scenario::begin().await;
    let chain = story.delegate("first");
    let accepted = story.verify(&chain.0[2]).await.unwrap();
    let person = "spiffe://test.example/people/ann";
    assert_eq!(accepted.sub.as_str(), person);
    let acting: Vec<_> = accepted.act.iter().map(ToString::to_string).collect();
    let id = |agent: &str| format!("spiffe://test.example/{agent}");
    assert_eq!(acting, [id("tool"), id("researcher"), id("orchestrator")]);
    let may_find = |amount: u64| {
        let arguments = json!({ "amount": amount });
        let call = ToolCall {
            tool: "ledger.find",
            action: None,
            location: None,
            arguments: arguments.as_object().unwrap(),
        };
        accepted.check_tool_call(&call).is_ok()
    };
    assert!(may_find(500) && !may_find(501));
    by_jose(&story.cluster, 1, &chain.0[2]).await.unwrap();
    let can = |most: &str| {
        let tool = format!("ledger.find(amount<={most})");
        let can = [
            "agent",
            "can",
            "tool",
            AUDIENCE,
            "ledger:read",
            "--tool",
            &tool,
        ];
        let asked = run(
            &story.cluster.path(),
            &[&can[..], &["--profile", "profile"]].concat(),
        );
        (
            asked.status.success(),
            String::from_utf8(asked.stderr).unwrap(),
        )
    };
    assert!(can("500").0);
    let (allowed, why) = can("501");
    assert!(!allowed && why.contains("`amount`"), "{why}");
    shows_the_chain(&story, &accepted.anc[0].to_string()).await;

    story.operate(&["suspend", "agent", "orchestrator"]);
    story.all_refuse(&chain, "AGENT_REVOKED").await;
    let again = ["token", "exchange", "first-1", "--profile", "tool"];
    let again = run(&story.cluster.path(), &again);
    assert!(!again.status.success(), "{again:?}");

    story.operate(&["resume", "agent", "orchestrator"]);
    let chain = story.delegate("second");
    until("the verifier had heard of the new tokens", || async {
        story.verify(&chain.0[2]).await.ok()
    })
    .await;
    story.operate(&["suspend", "person", "ann"]);
    story.all_refuse(&chain, "AGENT_REVOKED").await;
}

/// Checks that `chancery token tree` reconstructs the chain from the issuance logs.
async fn shows_the_chain(story: &Scenario, first: &str) {
    let nodes: Vec<_> = (story.cluster.nodes.iter())
        .map(|node| node.directory().display().to_string())
        .collect();
    let nodes: Vec<_> = nodes.iter().map(String::as_str).collect();
    let tree = until("the nodes had written their records", || async {
        let tree = json(
            &story.cluster.path(),
            &[&["token", "tree", first], &nodes[..]].concat(),
        );
        let tree = tree.as_array().cloned().unwrap_or_default();
        (tree.len() == 3).then_some(tree)
    })
    .await;
    for (position, (agent, token)) in AGENTS.iter().zip(&tree).enumerate() {
        assert_eq!(
            token["record"]["agent"],
            format!("spiffe://test.example/{agent}")
        );
        assert_eq!(
            token["record"]["subject"],
            "spiffe://test.example/people/ann"
        );
        assert_eq!(token["ancestors"].as_array().unwrap().len(), position);
    }
}
