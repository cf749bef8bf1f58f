//! Operators who sign in with their company's account, at third-party OpenID Connect issuers, and
//! teams that manage only their own agents.

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, Command, Stdio},
};

use chancery_tests::{
    agent::AUDIENCE,
    chancery::{binary, json, run, succeed, write_secret},
    cluster::Cluster,
    issuer::{Issuer, KEYCLOAK_SECRET},
};
use serde_json::{Value, json as object};

const ON_CALL: &str = "{email} groups=on-call role=responder role=auditor";
const TEAM: &str = "{email} groups=payments role=registrar role=responder owner=payments lasts=8h";

/// Three nodes that let people of the issuer sign in, and agents of two teams.
async fn cluster() -> (Cluster, Issuer) {
    let cluster = Cluster::of(3).await;
    let home = cluster.path();
    let issuer = Issuer::start(&home);
    for owner in ["payments", "search"] {
        succeed(&home, &["owner", "add", owner, "--profile", "profile"]);
    }
    let grant = format!("{AUDIENCE} ledger:read");
    let put = ["grant-set", "put", "ledger", "--grant", &grant];
    succeed(&home, &[&put[..], &["--profile", "profile"]].concat());
    succeed(&home, &register("crawler", "search", "profile"));
    trust(&home, &issuer, &[ON_CALL, TEAM]);
    (cluster, issuer)
}

fn trust(home: &Path, issuer: &Issuer, rules: &[&str]) {
    let mut put = vec!["platform", "operators", "acme", "--issuer", &issuer.url];
    put.extend(["--roots", "issuer.pem", "--client-id", "chancery"]);
    put.extend(rules.iter().flat_map(|rule| ["--people", rule]));
    put.extend(["--profile", "profile"]);
    succeed(home, &put);
}

fn register<'a>(agent: &'a str, owner: &'a str, profile: &'a str) -> Vec<&'a str> {
    let id = ["agent", "register", agent, "--owner", owner];
    [&id[..], &["--profile", profile]].concat()
}

/// A `chancery login` process that waits for the browser sign-in.
struct Login {
    process: Child,
    /// The instruction lines that it printed.
    asks: Vec<String>,
}

impl Login {
    /// Starts `chancery login`, and reads its first `lines` lines of output.
    fn begin(cluster: &Cluster, profile: &str, more: &[&str], lines: usize) -> Self {
        let api = cluster.nodes[0].api();
        let mut process = Command::new(binary())
            .args(["login", "--profile", profile, "--endpoint", &api])
            .args(["--root", "profile/root.pem", "--output", "table"])
            .args(more)
            .current_dir(cluster.path())
            // An empty `PATH` keeps the command from opening a real browser.
            .env("PATH", "")
            .env_remove("CHANCERY_PROFILE")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let said = BufReader::new(process.stderr.as_mut().unwrap()).lines();
        let asks = said.take(lines).map(|line| line.unwrap().trim().to_owned());
        let asks = asks.collect();
        Self { process, asks }
    }

    /// Waits for `chancery login` to fail, and returns its standard error.
    fn failure(self) -> String {
        let output = self.process.wait_with_output().unwrap();
        assert!(!output.status.success());
        String::from_utf8(output.stderr).unwrap()
    }

    fn end(self) {
        let output = self.process.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{said}");
    }
}

/// Runs `chancery login`, and completes the issuer's forms as a local browser would.
fn sign_in(cluster: &Cluster, issuer: &Issuer, profile: &str, login: &str) {
    let waiting = Login::begin(cluster, profile, &[], 2);
    let page = issuer.sign_in(&waiting.asks[1], login, "");
    assert!(page.contains("Return to the terminal"), "{page}");
    waiting.end();
}

