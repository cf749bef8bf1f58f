//! Mistakes of new users: each error says what was wrong and what to type next, and no command is
//! executed partly.

use std::path::Path;

use chancery_tests::{
    agent::{AUDIENCE, Agent},
    chancery::{json, run, succeed},
    cluster::{Cluster, TRUST_DOMAIN},
};
use serde_json::Value;

use super::shell::{free_addresses, stderr, table};

const LOCAL: i32 = 1;
const USAGE: i32 = 2;
const REFUSED: i32 = 3;

/// Appends the operator's `--profile` option to the arguments.
fn with_profile<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--profile", "profile"]].concat()
}

/// Runs a command that must fail with `code`, and returns its error output, which has to contain
/// each of `words`.
fn fails(home: &Path, code: i32, arguments: &[&str], words: &[&str]) -> String {
    let output = run(home, arguments);
    let text = stderr(&output);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
    for word in words {
        assert!(text.contains(word), "{arguments:?}: no `{word}` in {text}");
    }
    text
}

/// Like [`fails`], with the operator's profile.
fn fails_as_operator(home: &Path, code: i32, arguments: &[&str], words: &[&str]) -> String {
    fails(home, code, &with_profile(arguments), words)
}

/// Runs `init` for a second cluster whose only node is `name`, without starting the node.
fn another_cluster(home: &Path, name: &str, api: &str) {
    let [peer] = free_addresses().map(|address| address.to_string());
    let request = ["node", "request", "--dir", name, "--name", name];
    succeed(
        home,
        &[&request[..], &["--api", api, "--peer", &peer]].concat(),
    );
    let file = format!("{name}/request.json");
    let [ca, profile, admission] =
        ["ca", "profile", "admission"].map(|what| format!("{name}-{what}"));
    let mut init = vec!["init", "--request", &file, "--san", "127.0.0.1"];
    init.extend([
        "--trust-domain",
        "other.example",
        "--issuer-url",
        "https://other.example",
    ]);
    init.extend(["--operator", "root", "--ca", &ca, "--profile", &profile]);
    init.extend(["--admission", &admission]);
    succeed(home, &init);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_not_admitted_under_another_clusters_root() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let [api, peer] = free_addresses().map(|address| address.to_string());
    another_cluster(&home, "other", &api);
    let request = [
        "node", "request", "--dir", "n2", "--name", "n2", "--api", &api,
    ];
    succeed(&home, &[&request[..], &["--peer", &peer]].concat());

    let add = [
        "node",
        "add",
        "--request",
        "n2/request.json",
        "--san",
        "127.0.0.1",
    ];
    let with_ca = |ca| [&add[..], &["--ca", ca]].concat();
    let both = ["other-ca/root.pem", "profile/root.pem", "--ca"];
    fails_as_operator(&home, USAGE, &with_ca("other-ca"), &both);
    let nodes = json(&home, &with_profile(&["node", "list", "--all"]));
    assert_eq!(nodes.as_array().unwrap().len(), 1, "{nodes}");

    // Without `--ca` the error names the directory that is missing and the option.
    fails_as_operator(&home, LOCAL, &add, &["chancery-ca", "set --ca to"]);
    succeed(&home, &with_profile(&with_ca("ca")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_port_root_certificate_or_key_file_is_not_reported_as_an_outage() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let [api] = free_addresses().map(|address| address.to_string());
    another_cluster(&home, "other", &api);
    let node = &cluster.nodes[0];
    let its_api = node.api();

    let whoami = ["whoami", "--timeout", "2s", "--endpoint"];
    let elsewhere = [&whoami[..], &[&its_api, "--root", "other-ca/root.pem"]].concat();
    fails_as_operator(
        &home,
        LOCAL,
        &elsewhere,
        &["root.pem", "check that the node belongs to this cluster"],
    );

    let configuration = std::fs::read_to_string(node.configuration()).unwrap();
    let admin = configuration
        .lines()
        .find_map(|line| line.strip_prefix("admin_listen = "))
        .unwrap();
    let admin = [&whoami[..], &[admin.trim_matches('"')]].concat();
    fails_as_operator(&home, USAGE, &admin, &["it must be the node's client port"]);

    let certificate = ["whoami", "--identity", "profile/identity.pem"];
    let text = fails_as_operator(
        &home,
        LOCAL,
        &certificate,
        &["is a certificate", "profile/identity.key"],
    );
    assert!(!text.contains("chmod"), "{text}");
}

#[test]
fn an_error_names_the_subdirectory_that_has_the_profile() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [api] = free_addresses().map(|address| address.to_string());
    another_cluster(home, "other", &api);
    std::fs::create_dir(home.join("cluster")).unwrap();
    std::fs::rename(home.join("other-profile"), home.join("cluster/profile")).unwrap();
    let inside = ["whoami", "--profile", "cluster"];
    fails(
        home,
        LOCAL,
        &inside,
        &["the profile is in `cluster/profile`"],
    );
    fails(home, USAGE, &["whoami"], &["--profile DIR", "chancery dev"]);
}

#[test]
fn usage_errors_have_the_requested_output_format() {
    let home = tempfile::tempdir().unwrap();
    for line in ["tokens --output json", "--output=json agent register"] {
        let words: Vec<_> = line.split(' ').collect();
        let output = run(home.path(), &words);
        assert_eq!(output.status.code(), Some(USAGE), "{line}");
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        assert_eq!(error["error"]["kind"], "usage", "{line}: {error}");
        assert!(!error["error"]["next"].as_str().unwrap().is_empty());
    }
    let version = table(home.path(), &["--version", "--output", "json"]);
    assert!(version.starts_with("chancery "), "{version}");
}

#[test]
fn ambiguous_and_misspelt_arguments_are_refused() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    std::fs::write(home.join("token"), "e30.e30.e30").unwrap();
    let revoke = ["token", "revoke", "--reason", "a test"];
    let both = [&revoke[..], &["token", "--id", "AAAAAQAAAAAAAAAAAAAAAA"]].concat();
    fails(home, USAGE, &both, &["--id"]);
    let bare = [&revoke[..], &["AAAAAQAAAAAAAAAAAAAAAA"]].concat();
    fails(home, USAGE, &bare, &["--id"]);

    let put = ["grant-set", "put", "base", "--grant"];
    for misspelt in ["mail send tll=5m", "mail send bearerr"] {
        let words = ["`ttl=DURATION`, `bearer`", "scope="];
        fails(home, USAGE, &[&put[..], &[misspelt]].concat(), &words);
    }
    let mint = ["token", "mint", "--audience", AUDIENCE];
    fails(home, USAGE, &mint, &["--scope"]);

    let open = [
        "node",
        "request",
        "--dir",
        "n",
        "--name",
        "n",
        "--api",
        "a.example:1",
    ];
    let open = [
        &open[..],
        &["--peer", "a.example:2", "--admin-listen", "0.0.0.0:3"],
    ]
    .concat();
    fails(home, USAGE, &open, &["loopback"]);
    assert!(!home.join("n").exists(), "no keys were made");

    fails(
        home,
        USAGE,
        &["serve", "--config", "."],
        &["use `./node.toml`"],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_removes_only_the_named_settings_of_an_agent() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let id = format!("spiffe://{TRUST_DOMAIN}/billing");
    let agent = |arguments: &[&str]| json(&home, &with_profile(&[&["agent"], arguments].concat()));
    for name in ["billing", "other"] {
        agent(&["key", name]);
    }
    succeed(&home, &with_profile(&["owner", "add", "payments"]));
    let put = ["grant-set", "put", "readers", "--grant", "ledger read"];
    succeed(&home, &with_profile(&put));
    let mut register = vec![
        "register",
        &id,
        "--owner",
        "payments",
        "--grant",
        "mail send",
    ];
    register.extend(["--grant-set", "readers", "--rate", "5"]);
    register.extend(["--public-key", "billing/identity.pub"]);
    let registered = agent(&register)["agent"].clone();

    let changed = agent(&["update", &id, "--no-grant-sets"])["agent"].clone();
    assert_eq!(changed["grant_sets"], serde_json::json!([]));
    for same in ["key_thumbprints", "grants", "owners", "rate"] {
        assert_eq!(changed[same], registered[same], "{same}");
    }
    let changed = agent(&["update", &id, "--no-grants", "--rate", "0"])["agent"].clone();
    assert_eq!(changed["grants"], serde_json::json!([]));
    assert_eq!(changed["key_thumbprints"], registered["key_thumbprints"]);
    let key = ["update", &id, "--public-key", "other/identity.pub"];
    let changed = agent(&key)["agent"].clone();
    assert_ne!(changed["key_thumbprints"], registered["key_thumbprints"]);
    assert_eq!(changed["key_thumbprints"].as_array().unwrap().len(), 1);
    let shown = table(&home, &with_profile(&["agent", "get", &id]));
    assert!(shown.contains("unlimited"), "{shown}");

    let nothing = ["agent", "update", &id];
    fails_as_operator(&home, USAGE, &nothing, &["nothing to change", "--help"]);
    let both = [
        "agent",
        "update",
        &id,
        "--no-grants",
        "--grant",
        "mail send",
    ];
    fails_as_operator(&home, USAGE, &both, &["--no-grants"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_details_show_which_suspensions_apply() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let id = format!("spiffe://{TRUST_DOMAIN}/billing");
    let command = |arguments: &[&str]| json(&home, &with_profile(arguments));
    command(&["agent", "key", "billing"]);
    command(&["owner", "add", "payments"]);
    let mut register = vec!["agent", "register", &id, "--owner", "payments"];
    register.extend([
        "--public-key",
        "billing/identity.pub",
        "--grant",
        "mail send",
    ]);
    command(&register);
    let verb = |verb, subject: &[&str]| {
        command(&[&[verb], subject, &["--reason", "a test"]].concat())["may_mint_anew"].clone()
    };
    verb("suspend", &["owner", "payments"]);
    verb("suspend", &["agent", &id]);
    let suspended_by = |agent: &Value| agent["kept_down_by"].clone();
    let both = serde_json::json!(["itself", "owner payments"]);
    assert_eq!(suspended_by(&command(&["agent", "get", &id])), both);
    assert_eq!(suspended_by(&command(&["agent", "list"])[0]), both);

    assert_eq!(
        verb("resume", &["agent", &id]),
        false,
        "its owner is suspended"
    );
    let agent = command(&["agent", "get", &id]);
    assert_eq!(agent["suspended"], false);
    assert_eq!(suspended_by(&agent), serde_json::json!(["owner payments"]));
    assert_eq!(verb("resume", &["owner", "payments"]), true);
    assert_eq!(
        suspended_by(&command(&["agent", "get", &id])),
        serde_json::json!([])
    );

    fails_as_operator(
        &home,
        REFUSED,
        &["stop", "bilingg"],
        &["bilingg` is not registered", "nothing was suspended"],
    );
    let none = stderr(&run(
        &home,
        &with_profile(&["agent", "list", "--owner", "nobody"]),
    ));
    assert!(none.contains("no agents match"), "{none}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_audit_log_filters_are_refused() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let history = |filter: &[&'static str], words: &[&str]| {
        fails_as_operator(&home, REFUSED, &[&["history"], filter].concat(), words)
    };
    history(
        &["--about", "payments"],
        &["`about`", "owner:NAME", "INVALID_FIELD"],
    );
    history(&["--about", "agent:bill ing"], &["`about`"]);
    history(&["--actor", "root"], &["`actor`", "operator:NAME"]);
    history(
        &["--command", "suspended"],
        &["`command`", "SUSPEND, RESUME"],
    );
    history(&["--since", "1m", "--until", "1h"], &["`since`", "after"]);

    for owner in ["a", "b", "c"] {
        succeed(&home, &with_profile(&["owner", "add", owner]));
    }
    let adds = ["history", "--command", "add_owner"];
    let cut = with_profile(&[&adds[..], &["--limit", "2", "--output", "json"]].concat());
    let cut = run(&home, &cut);
    let entries: Value = serde_json::from_slice(&cut.stdout).unwrap();
    let note: Value = serde_json::from_slice(&cut.stderr).unwrap();
    let last = entries[1]["revision"].to_string();
    let note = note["note"].as_str().unwrap();
    assert!(note.contains(&format!("--before {last}")), "{note}");
    let rest = json(
        &home,
        &with_profile(&[&adds[..], &["--before", &last]].concat()),
    );
    assert_eq!(rest.as_array().unwrap().len(), 1, "{rest}");
    assert_eq!(rest[0]["about"][0], "owner:a");

    let nobody = with_profile(&["history", "--about", "owner:nobody"]);
    let nobody = stderr(&run(&home, &nobody));
    assert!(nobody.contains("no entries match"), "{nobody}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_can_be_filtered_by_an_agents_short_name() {
    let cluster = Cluster::of(1).await;
    let billing = Agent::register(&cluster, "billing").await;
    Agent::register(&cluster, "search").await;
    let short = billing.id.splitn(4, '/').last().unwrap();
    let about = format!("agent:{short}");
    let entries = json(
        &cluster.path(),
        &with_profile(&["history", "--about", &about]),
    );
    assert_eq!(entries.as_array().unwrap().len(), 1, "{entries}");
    let subjects = entries[0]["about"].as_array().unwrap();
    assert!(subjects.contains(&format!("agent:{}", billing.id).into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_about_settings_name_their_options() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let options = ["ttl_cap_s is --ttl-cap"];
    let explain = ["settings", "explain", "--ttl-cap", "2h"];
    fails_as_operator(&home, REFUSED, &explain, &options);
    let set = ["settings", "set", "--ttl-cap", "2h"];
    fails_as_operator(
        &home,
        REFUSED,
        &set,
        &[&options[..], &["settings explain"]].concat(),
    );
    fails_as_operator(&home, USAGE, &["settings", "set"], &["settings show"]);
    succeed(&home, &with_profile(&["settings", "explain"]));

    // The example in the help text works.
    let help = table(&home, &["settings", "set", "--help"]);
    let (_, example) = help.rsplit_once("chancery settings set ").unwrap();
    let example = example.split("\n\n").next().unwrap().replace('\\', "");
    let example: Vec<_> = example.split_whitespace().collect();
    assert!(example.len() >= 8, "{example:?}");
    let explain = [&["settings", "explain"], &example[..]].concat();
    succeed(&home, &with_profile(&explain));
    let set = [&["settings", "set"], &example[..]].concat();
    let shown = table(&home, &with_profile(&set));
    assert!(shown.contains("-> 10s"), "{shown}");
    assert!(!shown.contains("freshness"), "only what changed: {shown}");
    let history = table(
        &home,
        &with_profile(&["history", "--command", "set_settings"]),
    );
    assert!(history.contains("ttl_default_s=10"), "{history}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_node_that_shares_anothers_address_keeps_that_address_in_the_profile() {
    let cluster = Cluster::of(2).await;
    let home = cluster.path();
    let first = &json(&home, &with_profile(&["node", "list"]))[0];
    let [api, peer] = ["api_address", "peer_address"].map(|name| first[name].as_str().unwrap());
    let (host, _) = api.split_once(':').unwrap();
    let request = ["node", "request", "--dir", "n9", "--name", "n9"];
    succeed(
        &home,
        &[&request[..], &["--api", api, "--peer", peer]].concat(),
    );
    let add = ["node", "add", "--request", "n9/request.json", "--ca", "ca"];
    let added = run(
        &home,
        &with_profile(&[&add[..], &["--san", host, "--output", "json"]].concat()),
    );
    let told = stderr(&added);
    assert!(told.contains("has the same peer address"), "{told}");

    let added: Value = serde_json::from_slice(&added.stdout).unwrap();
    let number = added["node"].to_string();
    succeed(&home, &with_profile(&["node", "remove", &number, "--lost"]));
    let leads_to = std::fs::read_to_string(home.join("profile/client.toml")).unwrap();
    assert!(leads_to.contains(api), "{leads_to}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allow_reports_a_newly_created_owner_to_reveal_typos() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let allow = |agent, owner| {
        let allow = ["allow", agent, "mail send", "--owner", owner];
        stderr(&run(&home, &with_profile(&allow)))
    };
    succeed(&home, &with_profile(&["owner", "add", "payments"]));
    assert!(!allow("billing", "payments").contains("new owner"));
    let told = allow("dunning", "paymnts");
    assert!(told.contains("new owner paymnts"), "{told}");
}
