//! How commands handle empty environment variables, time zones, and moved or copied directories.

use std::{fs, path::Path, process::Output};

use chancery_testing::{Dev, Process};
use chancery_tests::{
    chancery::{binary, json, run, succeed},
    cluster::Cluster,
    directory::copy,
    until::until,
};

use super::shell::{free_addresses, stderr};

/// Runs a command with variables set.
fn run_with(home: &Path, variables: &[(&str, &str)], line: &str) -> Output {
    std::process::Command::new(binary())
        .args(line.split(' '))
        .current_dir(home)
        .env_remove("CHANCERY_PROFILE")
        .envs(variables.iter().copied())
        .output()
        .unwrap()
}

/// The environment variables of `whoami`, `serve` and `dev`, each set to the empty string.
const VARIABLES: [(&str, &str); 3] = [
    ("CHANCERY_PROFILE", ""),
    ("CHANCERY_LOG", ""),
    ("CHANCERY_LOG_FORMAT", ""),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_environment_variable_counts_as_unset() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let help = ["whoami", "serve", "dev"].map(|command| run(home, &[command, "--help"]).stdout);
    let help = String::from_utf8(help.concat()).unwrap();
    let named = help.split("[env: ").skip(1);
    for name in named.filter_map(|rest| rest.split(['=', ']']).next()) {
        assert!(VARIABLES.iter().any(|(known, _)| *known == name), "{name}");
    }

    let unnamed = run_with(home, &VARIABLES, "whoami");
    assert!(
        stderr(&unnamed).contains("no cluster was specified"),
        "{}",
        stderr(&unnamed)
    );

    let mut cluster = Cluster::of(1).await;
    cluster.nodes[0].kill();
    let before = fs::read_to_string(cluster.nodes[0].log()).unwrap().len();
    let environment = &mut cluster.nodes[0].place().environment;
    environment.extend(VARIABLES.map(|(name, value)| (name, value.into())));
    cluster.nodes[0].spawn_with(&[]);
    cluster.serving(0).await;
    let log = fs::read_to_string(cluster.nodes[0].log()).unwrap();
    assert!(
        log[before..].contains("INFO"),
        "the log is silent: {}",
        &log[before..]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_arguments_without_an_offset_are_parsed_in_the_local_time_zone() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    // An unusual offset, so that a time would be wrong if it were read in any other zone.
    let zone = [("TZ", "XXX-9:30")];
    let date = |format: &str, when: &str| {
        let output = std::process::Command::new("date")
            .args(["-d", when, format])
            .envs(zone)
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    succeed(&home, &["owner", "add", "payments", "--profile", "profile"]);
    let found = |option: &str, when: &str| {
        let line = [
            "history",
            "--profile",
            "profile",
            "--output",
            "json",
            option,
            when,
        ];
        let output = std::process::Command::new(binary())
            .args(line)
            .current_dir(&home)
            .envs(zone)
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{option} {when}: {}",
            stderr(&output)
        );
        String::from_utf8(output.stdout)
            .unwrap()
            .contains("payments")
    };
    for format in [
        "+%F %T",
        "-Iseconds",
        "--rfc-3339=seconds",
        "-R",
        "+%FT%T%:z",
    ] {
        let [before, after] = ["10 minutes ago", "10 minutes"].map(|when| date(format, when));
        assert!(
            found("--since", &before) && !found("--since", &after),
            "{format}"
        );
        assert!(
            found("--until", &after) && !found("--until", &before),
            "{format}"
        );
    }

    succeed(&home, &["operator", "key", "anna"]);
    let ends = date("+%FT%T", "2030-01-01 12:00");
    let add = format!(
        "operator add anna --role auditor --public-key anna/identity.pub --profile profile \
         --expires {ends}"
    );
    let added = run_with(&home, &zone, &add);
    assert!(added.status.success(), "{}", stderr(&added));
    let operators = json(&home, &["operator", "list", "--profile", "profile"]);
    let operators = operators.to_string();
    assert!(operators.contains("2030-01-01T02:30:00Z"), "{operators}");
}

/// The owners that a development cluster has, if it answers.
fn owners(home: &Path, directory: &str) -> Option<String> {
    let profile = format!("{directory}/profile");
    let list = ["owner", "list", "--output", "json", "--timeout", "2s"];
    let output = run(home, &[&list[..], &["--profile", &profile]].concat());
    let text = String::from_utf8(output.stdout).unwrap();
    output.status.success().then_some(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_or_moved_cluster_directory_uses_its_own_data() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let ports = Dev::free_ports();
    let start = |directory: &'static str| async move {
        let dev = Dev::start_on(home, Some(directory), ports);
        until("the node answered", || async { owners(home, directory) }).await;
        dev
    };
    let add = |directory: &str, owner| {
        let profile = format!("{directory}/profile");
        succeed(home, &["owner", "add", owner, "--profile", &profile]);
    };
    let mut original = start("first").await;
    add("first", "in-both");
    assert_eq!(original.stop(), Some(0));
    copy(&home.join("first"), &home.join("copy"));

    let mut copied = start("copy").await;
    add("copy", "only-in-the-copy");
    assert_eq!(copied.stop(), Some(0));
    fs::rename(home.join("first"), home.join("moved")).unwrap();
    let mut moved = start("moved").await;
    let known = owners(home, "moved").unwrap();
    assert!(
        known.contains("in-both") && !known.contains("only-in"),
        "{known}"
    );
    assert_eq!(moved.stop(), Some(0));

    // Run the copy with `chancery serve` from another working directory, as a service manager
    // would.
    let mut serve = std::process::Command::new(binary());
    serve.args(["serve", "--config"]);
    let child = serve
        .arg(home.join("copy/node/node.toml"))
        .current_dir("/")
        .spawn();
    let mut served = Process(child.unwrap());
    let known = until("the copy answered", || async { owners(home, "copy") }).await;
    assert!(known.contains("only-in-the-copy"), "{known}");
    assert!(served.terminate().success());
}

/// In a configuration of an earlier release, `data_dir` still names the old place after a move.
#[test]
fn a_moved_node_with_an_old_configuration_suggests_the_new_data_dir() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [api, peer] = free_addresses().map(|address: std::net::SocketAddr| address.to_string());
    let request = [
        "node", "request", "--dir", "n1", "--name", "n1", "--api", &api,
    ];
    succeed(home, &[&request[..], &["--peer", &peer]].concat());
    let init = "init --request n1/request.json --san 127.0.0.1 --trust-domain a.example \
                --issuer-url https://a.example --operator root --admission a.json";
    succeed(home, &init.split(' ').collect::<Vec<_>>());
    succeed(home, &["join", "--dir", "n1", "a.json"]);
    let file = home.join("n1/node.toml");
    let text = fs::read_to_string(&file).unwrap();
    let older = text.lines().filter(|line| !line.starts_with('#'));
    fs::write(&file, older.collect::<Vec<_>>().join("\n")).unwrap();
    fs::rename(home.join("n1"), home.join("moved")).unwrap();

    let refused = run(home, &["serve", "--config", "moved/node.toml"]);
    assert_eq!(refused.status.code(), Some(2), "{}", stderr(&refused));
    let place = home.canonicalize().unwrap().join("moved");
    let advice = format!("set `data_dir = {place:?}`");
    assert!(stderr(&refused).contains(&advice), "{}", stderr(&refused));
}
