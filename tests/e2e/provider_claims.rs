//! Claims as real identity providers write them: lists, several audiences, and email addresses with
//! characters that a name cannot contain.

use std::fs;

use chancery_client::{Error, Identity, v1};
use chancery_tests::{
    agent::AUDIENCE,
    chancery::{json as json_of, run, write_secret},
    cluster::{Cluster, long_retries},
    platform::{IdentityProvider, now_s},
};
use serde_json::{Value, json};

/// One node, and an identity provider whose client is `app`.
struct Setup {
    cluster: Cluster,
    provider: IdentityProvider,
}

impl Setup {
    async fn start() -> Self {
        let (cluster, provider) = (Cluster::create(&[]).await, IdentityProvider::start().await);
        fs::write(cluster.path().join("jwks.json"), provider.jwks()).unwrap();
        Self { cluster, provider }
    }

    fn operate(&self, arguments: &[&str]) -> Value {
        json_of(
            &self.cluster.path(),
            &[arguments, &["--profile", "profile"]].concat(),
        )
    }

    fn trust(&self, kind: &str, options: &[&str]) {
        let client = if kind == "operators" {
            "--client-id"
        } else {
            "--audience"
        };
        let put = ["platform", kind, kind, "--issuer", &self.provider.url];
        let more = [client, "app", "--key-set", "jwks.json", "--replace"];
        self.operate(&[&put[..], &more, options].concat());
    }

    fn token(&self, mut claims: Value) -> String {
        claims["iss"] = self.provider.url.as_str().into();
        claims["exp"] = (now_s() + 600).into();
        self.provider.sign(&claims)
    }

    /// Exchanges a person's token as the agent `assistant`. Returns stderr, or "" on success.
    fn exchange(&self, sub: &str, groups: &[&str]) -> String {
        let home = self.cluster.path();
        let claims =
            json!({ "aud": ["app", "account"], "azp": "app", "sub": sub, "groups": groups });
        let _ = fs::remove_file(home.join("person.jwt"));
        let _ = fs::remove_file(home.join("token"));
        write_secret(&home.join("person.jwt"), &self.token(claims));
        let exchange = ["token", "exchange", "person.jwt", "--audience", AUDIENCE];
        let more = [
            "--scope",
            "read",
            "--out",
            "token",
            "--profile",
            "assistant",
        ];
        let output = run(&home, &[&exchange[..], &more].concat());
        match output.status.success() {
            true => String::new(),
            false => String::from_utf8(output.stderr).unwrap(),
        }
    }

    async fn enrol(&self, claims: Value) -> Result<(), Error> {
        let workload =
            (self.cluster).client(&[0], Some(Identity::generate().unwrap()), long_retries());
        workload
            .enrol_by_platform(&self.token(claims), "")
            .await
            .map(drop)
    }

    async fn sign_in(&self, email: &str) -> Result<v1::Operator, Error> {
        let identity = Identity::generate().unwrap();
        let token = self.token(json!({
            "aud": ["app", "project"],
            "azp": "app",
            "sub": email,
            "email": email,
            "groups": ["staff"],
            "nonce": identity.key_thumbprint().to_string(),
        }));
        let request = v1::SignInRequest {
            token,
            ..Default::default()
        };
        let client = self.cluster.client(&[0], Some(identity), long_retries());
        Ok(client.sign_in(request).await?.operator.unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_claims_match_rules_and_do_not_evade_suspensions() {
    let setup = Setup::start().await;
    let grant = format!("{AUDIENCE} read");
    setup.operate(&["agent", "key", "./assistant"]);
    setup.operate(&["owner", "add", "team"]);
    let register = ["agent", "register", "assistant", "--owner", "team"];
    let key = ["--public-key", "assistant/identity.pub", "--grant", &grant];
    setup.operate(&[&register[..], &key].concat());
    setup.operate(&["grant-set", "put", "staff", "--grant", &grant]);
    let people = |rule: &str| {
        setup.trust(
            "people",
            &[
                "--people",
                &format!("{rule} grant-set=staff agent=assistant"),
            ],
        );
    };

    people("people/{sub} groups=staff");
    assert_eq!(setup.exchange("ann", &["all", "staff"]), "");
    assert!(setup.exchange("ann", &["all"]).contains("PLATFORM_NO_RULE"));

    // The new rule asks for another group, and gives Ann another name.
    setup.operate(&["suspend", "person", "ann", "--reason", "test"]);
    people("everyone/{sub} groups=all");
    assert_eq!(setup.exchange("bob", &["all", "staff"]), "");
    let said = setup.exchange("ann", &["all", "staff"]);
    assert!(said.contains("SUSPENDED"), "{said}");

    people("teams/{groups} groups=staff");
    let said = setup.exchange("bob", &["all", "staff"]);
    assert!(said.contains("`groups` claim is a list"), "{said}");

    // A released node would give Bob the second name.
    let [listed, plain] = ["staff/{sub} groups=staff", "guests/{sub} azp=app"]
        .map(|rule| format!("{rule} grant-set=staff agent=assistant"));
    setup.trust("people", &["--people", &listed, "--people", &plain]);
    let said = setup.exchange("bob", &["staff"]);
    assert!(said.contains("through a list-valued claim"), "{said}");
    assert_eq!(setup.exchange("carol", &["all"]), "");

    setup.operate(&["platform", "remove", "people"]);
    setup.trust("put", &["--rule", "assistant roles=deploy"]);
    let job = |aud: Value| json!({ "aud": aud, "azp": "app", "roles": "deploy" });
    setup.enrol(job(json!("app"))).await.unwrap();
    let shared = setup.enrol(job(json!(["app", "other"]))).await.unwrap_err();
    assert_eq!(shared.reason(), Some("PLATFORM_TOKEN_INVALID"), "{shared}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn distinct_email_addresses_get_distinct_operator_names() {
    let setup = Setup::start().await;
    let (all, one) = (
        "{email} groups=staff role=auditor",
        "{email} email=o'b@x.org role=responder",
    );
    setup.trust("operators", &["--people", all, "--people", one]);
    let imitation = setup.sign_in("o@27b@x.org").await.unwrap_err();
    assert_eq!(
        imitation.reason(),
        Some("PLATFORM_TOKEN_INVALID"),
        "{imitation}"
    );
    for (email, name, roles) in [
        ("o'b@x.org", "o@27b@x.org", 2),
        ("o+b@x.org", "o@2bb@x.org", 1),
        ("o_27b@x.org", "o_27b@x.org", 1),
    ] {
        let operator = setup.sign_in(email).await.unwrap();
        assert_eq!((&*operator.name, operator.roles.len()), (name, roles));
    }
}
