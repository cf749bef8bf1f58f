//! Commands that change the roles, audiences and keys of registered principals.

use std::fs;

use chancery_tests::{
    chancery::{json, run, succeed},
    cluster::{Cluster, TRUST_DOMAIN},
};

use super::shell::stderr;

/// Appends the first operator's `--profile` option to the arguments.
fn as_root<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--profile", "profile"]].concat()
}

fn thumbprint(cluster: &Cluster, list: &str, name: &str) -> String {
    let all = json(&cluster.path(), &as_root(&[list, "list"]));
    let all = all.as_array().unwrap().iter();
    let one = all.clone().find(|one| one["name"] == name);
    one.unwrap()["key_thumbprints"][0]
        .as_str()
        .unwrap()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_rotate_keys_without_lockout_and_role_removal_is_immediate() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let command = |arguments: &[&str]| succeed(&home, &as_root(arguments));
    command(&["operator", "key", "eve-1"]);
    command(&["operator", "key", "eve-2"]);
    command(&[
        "operator",
        "add",
        "eve",
        "--role",
        "auditor",
        "--role",
        "registrar",
        "--public-key",
        "eve-1/identity.pub",
    ]);
    let first = thumbprint(&cluster, "operator", "eve");
    command(&[
        "operator",
        "update",
        "eve",
        "--add-key",
        "eve-2/identity.pub",
    ]);
    for profile in ["eve-1", "eve-2"] {
        let me = json(&home, &["whoami", "--profile", profile]);
        assert_eq!(me["principal"], "operator:eve");
    }
    command(&["operator", "update", "eve", "--remove-key", &first]);
    let locked_out = run(&home, &["owner", "list", "--profile", "eve-1"]);
    assert!(!locked_out.status.success());
    let add_owner = |name: &str| run(&home, &["owner", "add", name, "--profile", "eve-2"]);
    let added = add_owner("payments");
    assert!(added.status.success(), "{}", stderr(&added));

    command(&[
        "operator",
        "update",
        "eve",
        "--role",
        "auditor",
        "--expires",
        "2099-01-31T00:00:00Z",
    ]);
    let refused = add_owner("treasury");
    assert!(!refused.status.success(), "eve is no longer a registrar");
    let shown = json(&home, &as_root(&["operator", "list"]));
    assert_eq!(shown[0]["roles"], serde_json::json!(["auditor"]));
    assert_eq!(shown[0]["expires_at"], "2099-01-31T00:00:00Z");

    let nothing = run(&home, &as_root(&["operator", "update", "eve"]));
    assert_eq!(nothing.status.code(), Some(2), "{}", stderr(&nothing));
    assert!(
        stderr(&nothing).contains("--remove-key"),
        "{}",
        stderr(&nothing)
    );
    let last = run(
        &home,
        &as_root(&["operator", "update", "root", "--role", "auditor"]),
    );
    assert!(!last.status.success());
    assert!(stderr(&last).contains("admin"), "{}", stderr(&last));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_services_audience_and_key_can_be_changed() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let command = |arguments: &[&str]| succeed(&home, &as_root(arguments));
    command(&["service", "key", "ledger-1"]);
    command(&["service", "key", "ledger-2"]);
    command(&[
        "service",
        "add",
        "ledger",
        "--audience",
        "https://ledger.example",
        "--public-key",
        "ledger-1/identity.pub",
    ]);
    let first = thumbprint(&cluster, "service", "ledger");
    command(&[
        "service",
        "update",
        "ledger",
        "--add-key",
        "ledger-2/identity.pub",
        "--remove-key",
        &first,
        "--audience",
        "https://books.example",
    ]);
    let me = json(&home, &["whoami", "--profile", "ledger-2"]);
    assert_eq!(me["principal"], "service:ledger");
    let shown = json(&home, &as_root(&["service", "list"]));
    assert_eq!(
        shown[0]["audiences"],
        serde_json::json!(["https://books.example"])
    );
    assert_ne!(thumbprint(&cluster, "service", "ledger"), first);

    let again = run(
        &home,
        &as_root(&["service", "update", "ledger", "--remove-key", &first]),
    );
    assert!(
        stderr(&again).contains("chancery service list"),
        "{}",
        stderr(&again)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_is_registered_from_a_file_and_errors_name_the_line() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    succeed(&home, &as_root(&["owner", "add", "payments"]));
    let mut lines = String::new();
    for number in 0..5 {
        let profile = format!("worker-{number}");
        succeed(&home, &["agent", "key", &profile]);
        let id = format!("spiffe://{TRUST_DOMAIN}/{profile}");
        lines += &format!("{id}  {profile}/identity.pub\n\n");
    }
    let register = |file: &str, text: &str| {
        fs::write(home.join(file), text).unwrap();
        let order = ["agent", "register-fleet", file, "--owner", "payments"];
        run(&home, &as_root(&order))
    };
    let broken = register("broken", &format!("{lines}spiffe://no.key\n"));
    assert_eq!(broken.status.code(), Some(2), "{}", stderr(&broken));
    assert!(stderr(&broken).contains("line 11"), "{}", stderr(&broken));
    let list = || json(&home, &as_root(&["agent", "list"]));
    assert_eq!(list().as_array().unwrap().len(), 0);

    let registered = register("fleet", &lines);
    assert!(registered.status.success(), "{}", stderr(&registered));
    assert_eq!(list().as_array().unwrap().len(), 5);

    // The same file again is accepted. Another key for a registered agent is a conflict.
    let again = register("fleet", &lines);
    assert!(again.status.success(), "{}", stderr(&again));
    let other = lines.replacen("worker-3/", "worker-4/", 1);
    let conflict = register("fleet", &other);
    assert!(
        stderr(&conflict).contains("line 7"),
        "{}",
        stderr(&conflict)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storing_a_public_key_prints_a_confirmation() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let key = "ledger/identity.pub";
    succeed(&home, &as_root(&["service", "key", "ledger"]));
    let add = ["service", "add", "ledger", "--public-key", key];
    let audience = ["--audience", "https://ledger.example"];
    succeed(&home, &as_root(&[&add[..], &audience].concat()));
    let kept = run(&home, &as_root(&["agent", "public-key", key]));
    assert!(kept.status.success(), "{}", stderr(&kept));
    let said = String::from_utf8(kept.stdout).unwrap();
    assert!(said.starts_with("state"), "{said:?}");
    assert!(said.contains("consistency token"), "{said:?}");
}
