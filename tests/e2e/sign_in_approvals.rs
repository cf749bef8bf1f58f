//! Single sign-on with several audiences and a list of groups, together with teams and two-person
//! approval.

use std::fs;

use chancery_client::{Client, Error, Identity, v1};
use chancery_tests::{
    chancery::{json as json_of, run},
    cluster::{Cluster, long_retries},
    platform::{IdentityProvider, now_s},
};
use serde_json::{Value, json};

const ADMINS: &str = "{email} groups=admins role=admin";
const PAYMENTS: &str = "{email} groups=payments role=registrar owner=payments";
const SEARCH: &str = "{email} groups=search role=registrar owner=search";
const ON_CALL: &str = "{email} groups=on-call role=responder";

struct Setup {
    cluster: Cluster,
    provider: IdentityProvider,
}

impl Setup {
    /// One node with two teams, whose rules admit admins, `payments` and `on-call`.
    async fn start() -> Self {
        let (cluster, provider) = (Cluster::create(&[]).await, IdentityProvider::start().await);
        fs::write(cluster.path().join("jwks.json"), provider.jwks()).unwrap();
        fs::write(cluster.path().join("provider.pem"), &provider.root).unwrap();
        let setup = Self { cluster, provider };
        for team in ["payments", "search"] {
            setup.succeed("profile", &["owner", "add", team]);
        }
        let keys = ["--key-set", "jwks.json", "--roots", "provider.pem"];
        let rules = [ADMINS, PAYMENTS, ON_CALL]
            .map(|rule| ["--people", rule])
            .concat();
        setup.succeed("profile", &setup.put(&[&keys[..], &rules].concat()));
        setup
    }

    fn put<'a>(&'a self, options: &[&'a str]) -> Vec<&'a str> {
        let put = ["platform", "operators", "sso", "--client-id", "app"];
        [&put[..], &["--issuer", &self.provider.url], options].concat()
    }

    fn succeed(&self, profile: &str, arguments: &[&str]) -> Value {
        json_of(
            &self.cluster.path(),
            &[arguments, &["--profile", profile]].concat(),
        )
    }

    #[track_caller]
    fn assert_refused(&self, profile: &str, arguments: &[&str], why: &str) {
        let output = run(
            &self.cluster.path(),
            &[arguments, &["--profile", profile]].concat(),
        );
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && said.contains(why),
            "{arguments:?}: {said}"
        );
    }

    fn identity(&self, profile: &str) -> Identity {
        let read = |file| fs::read_to_string(self.cluster.path().join(profile).join(file)).unwrap();

        Identity::from_pem(&read("identity.key"), Some(&read("identity.pem"))).unwrap()
    }

    fn client(&self, profile: &str) -> Client {
        self.cluster
            .client(&[0], Some(self.identity(profile)), long_retries())
    }

    /// Signs in the account `sub` as `name@acme.example`, with a new profile.
    async fn sign_in(
        &self,
        profile: &str,
        (sub, name): (&str, &str),
        groups: &[&str],
    ) -> Result<v1::Operator, Error> {
        self.succeed("profile", &["operator", "key", profile]);
        // More groups than a command can hold claims.
        let others = (0..200).map(|number| format!("group-{number}"));
        let groups: Vec<_> = others
            .chain(groups.iter().map(|&it| it.to_owned()))
            .collect();
        let token = self.provider.sign(&json!({
            "iss": self.provider.url,
            "aud": ["project", "app", "account"],
            "azp": "app",
            "sub": sub,
            "email": format!("{name}@acme.example"),
            "groups": groups,
            "nonce": self.identity(profile).key_thumbprint().to_string(),
            "exp": now_s() + 600,
        }));
        let request = v1::SignInRequest {
            token,
            ..Default::default()
        };
        let client = self.client(profile);
        Ok(client.sign_in(request).await?.operator.unwrap())
    }