/// Runs a command that must fail. Returns its reason code and its whole JSON error.
fn refused(home: &Path, arguments: &[&str]) -> (String, String) {
    let output = run(home, &[arguments, &["--output", "json"]].concat());
    assert!(!output.status.success(), "{arguments:?} was carried out");
    let last = String::from_utf8(output.stderr).unwrap();
    let said: Value = serde_json::from_str(last.lines().last().unwrap()).unwrap();
    let reason = said["error"]["reason"].as_str().unwrap().to_owned();
    (reason, said.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn a_team_member_signs_in_with_sso_and_can_manage_only_the_teams_agents() {
    let (cluster, issuer) = cluster().await;
    let home = cluster.path();
    sign_in(&cluster, &issuer, "ann", "ann+payments+staff");
    let who = json(&home, &["whoami", "--profile", "ann"]);
    assert_eq!(who["principal"], "operator:ann@acme.example");
    assert_eq!(who["role_names"], object!(["registrar", "responder"]));
    assert_eq!(who["owners"], object!(["payments"]));
    assert!(who["expires_at"].is_string(), "{who}");

    succeed(&home, &register("billing", "payments", "ann"));
    let with_set = [
        &register("refunds", "payments", "ann")[..],
        &["--grant-set", "ledger"],
    ]
    .concat();
    assert_eq!(refused(&home, &with_set).0, "GRANT_NOT_SHARED");
    let share = ["grant-set", "share", "ledger", "--with", "payments"];
    succeed(&home, &[&share[..], &["--profile", "profile"]].concat());
    succeed(&home, &with_set);
    for not_hers in [
        register("spider", "search", "ann"),
        vec!["stop", "crawler", "--profile", "ann"],
        vec!["suspend", "everything", "--reason", "x", "--profile", "ann"],
        [&share[..], &["--profile", "ann"]].concat(),
    ] {
        let (reason, said) = refused(&home, &not_hers);
        assert_eq!(reason, "OUTSIDE_TEAM", "{said}");
    }
    succeed(&home, &["stop", "billing", "--profile", "ann"]);
    let by_ann = ["history", "--actor", "operator:ann@acme.example"];
    let history = json(&home, &[&by_ann[..], &["--profile", "profile"]].concat());
    assert!(history.to_string().contains("REGISTER_AGENT"), "{history}");

    // Removing the rule that admitted Ann also ends her session.
    trust(&home, &issuer, &[ON_CALL]);
    let (reason, said) = refused(&home, &["owner", "list", "--profile", "ann"]);
    assert_eq!(reason, "UNKNOWN_KEY");
    assert!(said.contains("run `chancery login`"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn an_on_call_operator_signs_in_with_a_device_code_and_signs_out() {
    let (cluster, issuer) = cluster().await;
    let home = cluster.path();
    let waiting = Login::begin(&cluster, "bob", &["--device", "--for", "1h"], 4);
    let page = issuer.sign_in(&waiting.asks[1], "bob+on-call", &waiting.asks[3]);
    assert!(page.contains("Sign-in Success"), "{page}");
    waiting.end();
    succeed(&home, &["stop", "crawler", "--profile", "bob"]);

    // Signing in on another machine ends the first session.
    sign_in(&cluster, &issuer, "laptop", "bob+on-call");
    let (reason, _) = refused(&home, &["whoami", "--profile", "bob"]);
    assert_eq!(reason, "UNKNOWN_KEY");
    succeed(&home, &["logout", "--profile", "laptop"]);
    let listed = json(&home, &["operator", "list", "--profile", "profile"]);
    assert!(!listed.to_string().contains("bob@acme.example"), "{listed}");

    let waiting = Login::begin(&cluster, "eve", &[], 2);
    let _ = issuer.sign_in(&waiting.asks[1], "eve+sales", "");
    let said = waiting.failure();
    assert!(said.contains("PLATFORM_NO_RULE"), "{said}");
    assert!(said.contains("has these claims: "), "{said}");
}

/// The OIDC client has a secret, its tokens have several audiences, and the user's email address
/// contains `'` and `+`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn keycloak_signs_in_operators_and_identifies_people() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let keycloak = Issuer::keycloak(&home);
    trust(&home, &keycloak, &[ON_CALL]);

    let waiting = Login::begin(&cluster, "sean", &[], 2);
    let _ = keycloak.sign_in(&waiting.asks[1], "sean", "");
    let said = waiting.failure();
    assert!(said.contains("ID token: unauthorized_client: "), "{said}");
    assert!(said.contains("--client-secret-file"), "{said}");

    write_secret(&home.join("secret"), KEYCLOAK_SECRET);
    let options = [
        "--client-secret-file",
        "secret",
        "--paste",
        "--port",
        "8000",
    ];
    for options in [&options[..], &["--paste"]] {
        let mut waiting = Login::begin(&cluster, "sean", options, 3);
        let address = keycloak.sign_in_remotely(&waiting.asks[1], "sean");
        assert!(address.starts_with("http://127.0.0.1:8000/?"), "{address}");
        writeln!(waiting.process.stdin.as_mut().unwrap(), "{address}").unwrap();
        waiting.end();
    }
    let waiting = Login::begin(&cluster, "sean", &["--port", "0"], 2);
    let _ = keycloak.sign_in(&waiting.asks[1], "sean", "");
    waiting.end();
    let who = json(&home, &["whoami", "--profile", "sean"]);
    assert_eq!(
        who["principal"],
        "operator:sean.o@27brien@2bops@acme.example"
    );

    let operate =
        |arguments: &[&str]| succeed(&home, &[arguments, &["--profile", "profile"]].concat());
    let grant = format!("{AUDIENCE} ledger:read");
    // Two identity providers cannot have the same issuer and audience.
    operate(&["platform", "remove", "acme"]);
    operate(&["owner", "add", "payments"]);
    operate(&["agent", "key", "./assistant"]);
    let key = ["--public-key", "assistant/identity.pub", "--grant", &grant];
    succeed(
        &home,
        &[&register("assistant", "payments", "profile")[..], &key].concat(),
    );
    operate(&["grant-set", "put", "staff", "--grant", &grant]);
    let people = ["platform", "people", "people", "--issuer", &keycloak.url];
    let rule = "people/{sub} groups=staff grant-set=staff agent=assistant";
    operate(
        &[
            &people[..],
            &[
                "--roots",
                "issuer.pem",
                "--audience",
                "chancery",
                "--people",
                rule,
            ],
        ]
        .concat(),
    );
    write_secret(&home.join("sean.jwt"), &keycloak.token);
    let exchange = ["token", "exchange", "sean.jwt", "--audience", AUDIENCE];
    succeed(
        &home,
        &[
            &exchange[..],
            &[
                "--scope",
                "ledger:read",
                "--out",
                "token",
                "--profile",
                "assistant",
            ],
        ]
        .concat(),
    );
}
