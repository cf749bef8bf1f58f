//! Nodes join with one-time tokens, and the operator needs to reach only one member.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use chancery_testing::Process;
use chancery_tests::{
    chancery::{Build, json, run, succeed},
    cluster::Cluster,
    network::{HARNESS, Namespaces, Subnet},
    node::LaunchOptions,
    preload::{WallClock, compile},
    until::until,
};
use serde_json::Value;

/// A command that keeps running. It is killed when this is dropped.
struct Running {
    child: Process,
    log: PathBuf,
}

impl Running {
    fn start(home: &Path, place: &LaunchOptions, line: &str) -> Self {
        let (file, log) = (tempfile::NamedTempFile::new_in(home).unwrap().keep()).unwrap();
        let child = Command::new("env")
            .args(&place.enter)
            .arg(Build::this().path())
            .args(line.split_whitespace())
            .current_dir(home)
            .envs(&place.environment)
            .env_remove("CHANCERY_PROFILE")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr::<File>(file)
            .spawn()
            .map(Process)
            .unwrap();
        Self { child, log }
    }

    /// Starts an operator's command, and returns the token that it prints.
    fn inviting(home: &Path, place: &LaunchOptions, line: &str) -> (Self, String) {
        let mut running = Self::start(home, place, line);
        let mut token = String::new();
        let mut stdout = BufReader::new(running.child.stdout.as_mut().unwrap());
        stdout.read_line(&mut token).unwrap();
        assert!(token.starts_with("chancery-join-"), "{}", running.said());
        (running, token)
    }