    fn require_approval(&self) {
        // Two-person approval needs three admins without an expiry date.
        for name in ["second", "third"] {
            self.succeed("profile", &["operator", "key", name]);
            let key = format!("{name}/identity.pub");
            let add = [
                "operator",
                "add",
                name,
                "--role",
                "admin",
                "--public-key",
                &key,
            ];
            self.succeed("profile", &add);
        }
        self.succeed("profile", &["settings", "set", "--second-person", "true"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_limit_applies_only_to_the_role_from_that_sso_group_rule() {
    let setup = Setup::start().await;
    setup.succeed(
        "profile",
        &["agent", "register", "crawler", "--owner", "search"],
    );
    setup
        .sign_in("ann", ("1", "ann"), &["payments"])
        .await
        .unwrap();
    setup
        .sign_in("bob", ("2", "bob"), &["on-call", "payments"])
        .await
        .unwrap();
    for operator in ["ann", "bob"] {
        setup.succeed(
            operator,
            &["agent", "register", operator, "--owner", "payments"],
        );
        let foreign = ["agent", "register", "spider", "--owner", "search"];
        setup.assert_refused(operator, &foreign, "OUTSIDE_TEAM");
    }
    setup.succeed("bob", &["stop", "crawler"]);

    // Another account with Ann's address is not Ann.
    let taken = setup.sign_in("other", ("3", "ann"), &["payments"]).await;
    assert_eq!(taken.unwrap_err().reason(), Some("SIGN_IN_NAME_TAKEN"));

    // `login` needs the provider's private root, also when the keys came from a file.
    let client = setup.cluster.operator();
    let listed = client
        .list_sign_ins(v1::ListSignInsRequest {})
        .await
        .unwrap();
    assert_eq!(listed.places[0].roots, setup.provider.root);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_rule_waits_for_another_account_to_approve_it() {
    let setup = Setup::start().await;
    setup.require_approval();
    let both = ["payments", "search"];
    setup.sign_in("dave", ("4", "dave"), &both).await.unwrap();
    setup
        .sign_in("ann", ("1", "o'ann"), &["admins"])
        .await
        .unwrap();
    let add = setup.put(&["--add", "--people", SEARCH]);
    setup.assert_refused("ann", &add, "SECOND_PERSON_NEEDED");
    let pending = &setup.succeed("ann", &["approve"])[0];
    let gains = pending["gains"].as_array().unwrap();
    assert!(
        matches!(&gains[..], [only] if only["value"].to_string().contains("search")),
        "{pending}"
    );
    let early = setup.sign_in("early", ("5", "erin"), &["search"]).await;
    assert_eq!(early.unwrap_err().reason(), Some("PLATFORM_NO_RULE"));

    let number = pending["number"].to_string();
    let approve = ["approve", &number];
    // Ann has changed her address, which gives her account a second name.
    setup
        .sign_in("renamed", ("1", "anna"), &["admins"])
        .await
        .unwrap();
    for own in ["ann", "renamed"] {
        setup.assert_refused(own, &approve, "PENDING_OWN");
    }
    setup.assert_refused("dave", &approve, "ROLE_MISSING");
    setup
        .sign_in("bob", ("2", "bob"), &["admins", "payments"])
        .await
        .unwrap();
    setup.succeed("bob", &approve);

    let erin = setup.sign_in("erin", ("5", "erin"), &["search"]).await;
    assert_eq!(erin.unwrap().owners, ["search"]);
    // A session keeps its teams until the next sign-in.
    assert_eq!(
        setup.succeed("dave", &["whoami"])["owners"],
        json!(["payments"])
    );
    let dave = setup.sign_in("later", ("4", "dave"), &both).await;
    assert_eq!(dave.unwrap().owners, both);

    // Ann's other name cannot approve her change after she signs out, or once another account has her
    // first name.
    let add = setup.put(&["--add", "--people", "{email} groups=search role=admin"]);
    setup.assert_refused("ann", &add, "SECOND_PERSON_NEEDED");
    let number = setup.succeed("ann", &["approve"])[0]["number"].to_string();
    setup
        .client("ann")
        .sign_out(v1::SignOutRequest::default())
        .await
        .unwrap();
    setup.assert_refused("renamed", &["approve", &number], "ACTOR_UNKNOWN");
    setup
        .sign_in("successor", ("6", "o'ann"), &["admins"])
        .await
        .unwrap();
    setup.assert_refused("renamed", &["approve", &number], "ACTOR_KEY_NOT_THEIRS");
}
