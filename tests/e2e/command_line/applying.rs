//! `chancery apply`: manages the registry from declarative files.

use std::fs;

use chancery_tests::{
    agent::AUDIENCE,
    chancery::{json, run, succeed},
    cluster::Cluster,
    until::until,
};

const PROFILE: [&str; 2] = ["--profile", "profile"];

/// Appends the first operator's `--profile` option to the arguments.
fn command<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &PROFILE].concat()
}

/// Four agents and a service, as a team keeps them in Git.
const TEAM: &str = r#"
[owner.payments]
[grant-set.payments-reader]
grants = ["https://ledger.example/* ledger:read"]
[service.ledger]
audiences = ["https://ledger.example/v1"]
public-keys = ["ledger.pub"]
[agent.billing]
owners = ["payments"]
grants = ["https://ledger.example/v1 ledger:write ttl=2m"]
[agent.reports]
owners = ["payments"]
grant-sets = ["payments-reader"]
[agent.dunning]
owners = ["payments"]
[agent.refunds]
owners = ["payments"]
[complete]
agents-of = ["payments"]
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_makes_the_registry_match_the_files_and_leaves_the_rest_alone() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let team = home.join("registry/payments");
    fs::create_dir_all(&team).unwrap();
    succeed(&home, &["service", "key", "ledger"]);
    fs::copy(home.join("ledger/identity.pub"), team.join("ledger.pub")).unwrap();
    succeed(&home, &command(&["owner", "add", "research"]));
    let other = ["agent", "register", "crawler", "--owner", "research"];
    succeed(&home, &command(&other));
    // Add a byte order mark and CRLF line endings, as Windows editors do.
    let text = format!("\u{feff}{}", TEAM.replace('\n', "\r\n"));
    fs::write(team.join("all.toml"), text).unwrap();

    let diff = command(&["diff", "-f", "registry"]);
    assert_eq!(json(&home, &diff).as_array().unwrap().len(), 7);
    succeed(&home, &command(&["apply", "-f", "registry"]));
    assert_eq!(json(&home, &diff), serde_json::json!([]), "it is done");

    let changed = TEAM
        .replace("ledger:write ttl=2m", "ledger:write ttl=1m")
        .replace("[agent.refunds]\nowners = [\"payments\"]\n", "");
    fs::write(team.join("all.toml"), changed).unwrap();
    let planned = json(&home, &diff);
    assert_eq!(planned[0]["action"], "change");
    let difference = planned[0]["difference"].as_str().unwrap();
    assert!(
        difference.contains("ttl=120s") && difference.contains("ttl=60s"),
        "{difference}"
    );
    assert_eq!(planned[1]["action"], "remove");
    succeed(&home, &command(&["apply", "-f", "registry"]));

    // A file that was emptied by mistake.
    fs::write(
        team.join("all.toml"),
        "[complete]\nagents-of = ['payments']\n",
    )
    .unwrap();
    succeed(
        &home,
        &command(&["agent", "register", "more", "--owner", "payments"]),
    );
    let refused = run(&home, &command(&["apply", "-f", "registry"]));
    assert_eq!(refused.status.code(), Some(2));
    let told = String::from_utf8(refused.stderr).unwrap();
    assert!(told.contains("--remove 4"), "{told}");
    let agents = || {
        json(&home, &command(&["agent", "list"]))
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(agents(), 5);
    succeed(
        &home,
        &command(&["apply", "-f", "registry", "--remove", "4"]),
    );
    assert_eq!(agents(), 1, "that of another owner");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_moves_an_agent_from_a_suspended_owner_only_if_the_agent_is_suspended_too() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let file = home.join("registry.toml");
    let text = |owner| format!("[owner.a]\n[owner.b]\n[agent.one]\nowners=['{owner}']\n");
    let apply = command(&["apply", "-f", "registry.toml"]);
    fs::write(&file, text("a")).unwrap();
    succeed(&home, &apply);
    let suspend = ["suspend", "owner", "a", "--reason", "a test"];
    succeed(&home, &command(&suspend));

    fs::write(&file, text("b")).unwrap();
    let refused = run(&home, &apply);
    assert_eq!(refused.status.code(), Some(3));
    let told = String::from_utf8(refused.stderr).unwrap();
    assert!(told.contains("because owner a is suspended"), "{told}");
    let suspensions = || json(&home, &command(&["agent", "get", "one"]))["kept_down_by"].clone();
    assert_eq!(suspensions(), serde_json::json!(["owner a"]));

    // Once the agent itself is suspended, its owner may change.
    let suspend = ["suspend", "agent", "one", "--reason", "a test"];
    succeed(&home, &command(&suspend));
    succeed(&home, &apply);
    assert_eq!(suspensions(), serde_json::json!(["itself"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_apply_of_several_agents_names_only_the_refused_one() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let text = "[owner.team]\n[agent.innocent]\nowners=['team']\n\
                [agent.thief]\nowners=['team']\npublic-keys=['service/identity.pub']\n";
    fs::write(home.join("registry.toml"), text).unwrap();
    succeed(&home, &["service", "key", "service"]);
    let add = ["service", "add", "ledger", "--audience", AUDIENCE];
    let key = ["--public-key", "service/identity.pub"];
    succeed(&home, &command(&[&add[..], &key].concat()));

    let refused = run(&home, &command(&["apply", "-f", "registry.toml"]));
    let told = String::from_utf8(refused.stderr).unwrap();
    assert!(told.contains("KEY_IN_USE"), "{told}");
    assert!(
        told.contains("/thief") && !told.contains("innocent"),
        "{told}"
    );
    assert!(told.contains("1 change applied"), "{told}");
}

/// A node would throttle so many look-ups of unknown agents, and the operator's next commands too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diff_finds_many_agents_without_a_request_for_each() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let write = |agents: usize, owner: &str| {
        let entries = (0..agents).map(|at| format!("[agent.a{at}]\nowners=['{owner}']\n"));
        let text = format!("[owner.{owner}]\n{}", String::from_iter(entries));
        fs::write(home.join("registry.toml"), text).unwrap();
    };
    write(1_100, "first");
    succeed(&home, &command(&["apply", "-f", "registry.toml"]));
    write(1_150, "second");
    let planned = json(&home, &command(&["diff", "-f", "registry.toml"]));
    let changes = planned.as_array().unwrap();
    let changed = changes.iter().filter(|it| it["action"] == "change");
    assert_eq!((changes.len(), changed.count()), (1_151, 1_100));
    let look_ups = r#"chancery_request_seconds_count{method="/chancery.v1.AgentService/Get"}"#;
    assert!(cluster.nodes[0].metrics().sum(look_ups) < 10.0);
}

/// Some editors show `b.toml` for a file that they have named `b.toml.txt`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_does_not_remove_agents_whose_file_is_omitted_or_misnamed() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let file = |name: &str| home.join("registry").join(name);
    fs::create_dir(home.join("registry")).unwrap();
    let complete = "[owner.team]\n[agent.one]\nowners=['team']\n[complete]\nagents-of=['team']\n";
    fs::write(file("a.toml"), complete).unwrap();
    fs::write(file("b.toml"), "[agent.two]\nowners=['team']\n").unwrap();
    succeed(&home, &command(&["apply", "-f", "registry"]));

    let refused = run(&home, &command(&["apply", "-f", "registry/a.toml"]));
    assert_eq!(refused.status.code(), Some(2));
    let told = String::from_utf8(refused.stderr).unwrap();
    assert!(told.contains("b.toml`, the file that defines it"), "{told}");

    fs::rename(file("b.toml"), file("b.toml.txt")).unwrap();
    let refused = run(&home, &command(&["apply", "-f", "registry"]));
    assert_eq!(refused.status.code(), Some(2));
    let told = String::from_utf8(refused.stderr).unwrap();
    assert!(told.contains("b.toml.txt` is ignored"), "{told}");

    fs::rename(file("b.toml.txt"), file("B.TOML")).unwrap();
    let diff = json(&home, &command(&["diff", "-f", "registry"]));
    assert_eq!(diff, serde_json::json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_restores_what_a_command_removed_only_if_told_to_and_reverts_its_own_changes() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let apply = |scopes: &str, options: &[&str]| {
        let text = format!("[owner.a]\n[agent.one]\nowners=['a']\ngrants=['files {scopes}']\n");
        fs::write(home.join("registry.toml"), text).unwrap();
        let arguments = [&["apply", "-f", "registry.toml"], options].concat();
        let output = run(&home, &command(&arguments));
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    for scopes in ["read write", "read", "read write"] {
        assert_eq!(apply(scopes, &[]).0, Some(0));
    }
    succeed(&home, &command(&["disallow", "one", "files write"]));
    for scopes in ["read write", "read write list"] {
        let (code, message) = apply(scopes, &[]);
        assert_eq!(code, Some(3));
        assert!(
            message.contains("files write") && message.contains("--restore"),
            "{message}"
        );
    }
    assert_eq!(apply("read list", &[]).0, Some(0));
    assert_eq!(apply("read write", &["--restore", "one"]).0, Some(0));

    succeed(
        &home,
        &command(&["agent", "remove", "one", "--reason", "retired"]),
    );
    assert_eq!(apply("read write", &[]).0, Some(3));
    assert_eq!(apply("read write", &["--restore", "one"]).0, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_needs_confirmation_to_restore_a_key_removed_during_a_suspension() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let line = |line: &'static str| command(&line.split(' ').collect::<Vec<_>>());
    let key = |name| json(&home, &["agent", "key", name])["key_thumbprint"].clone();
    let (old, new) = (key("old"), key("new"));
    let text = "[owner.a]\n[agent.one]\nowners=['a']\npublic-keys=['old/identity.pub']\n";
    fs::write(home.join("registry.toml"), text).unwrap();
    for step in [
        "operator key pipeline",
        "operator add pipeline --role registrar --public-key pipeline/identity.pub",
        "apply -f registry.toml",
        "stop one",
        "agent update one --public-key new/identity.pub --reason stolen",
        "resume agent one --reason replaced",
    ] {
        succeed(&home, &line(step));
    }

    let change = &json(&home, &line("diff -f registry.toml"))[0];
    assert_eq!(
        (&change["added_keys"][0], &change["removed_keys"][0]),
        (&old, &new)
    );
    let old = old.as_str().unwrap();
    for profile in ["profile", "pipeline"] {
        let refused = run(
            &home,
            &["apply", "-f", "registry.toml", "--profile", profile],
        );
        assert_eq!(refused.status.code(), Some(3));
        let shown = String::from_utf8(refused.stdout).unwrap();
        assert!(
            shown.contains(old) && shown.contains("was removed from"),
            "{shown}"
        );
    }
    succeed(
        &home,
        &command(&["apply", "-f", "registry.toml", "--allow-key", old]),
    );
    assert_eq!(
        json(&home, &line("diff -f registry.toml")),
        serde_json::json!([])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diff_refuses_what_apply_would_refuse_and_changes_nothing() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let try_file = |verb: &str, profile: &str, text: &str| {
        fs::write(home.join("r.toml"), text).unwrap();
        let output = run(&home, &[verb, "-f", "r.toml", "--profile", profile]);
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    succeed(
        &home,
        &command(&["grant-set", "put", "s", "--grant", "files read"]),
    );
    for line in [
        "agent key k",
        "owner add a --profile profile",
        "agent register one --owner a --grant-set s --public-key k/identity.pub --profile profile",
        "operator key audit --profile profile",
        "operator add audit --role auditor --public-key audit/identity.pub --profile profile",
        "operator key team --profile profile",
        "operator add team --role registrar --owner a --public-key team/identity.pub --profile profile",
    ] {
        succeed(&home, &line.split(' ').collect::<Vec<_>>());
    }
    let with_grants = |count| {
        let grants = Vec::from_iter((0..count).map(|index| format!("https://l{index}.example r")));
        format!("[agent.many]\nowners=['a']\ngrants={grants:?}")
    };
    let takes_key = "[agent.two]\nowners=['a']\npublic-keys=['k/identity.pub']\n";
    let removes_set = "[complete]\ngrant-sets=['s']\n";
    for (text, reviewer, sender, reason) in [
        (&*with_grants(65), "audit", "profile", "GRANTS_COUNT"),
        (
            "[agent.x]\nowners=['b']",
            "audit",
            "profile",
            "OWNER_UNKNOWN",
        ),
        (takes_key, "audit", "profile", "KEY_IN_USE"),
        (removes_set, "profile", "profile", "GRANT_SET_IN_USE"),
        (&with_grants(1), "team", "team", "GRANT_NOT_SHARED"),
    ] {
        for (verb, profile) in [("diff", reviewer), ("apply", sender)] {
            let (code, told) = try_file(verb, profile, text);
            assert!(
                code == Some(3) && told.contains(reason),
                "{verb}, {reason}: {told}"
            );
        }
    }

    // Earlier changes make later ones possible, also in a plan that takes several requests.
    let chain =
        format!("[owner.b]\n[agent.one]\nowners=['b']\npublic-keys=[]\n{takes_key}{removes_set}");
    let fleet =
        Vec::from_iter((0..10_001).map(|index| format!("[agent.f{index}]\nowners=['b']\n")));
    let fleet = chain.clone() + &fleet.concat();
    let (_, told) = try_file("diff", "audit", &(fleet + &with_grants(65)));
    assert!(told.contains("/many: "), "{told}");
    assert_eq!(try_file("diff", "audit", &chain).0, Some(0));
    let (_, told) = try_file("apply", "profile", &chain);
    assert!(told.contains("4 changes applied"), "{told}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applying_an_unchanged_file_neither_extends_nor_revives_access() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let write = |expires: &str| {
        let grants = "grants = ['mail send until=8h']";
        let text = format!(
            "[owner.a]\n[grant-set.s]\n{grants}\n[agent.long]\nowners = ['a']\nexpires = '90d'\n\
             {grants}\n[agent.short]\nowners = ['a']\nexpires = '{expires}'"
        );
        fs::write(home.join("r.toml"), text).unwrap();
    };
    let (apply, diff) = (["apply", "-f", "r.toml"], ["diff", "-f", "r.toml"]);
    write("1h");
    succeed(&home, &command(&apply));
    let expire = command(&["agent", "update", "short", "--expires=5s"]);
    succeed(&home, &expire);
    until("the cluster had dropped the expired agent", || async {
        let shown = run(&home, &command(&["agent", "show", "short"]));
        (!shown.status.success()).then_some(())
    })
    .await;

    for expires in ["1h", "2020-01-01T00:00:00Z"] {
        write(expires);
        assert_eq!(json(&home, &command(&diff)), serde_json::json!([]));
        let notes = String::from_utf8(run(&home, &command(&apply)).stderr).unwrap();
        assert!(notes.contains("short is not registered"), "{notes}");
        assert!(notes.contains("`until` stays at"), "{notes}");
    }

    // A registrar cannot read the audit log, which alone tells an expired agent from a new one.
    succeed(&home, &command(&["operator", "key", "ci"]));
    let add = [
        "operator",
        "add",
        "ci",
        "--role=registrar",
        "--public-key=ci/identity.pub",
    ];
    succeed(&home, &command(&add));
    write("1h");
    let refused = run(&home, &[&apply[..], &["--profile", "ci"]].concat());
    let refusal = String::from_utf8(refused.stderr).unwrap();
    assert!(refusal.contains("write `expires = \"20"), "{refusal}");

    write("2100-01-01T00:00:00Z");
    let quoted = json(&home, &command(&diff));
    assert_eq!(quoted[0]["action"], "add");
    let text = fs::read_to_string(home.join("r.toml")).unwrap();
    let unquoted = text.replace("'2100", "2100").replace("Z'", "Z");
    fs::write(home.join("r.toml"), unquoted).unwrap();
    let shown = json(&home, &command(&diff)).to_string();
    assert!(shown.contains("2100-01-01T00:00:00Z"), "{shown}");
}