    /// Starts `join`. Its standard input stays open, like a terminal or a pipe from `invite`.
    fn joining(home: &Path, place: &LaunchOptions, options: &str, token: &str) -> Self {
        let mut running = Self::start(home, place, &format!("join --token - {options}"));
        let stdin = running.child.stdin.as_mut().unwrap();
        stdin.write_all(token.as_bytes()).unwrap();
        running
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    async fn says(&self, text: &str) {
        until(text, || async { self.said().contains(text).then_some(()) }).await;
    }

    async fn ends(&mut self, code: i32, text: &str) {
        let ended = || std::future::ready(self.child.try_wait().unwrap());
        let status = until("the command ended", ended).await;
        let said = self.said();
        assert_eq!(status.code(), Some(code), "{said}");
        assert!(said.contains(text), "{said}");
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// One field of each row that a command prints.
fn column(home: &Path, line: &str, field: &str) -> Vec<Value> {
    let rows = json(home, &words(line));
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row[field].clone()).collect()
}

fn members(home: &Path) -> Vec<Value> {
    column(home, "node list --profile profile", "name")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_without_ipv6_or_with_bindv6only_join_and_get_the_clusters_server_names() {
    let Some(network) = Namespaces::set_up() else {
        return chancery_testing::skip("no network namespaces here: no hosts without IPv6");
    };
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let home = directories[0].path();
    let mut nodes = Vec::new();
    for number in 1..=2 {
        network.connect(number);
        let host = format!("--name n{number} --host {}", network.address(number));
        let mut place = LaunchOptions {
            enter: network.enter(number),
            ..LaunchOptions::default()
        };
        let line = if number == 1 {
            let script = "echo 1 >/proc/sys/net/ipv6/bindv6only && exec \"$@\"";
            (place.enter).extend(["sh", "-c", script, "sh"].map(str::to_owned));
            format!(
                "init {host} --trust-domain example.org --operator alice \
                 --issuer-url https://id.test --profile profile"
            )
        } else {
            let library = chancery_tests::preload::compile("no_ipv6", home);
            place.environment.insert("LD_PRELOAD", library.into());
            format!("node invite {host} --profile profile")
        };
        let (mut operator, token) = Running::inviting(home, &LaunchOptions::default(), &line);
        let own = directories[usize::from(number)].path();
        nodes.push(Running::joining(own, &place, "--dir node --serve", &token));
        operator.ends(0, "has joined as node").await;
        let names = crate::server_names::dns_names(&own.join("node"));
        assert_eq!(names, ["id.test"]);
    }
    let second = format!("--profile profile --endpoint {}:7411", network.address(2));
    let standings = column(home, &format!("node list {second}"), "standing");
    assert_eq!(standings, ["voter"; 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_hosts_become_three_voters_in_six_commands() {
    let Some(network) = Namespaces::set_up() else {
        return chancery_testing::skip("no network namespaces here: no join across hosts");
    };
    let directories = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let home = directories[0].path();
    let mut nodes = Vec::new();
    for number in 1..=3 {
        network.connect(number);
        let host = network.address(number);
        let line = if number == 1 {
            format!(
                "init --name n1 --host {host} --trust-domain example.org --operator alice \
                 --issuer-url https://{host}:7411 --profile profile"
            )
        } else {
            // The operator's machine can reach only the first host.
            network.cut(HARNESS, number);
            format!("node invite --name n{number} --host {host} --profile profile")
        };
        let (mut operator, token) = Running::inviting(home, &LaunchOptions::default(), &line);
        let place = LaunchOptions {
            enter: network.enter(number),
            ..LaunchOptions::default()
        };
        let own = directories[usize::from(number)].path();
        nodes.push(Running::joining(own, &place, "--dir node --serve", &token));
        operator.ends(0, "has joined as node").await;
        assert!(!operator.said().contains("cannot issue certificates"));
        assert!(!nodes.last().unwrap().said().contains(token.trim()));
    }
    let first = format!("--profile profile --endpoint {}:7411", network.address(1));
    let standings = column(home, &format!("node list {first}"), "standing");
    assert_eq!(standings, ["voter"; 3]);
    let renewed = column(home, &format!("node renew --all {first}"), "name");
    assert_eq!(renewed, ["n1", "n2", "n3"]);

    // An issuing CA without a certificate would be a finding, too.
    let doctor = |options: &str| {
        let output = run(home, &words(&format!("doctor --output json {options}")));
        let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        let what = |it: &Value| format!("{} {}", it["node"], it["what"]);
        let of_machine = |it: &String| it.contains("disk") || it.contains("Raft log takes");
        let findings = findings.iter().map(what).filter(|it| !of_machine(it));
        findings.collect::<Vec<_>>().join("\n")
    };
    assert_eq!(doctor(&first), "");
    let listed = doctor("--profile profile");
    assert!(listed.contains(r#""n2" "the node is running"#), "{listed}");
    drop(nodes.pop());
    let lost = doctor(&first);
    assert!(lost.contains("the request to node 3"), "{lost}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reused_expired_or_altered_token_admits_nobody() {
    let cluster = Cluster::of(1).await;
    let (home, here, subnet) = (cluster.path(), LaunchOptions::default(), Subnet::lease());
    let host = subnet.address(1);
    let invite =
        |name: &str| format!("node invite --name {name} --host {host} --learner --profile profile");
    let join = |place: &LaunchOptions, directory: &str, token: &str| {
        let options = format!("--dir {directory} --serve --admin-listen {host}:7413");
        Running::joining(&home, place, &options, token)
    };

    let (mut operator, used) = Running::inviting(&home, &here, &invite("n2"));
    let mut altered = used.clone();
    altered.replace_range(30..31, if &used[30..31] == "A" { "B" } else { "A" });
    join(&here, "altered", &altered).ends(2, "altered").await;
    assert!(!home.join("altered").exists());
    let node = join(&here, "n2", &used);
    operator.ends(0, "is a learner").await;
    drop(node);
    // A repeated invitation completes without its token, because the node already has its bundle.
    let (mut operator, unused) = Running::inviting(&home, &here, &invite("n2"));
    let restarted = join(&here, "n2", &format!("\r\n\"{}\"\r\n", unused.trim()));
    operator.ends(0, "has joined as node 2").await;
    restarted.says("the join token was not used").await;
    drop(restarted);

    // The used token is presented at its own address, while the operator expects another node there.
    let mut place = LaunchOptions::default();
    let clock = WallClock::of(&mut place, &compile("clock", &home), &home.join("clock"));
    let (mut operator, late) = Running::inviting(&home, &place, &invite("n3"));
    let copy = join(&here, "copy", &used);
    operator.says("has a different or expired join token").await;
    drop(copy);

    // The operator's clock decides, whatever that of the node says.
    clock.set(Duration::from_secs(15 * 60), true);
    let waiting = join(&here, "late", &late);
    operator.ends(3, "the join token expired").await;
    drop(waiting);
    join(&place, "late", &late).ends(3, "has expired").await;
    assert_eq!(members(&home), ["n1", "n2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_invitation_waits_for_two_person_approval() {
    let cluster = Cluster::of(1).await;
    let (home, here, subnet) = (cluster.path(), LaunchOptions::default(), Subnet::lease());
    let as_operator = |line: &str| succeed(&home, &words(&format!("{line} --profile profile")));
    for (name, role) in [("anna", "admin"), ("ben", "admin"), ("eve", "auditor")] {
        as_operator(&format!("operator key {name}"));
        as_operator(&format!(
            "operator add {name} --role {role} --public-key {name}/identity.pub"
        ));
    }
    as_operator("settings set --second-person true");
    let host = subnet.address(1);
    let invite = format!("node invite --name n2 --host {host} --ca ca --profile");

    let by_auditor = run(&home, &words(&format!("{invite} eve")));
    assert_eq!(by_auditor.status.code(), Some(3));
    assert_eq!(by_auditor.stdout, b"", "only an admin gets a token");

    for (decision, code, outcome) in [("--decline", 3, "declined"), ("", 0, "is a voter")] {
        let (mut operator, token) = Running::inviting(&home, &here, &format!("{invite} profile"));
        let options = format!("--dir n2 --serve --admin-listen {host}:7413");
        let node = Running::joining(&home, &here, &options, &token);
        node.says("a second operator must approve").await;
        assert_eq!(members(&home), ["n1"]);
        let pending = column(&home, "approve --profile anna", "number");
        let approve = format!("approve {} {decision} --profile anna", pending[0]);
        succeed(&home, &words(&approve));
        operator.ends(code, outcome).await;
    }
}
