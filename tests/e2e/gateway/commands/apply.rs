//! Connections and gateways in the files of `chancery apply`.

use std::fs;

use chancery_tests::gateway::CONNECTION;

use super::{NEW_SECRET, REFUSED, USAGE, deploy, expect, json, secret_sent, words};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_manages_connections_and_gateways() {
    let (d, _) = deploy(1).await;
    let home = d.cluster.path();
    let write = |text: &str| fs::write(home.join("files/all.toml"), text).unwrap();
    let seal = |options: &str| {
        let seal = "connection seal ai --preset openai --host api.test --secret-file new.secret";
        d.succeed(&words(&format!("{seal} {options}")))
    };
    let plan = || {
        let changes = json(&d, "diff -f files");
        let each = changes.as_array().unwrap().iter();
        let each = each
            .map(|change| format!("{} {} {}", change["action"], change["kind"], change["name"]));
        each.collect::<Vec<_>>().join(", ").replace('"', "")
    };
    fs::create_dir(home.join("files")).unwrap();
    let set = "[grant-set.models]\ngrants = ['connection:ai POST /v1/']\n";
    let gateway = |name: &str, address| {
        format!(
            "[gateway.{name}]\npublic-keys = ['../{name}/identity.pub']\naddresses = ['{address}']\n"
        )
    };
    let (entry, g1) = (seal(""), gateway("g1", d.gateways[0].address));
    assert!(!entry.contains(NEW_SECRET));
    write(&format!("{set}{g1}{entry}"));
    assert_eq!(plan(), "add connection ai, add grant set models");
    let applied = expect(&d, "apply -f files", 0, "2 changes applied");
    assert!(!applied.contains("no connection"), "{applied}");
    assert_eq!(plan(), "");
    let agent = d.agent("b", &["connection:ai GET /"]).await;
    let caller = d.caller(0, &agent, "ai").await;
    assert_eq!(secret_sent(&d, &caller).await, NEW_SECRET);

    write(&entry.replace("api.test", "other.test"));
    expect(
        &d,
        "apply -f files",
        USAGE,
        "edited after its secret was sealed",
    );
    write(&seal("--trust-domain other.example"));
    expect(&d, "apply -f files", USAGE, "another trust domain");
    expect(&d, "gateway init spare", 0, "");
    write(&seal("--sealing-key spare/sealing-key.pub"));
    expect(&d, "apply -f files", REFUSED, "does not have sealing key");
    write(&set.replace("POST /v1/", "tool=search"));
    expect(&d, "apply -f files", USAGE, "no operation");

    let spare = gateway("spare", d.gateways[0].address);
    let wider = seal("--add-host other.test --sealing-key g1/sealing-key.pub");
    write(&format!("{spare}{wider}"));
    fs::remove_dir_all(home.join("profile/connections")).unwrap();
    assert_eq!(plan(), "add gateway spare, change connection ai");
    // Another gateway's key answers at that address.
    expect(&d, "apply -f files", 0, "is unreachable");
    // `apply` made the profile remember the settings.
    expect(&d, "connection rotate ai --secret-file new.secret", 0, "");
    write(set);
    assert_eq!(plan(), "");
    write(&format!(
        "{g1}[complete]\nconnections = ['ai']\ngateways = ['*']\n"
    ));
    assert_eq!(plan(), "remove connection ai, remove gateway spare");
    expect(&d, "apply -f files", USAGE, "--remove 2");
    expect(&d, "apply -f files --remove 2", 0, "2 changes applied");
    assert_eq!(plan(), "");
    assert_eq!(json(&d, "connection list")[0]["name"], CONNECTION);
}
