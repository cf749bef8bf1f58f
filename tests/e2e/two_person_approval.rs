//! Two-person approval, and the automatic suspension of idle agents.

use std::path::Path;

use chancery_tests::{
    agent::{Agent, mint_request},
    chancery::{json, run, succeed},
    cluster::Cluster,
    network::Network,
    seeded_activity::{DAY_S, known, remember},
    until::until,
};
use serde_json::Value;

/// Adds the named operator's profile to a command's arguments.
fn by<'a>(operator: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--profile", operator]].concat()
}

fn add_admin(home: &Path, name: &str) {
    succeed(home, &by("profile", &["operator", "key", name]));
    let key = format!("{name}/identity.pub");
    let add = [
        "operator",
        "add",
        name,
        "--role",
        "admin",
        "--role",
        "registrar",
        "--public-key",
        &key,
    ];
    succeed(home, &by("profile", &add));
}

/// Submits a command that needs approval, and returns its pending approval number.
fn waits(home: &Path, operator: &str, arguments: &[&str]) -> String {
    let refused = run(home, &by(operator, arguments));
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(3), "{told}");
    assert!(told.contains("SECOND_PERSON_NEEDED"), "{told}");
    let waiting = json(home, &by(operator, &["approve"]));
    let last = waiting.as_array().unwrap().last().unwrap().clone();
    last["number"].to_string()
}

fn names(list: &Value) -> Vec<&str> {
    let list = list.as_array().unwrap().iter();
    list.filter_map(|it| it["name"].as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn role_changes_and_sensitive_grants_need_two_operators() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    for name in ["anna", "ben"] {
        add_admin(&home, name);
    }
    let pays = [
        "settings",
        "set",
        "--second-person",
        "true",
        "--sensitive",
        "https://pay.example/*",
    ];
    succeed(&home, &by("anna", &pays));

    succeed(&home, &by("anna", &["operator", "key", "eve"]));
    let add_eve = [
        "operator",
        "add",
        "eve",
        "--role",
        "admin",
        "--public-key",
        "eve/identity.pub",
    ];
    let number = waits(
        &home,
        "anna",
        &[&add_eve[..], &["--reason", "eve is new"]].concat(),
    );
    let shown = json(&home, &by("ben", &["approve"]));
    assert_eq!(shown[0]["by"], "operator:anna");
    assert_eq!(shown[0]["reason"], "eve is new");
    assert_eq!(shown[0]["about"][0], "operator:eve");
    let own = run(&home, &by("anna", &["approve", &number]));
    assert!(String::from_utf8_lossy(&own.stderr).contains("you sent it yourself"));
    succeed(
        &home,
        &by("ben", &["approve", &number, "--reason", "I know her"]),
    );
    assert!(names(&json(&home, &by("eve", &["operator", "list"]))).contains(&"eve"));

    // Registering an agent with a sensitive grant needs approval, and so does adding a way to act
    // as that agent.
    let billing = Agent::register(&cluster, "billing").await;
    billing
        .at(&cluster, &[0])
        .mint(mint_request())
        .await
        .unwrap();
    let number = waits(
        &home,
        "anna",
        &["allow", "billing", "https://pay.example/eu payments:send"],
    );
    let gains = &json(&home, &by("ben", &["approve"]))[0]["gains"];
    assert_eq!(gains.as_array().unwrap().len(), 1, "{gains}");
    assert_eq!(gains[0]["subject"], format!("agent:{}", billing.id));
    assert_eq!(gains[0]["kind"], "grant");
    assert_eq!(gains[0]["sensitive"], true);
    assert_eq!(gains[0]["grants"][0]["audience"], "https://pay.example/eu");
    let table = String::from_utf8(run(&home, &by("ben", &["approve"])).stdout).unwrap();
    assert!(
        table.contains("https://pay.example/eu payments:send"),
        "{table}"
    );
    succeed(&home, &by("ben", &["approve", &number]));
    let secret = ["agent", "secret", "billing", "--out", "secret"];
    let secret = run(&home, &by("anna", &secret));
    assert!(String::from_utf8_lossy(&secret.stderr).contains("SECOND_PERSON_NEEDED"));
    let enrol = ["agent", "enrol", "secret", "instance"];
    assert!(
        !run(&home, &enrol).status.success(),
        "nobody has approved it"
    );
    let waiting = json(&home, &by("ben", &["approve"]));
    succeed(
        &home,
        &by("ben", &["approve", &waiting[0]["number"].to_string()]),
    );
    succeed(&home, &enrol);

    // Suspending the agent needs no approval.
    succeed(&home, &by("profile", &["stop", "billing"]));

    // It is not resumed by accident while its stolen key is still registered.
    succeed(&home, &by("anna", &["agent", "key", "new"]));
    let replace = [
        "agent",
        "update",
        "billing",
        "--public-key",
        "new/identity.pub",
    ];
    let number = waits(&home, "anna", &replace);
    let resume = by(
        "profile",
        &["resume", "agent", "billing", "--reason", "replaced"],
    );
    assert!(String::from_utf8_lossy(&run(&home, &resume).stderr).contains("KEY_REMOVAL_PENDING"));
    succeed(&home, &by("ben", &["approve", &number]));
    succeed(&home, &resume);

    waits(
        &home,
        "anna",
        &["settings", "set", "--sensitive", "https://other.example"],
    );
    let gain = &json(&home, &by("ben", &["approve"]))[0]["gains"][0];
    assert_eq!(gain["unprotected"][0], "https://pay.example/*");
    assert_eq!(gain["sensitive"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_agent_is_suspended_automatically_and_can_mint_after_a_resume() {
    let past = |node: &mut _| {
        let agents = [known("billing", 40), known("month-end", 95 * DAY_S)];
        remember(node, &agents, 1_000_000);
    };
    let cluster = Cluster::create_on(Network::loopback(), &["--jwks-max-age", "1s"], past).await;
    let home = cluster.path();
    let billing = Agent::register(&cluster, "billing").await;
    let month_end = Agent::register(&cluster, "month-end").await;
    succeed(
        &home,
        &by("profile", &["settings", "set", "--hold-idle-days", "90"]),
    );
    // Poll the findings, because minting would make the agent active.
    let found = until("an idle agent was found", || async {
        let found = json(&home, &by("profile", &["findings"]));
        found[0].is_object().then_some(found)
    })
    .await;
    let refused = month_end.at(&cluster, &[0]).mint(mint_request()).await;
    assert_eq!(refused.unwrap_err().reason(), Some("AGENT_SUSPENDED"));
    billing
        .at(&cluster, &[0])
        .mint(mint_request())
        .await
        .unwrap();
    let told = found[0]["what"].as_str().unwrap();
    assert!(told.starts_with("has minted no token for 9"), "{told}");

    succeed(
        &home,
        &by(
            "profile",
            &[
                "resume",
                "agent",
                "month-end",
                "--reason",
                "it works once a quarter",
            ],
        ),
    );
    month_end
        .at(&cluster, &[0])
        .mint(mint_request())
        .await
        .unwrap();
}
