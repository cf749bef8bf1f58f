//! Suspensions and revocations succeed despite an isolated node, an exhausted connection limit, an
//! overlong reason or a temporary loss of quorum. Safeguards prevent lifting a suspension, or
//! removing the last responder, by accident.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use chancery_client::{Client, Error, Identity, RetryPolicy, meta, v1};
use chancery_credential::{TokenId, UnverifiedToken};
use chancery_tests::{
    agent::{Agent, mint},
    chancery::{STOPS, binary, json, run, succeed},
    cluster::{Cluster, long_retries},
    enrolment::{keyless_agent, secret},
    node::LaunchOptions,
    preload::{WallClock, compile},
    until::until,
};
use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use v1::revoke_request::Credential;

const REFUSED: i32 = 3;
const OUTAGE: i32 = 4;
const UNKNOWN: i32 = 5;

/// Appends the first operator's `--profile` option to the arguments.
fn as_root<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--profile", "profile"]].concat()
}

/// The error output of a command.
fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a command that must be refused, and returns the JSON error.
fn refusal(home: &Path, arguments: &[&str]) -> Value {
    let output = run(home, &[arguments, &["--output", "json"]].concat());
    assert_eq!(output.status.code(), Some(REFUSED), "{}", stderr(&output));
    serde_json::from_slice::<Value>(&output.stderr).unwrap()["error"].clone()
}

fn issuer_of(token: &str) -> u32 {
    let token = UnverifiedToken::parse(token).unwrap();
    token.claims().jti.issuer().0
}

/// An isolated node does not know the newest signing key and the newest agent. It does not claim
/// that they do not exist.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_fails_over_from_an_isolated_node_that_lacks_the_tokens_signing_key() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let agent = Agent::register(&cluster, "leaked").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let isolated = (leader + 1) % 3;
    let number = |position: usize| u8::try_from(position + 1).unwrap();
    for other in (0..3).filter(|other| *other != isolated) {
        cluster.network().cut(number(isolated), number(other));
        cluster.network().cut(number(other), number(isolated));
    }

    let newcomer = Agent::unregistered("newcomer", chancery_tests::agent::OWNER);
    let operator = cluster.client(&[leader], Some(cluster.operator_identity()), long_retries());
    chancery_tests::agent::register(&operator, newcomer.spec())
        .await
        .unwrap();
    let isolated_policy = |deadline| RetryPolicy {
        deadline,
        try_timeout: Duration::from_secs(3),
        ..RetryPolicy::default()
    };
    let policy = isolated_policy(Duration::from_secs(4));
    let isolated_client = cluster.client(&[isolated], Some(cluster.operator_identity()), policy);
    let get = v1::GetRequest {
        id: newcomer.id.clone(),
        ..v1::GetRequest::default()
    };
    assert_unavailable(isolated_client.get_agent(get).await);

    let api = cluster.nodes[leader].api();
    let rotate = ["epoch", "rotate", "--emergency", "--endpoint", &api];
    let before = issuer_of(&mint(&agent.at(&cluster, &[leader])).await.unwrap().token);
    succeed(&cluster.path(), &as_root(&rotate));
    let leaked = until("the leader signed with a new key", || async {
        let minted = mint(&agent.at(&cluster, &[leader])).await.ok()?;
        (issuer_of(&minted.token) != before).then_some(minted)
    })
    .await;

    let request = v1::RevokeRequest {
        meta: meta("leaked").unwrap(),
        credential: Some(Credential::Token(leaked.token.clone())),
    };
    let revoke = request.clone();
    assert_unavailable(isolated_client.revoke_token(revoke).await);
    let others = (0..3).filter(|other| *other != isolated);
    let order: Vec<usize> = [isolated].into_iter().chain(others).collect();
    let everywhere = cluster.client(&order, Some(cluster.operator_identity()), long_retries());
    let revoked = everywhere.revoke_token(request).await.unwrap();
    assert_eq!(revoked.token_id, leaked.token_id);
}

/// Asserts that the node was unavailable instead of refusing, so that the SDK tries the next node.
fn assert_unavailable<T: std::fmt::Debug>(answer: Result<T, Error>) {
    match answer {
        Err(Error::Unavailable { .. } | Error::Unknown { .. }) => {}
        answer => panic!("an isolated node answered {answer:?}"),
    }
}

fn revoke_by_id(id: &str) -> Vec<&str> {
    as_root(&["token", "revoke", "--reason", "a test", "--id", id])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_by_token_id_reports_the_signing_key_and_fails_if_that_key_is_unknown() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "leaked").await;
    let minted = mint(&agent.at(&cluster, &[0])).await.unwrap();
    let id: TokenId = minted.token_id.parse().unwrap();
    let mut bytes = *id.as_bytes();
    bytes[15] ^= 1;
    let mistyped = TokenId::from_bytes(bytes).to_string();

    let answer = json(&home, &revoke_by_id(&mistyped));
    assert_eq!(answer["issuer"]["number"], issuer_of(&minted.token));
    assert_eq!(
        (&answer["issuer"]["node"], &answer["issuer"]["epoch"]),
        (&1.into(), &1.into())
    );
    assert!(answer["issuer"]["expired_by"].is_string(), "{answer}");
    let words = stderr(&run(&home, &revoke_by_id(&mistyped)));
    assert!(words.contains("keeps no list of token IDs"), "{words}");
    assert!(words.contains("chancery records find"), "{words}");

    // A token id of an unknown signing key is refused.
    bytes[0] ^= 0x40;
    let unknown = TokenId::from_bytes(bytes).to_string();
    let error = refusal(&home, &revoke_by_id(&unknown));
    assert_eq!(error["reason"], "ISSUER_UNKNOWN");
}

/// Adds an operator, whose profile has the same name.
fn add_operator(home: &Path, name: &str, roles: &[&str], further: &[&str]) {
    succeed(home, &as_root(&["operator", "key", name]));
    let key = format!("{name}/identity.pub");
    let mut add = vec!["operator", "add", name, "--public-key", &key];
    for role in roles {
        add.extend(["--role", role]);
    }
    add.extend(further);
    succeed(home, &as_root(&add));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registrar_cannot_move_an_agent_away_from_a_suspended_owner() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let home = cluster.path();
    let command = |arguments: &[&str]| succeed(&home, &as_root(arguments));
    add_operator(&home, "clerk", &["registrar"], &[]);
    for owner in ["red", "blue"] {
        command(&["owner", "add", owner]);
    }
    let agent = Agent::register_for(&cluster, "stopped", "red").await;
    command(&["suspend", "owner", "red", "--reason", "a break-in"]);

    let update = |profile: &'static str, owner: &'static str| {
        let id: &'static str = agent.id.clone().leak();
        vec![
            "agent",
            "update",
            id,
            "--owner",
            owner,
            "--profile",
            profile,
        ]
    };
    let error = refusal(&home, &update("clerk", "blue"));
    assert_eq!(error["reason"], "AGENT_HELD_DOWN");
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("owner red is suspended"), "{message}");
    let next = error["next"].as_str().unwrap();
    assert!(next.contains("responder"), "{next}");
    let minted = mint(&agent.at(&cluster, &[0])).await;
    assert_eq!(minted.unwrap_err().reason(), Some("OWNER_SUSPENDED"));

    // The registrar may make other changes.
    let describe = ["--description", "looked at"];
    succeed(&home, &[&update("clerk", "red")[..], &describe].concat());
    // An operator who may resume the owner may also move the agent, and the output names the
    // consequence.
    let answer = json(&home, &update("profile", "blue"));
    assert_eq!(
        answer["no_longer_suspended_by"],
        serde_json::json!(["owner red"])
    );
    mint(&agent.at(&cluster, &[0])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_responder_is_removed_only_with_an_explicit_option() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let home = cluster.path();
    let command = |arguments: &[&str]| succeed(&home, &as_root(arguments));
    add_operator(&home, "guard", &["responder"], &[]);
    add_operator(&home, "visitor", &["responder"], &["--expires", "30d"]);
    add_operator(&home, "clerk", &["registrar"], &[]);
    // `guard` remains as a responder.
    command(&["operator", "update", "root", "--role", "admin"]);

    let remove = |name: &'static str| vec!["operator", "remove", name, "--reason", "a test"];
    let refusal = |arguments: &[&str]| refusal(&home, &as_root(arguments));
    for removal in [
        remove("guard"),
        vec!["operator", "update", "guard", "--role", "auditor"],
        vec!["operator", "update", "guard", "--expires", "1d"],
    ] {
        let error = refusal(&removal);
        assert_eq!(error["reason"], "LAST_RESPONDER", "{removal:?}");
        let next = error["next"].as_str().unwrap();
        assert!(next.contains("--leave-no-responder"), "{next}");
    }
    command(&remove("clerk"));
    command(&[&remove("guard")[..], &["--leave-no-responder"]].concat());
    // A responder whose registration expires can also be the last one.
    assert_eq!(refusal(&remove("visitor"))["reason"], "LAST_RESPONDER");
    // It can be removed once there is another one, whose registration also expires.
    add_operator(&home, "next", &["responder"], &["--expires", "60d"]);
    command(&remove("visitor"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_over_its_connection_limit_can_still_suspend() {
    /// More connections than a node accepts from one operator.
    const MANY: usize = 270;
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let mut open: Vec<Client> = Vec::new();
    while open.len() < MANY {
        let more: Vec<Client> = (0..30).map(|_| cluster.operator()).collect();
        let requests = more.iter().map(|client| async move {
            let request = v1::StatusRequest::default();
            client.status(request).await.unwrap();
        });
        join_all(requests).await;
        open.extend(more);
    }
    let list = run(&home, &as_root(&["owner", "list", "--timeout", "8s"]));
    assert_eq!(list.status.code(), Some(OUTAGE), "{}", stderr(&list));
    assert!(
        stderr(&list).contains("open connections"),
        "{}",
        stderr(&list)
    );
    let suspend = [
        "suspend",
        "everything",
        "--reason",
        "a test",
        "--timeout",
        "20s",
    ];
    let suspended = json(&home, &as_root(&suspend));
    assert_eq!(suspended["committed"]["state"], "enforced");
    drop(open);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_with_a_long_reason_succeeds_with_a_shortened_reason() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let home = cluster.path();
    for length in [300, 50_000] {
        let reason = "ü".repeat(length);
        let suspend = as_root(&["suspend", "everything", "--reason", &reason]);
        let suspended = run(&home, &suspend);
        assert!(suspended.status.success(), "{}", stderr(&suspended));
        assert!(
            stderr(&suspended).contains("reason"),
            "{}",
            stderr(&suspended)
        );
        let history = json(
            &home,
            &as_root(&["history", "--command", "SUSPEND", "--limit", "1"]),
        );
        let recorded = history[0]["reason"].as_str().unwrap();
        let beginning = recorded.trim_end_matches('…');
        assert!(
            beginning.len() > 500 && reason.starts_with(beginning),
            "{recorded}"
        );
    }
    let long = "ü".repeat(300);
    let other = refusal(&home, &as_root(&["epoch", "rotate", "--reason", &long]));
    assert!(
        other["message"].as_str().unwrap().contains("600 bytes"),
        "{other}"
    );
}

/// A running command.
struct RunningCommand {
    process: Child,
    errors: PathBuf,
}

impl RunningCommand {
    fn new(home: &Path, name: &str, arguments: &[&str]) -> Self {
        Self::with(&LaunchOptions::default(), home, name, arguments)
    }

    fn with(options: &LaunchOptions, home: &Path, name: &str, arguments: &[&str]) -> Self {
        let errors = home.join(name);
        let process = Command::new(binary())
            .envs(&options.environment)
            .args(as_root(arguments))
            .current_dir(home)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(&errors).unwrap())
            .spawn()
            .unwrap();
        Self { process, errors }
    }

    fn stderr(&self) -> String {
        std::fs::read_to_string(&self.errors).unwrap()
    }

    /// Waits until the command prints a `waiting:` note.
    async fn await_waiting(&mut self) {
        until("it reported what it waits for", || {
            let ended = self.process.try_wait().unwrap();
            assert_eq!(ended, None, "it gave up: {}", self.stderr());
            let waits = self.stderr().contains("waiting: ").then_some(());
            async move { waits }
        })
        .await;
    }

    /// Waits for the command to exit, and returns its exit code and output.
    async fn ended(mut self) -> (Option<i32>, String) {
        let code = until("it ended", || {
            let ended = self.process.try_wait().unwrap();
            async move { ended }
        })
        .await
        .code();
        let output = self.process.wait_with_output().unwrap();
        let errors = std::fs::read_to_string(&self.errors).unwrap();
        (code, String::from_utf8(output.stdout).unwrap() + &errors)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_waits_for_a_quorum_and_is_then_carried_out() {
    let mut cluster = Cluster::of(2).await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "stopped").await;
    let suspend = ["suspend", "agent", &agent.id, "--reason", "a test"];
    let follower = 1 - cluster.leader(&[0, 1]).await;
    cluster.nodes[follower].kill();

    let mut command = RunningCommand::new(&home, "first", &suspend);
    command.await_waiting().await;
    // With `--timeout` the command ends by then.
    let brief = run(
        &home,
        &as_root(&[&suspend[..], &["--timeout", "1s"]].concat()),
    );
    let code = brief.status.code();
    assert!(matches!(code, Some(OUTAGE | UNKNOWN)), "{}", stderr(&brief));
    cluster.spawn(follower);
    let (code, output) = command.ended().await;
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("enforced"), "{output}");
    let notes = output.matches("waiting: ").count();
    assert!(
        notes <= 5,
        "it reports only what is new, not each retry: {output}"
    );
    let minted = mint(&agent.at(&cluster, &[0])).await;
    assert_eq!(minted.unwrap_err().reason(), Some("AGENT_SUSPENDED"));
}

/// The command line for each command that is declared as a stop. A new stop fails this function.
async fn every_stop(cluster: &mut Cluster) -> Vec<(&'static str, String)> {
    let pool = "pool create web --secret secret --ca ca --network 10.0.0.0/8 --max-size 1";
    succeed(&cluster.path(), &as_root(&Vec::from_iter(pool.split(' '))));
    let learner = cluster.join().await + 1;
    let agent = Agent::register(cluster, "billing").await;
    let token = mint(&agent.at(cluster, &[0])).await.unwrap();
    let enrolment = secret(cluster, &keyless_agent(cluster, "deployment").await).await;
    let process = cluster.client(&[0], Some(Identity::generate().unwrap()), long_retries());
    let instance = process.enrol(&enrolment, "a pod").await.unwrap().number;
    let line = |name| match name {
        "SUSPEND" => "suspend agent billing".to_owned(),
        "REVOKE_HELD" => "revoke agent billing".to_owned(),
        "REVOKE_TOKEN" => format!("token revoke --id {}", token.token_id),
        "REVOKE_ISSUER" => format!("epoch revoke --issuer {}", issuer_of(&token.token)),
        "REVOKE_EPOCH" => "epoch revoke --epoch 1".to_owned(),
        "REVOKE_NODE" => format!("node remove {learner} --compromised"),
        "END_INSTANCE" => format!("agent end-instance {instance}"),
        "REMOVE_POOL" => "pool remove web --compromised".to_owned(),
        name => panic!("{name} is a stop, so add its command line here"),
    };
    Vec::from(STOPS.map(|name| (name, line(name) + " --reason test")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_stop_gets_through_an_outage_and_an_overload_from_a_machine_with_a_wrong_clock() {
    /// Several times as many ordinary writes as a leader admits at once.
    const WRITERS: usize = 200;
    let mut cluster = Cluster::of(2).await;
    let (home, stops) = (cluster.path(), every_stop(&mut cluster).await);
    let mut machine = LaunchOptions::default();
    let clock = WallClock::of(&mut machine, &compile("clock", &home), &home.join("offset"));
    clock.set(Duration::from_secs(3_600), true);
    let follower = 1 - cluster.leader(&[0, 1]).await;
    cluster.nodes[follower].kill();

    let operator = cluster.operator();
    let overload = tokio::spawn(join_all((0..WRITERS).map(move |writer| {
        let operator = operator.clone();
        async move {
            for number in 0..u32::MAX {
                let agent = Agent::unregistered(&format!("load-{writer}-{number}"), "payments");
                drop(chancery_tests::agent::register(&operator, agent.spec()).await);
            }
        }
    })));
    let mut commands = Vec::from_iter(stops.iter().map(|(name, line)| {
        RunningCommand::with(&machine, &home, name, &Vec::from_iter(line.split(' ')))
    }));
    for command in &mut commands {
        command.await_waiting().await;
    }
    cluster.spawn(follower);
    for (command, (name, _)) in commands.into_iter().zip(&stops) {
        let (code, output) = command.ended().await;
        assert_eq!(code, Some(0), "{name}: {output}");
    }
    overload.abort();
    for (name, _) in stops {
        let history = json(&home, &as_root(&["history", "--command", name]));
        assert_ne!(history.as_array().unwrap().len(), 0, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_suspension_reports_how_to_send_it_again() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    cluster.nodes[0].kill();
    let suspend = ["suspend", "everything", "--reason", "a test"];
    let mut command = RunningCommand::new(&home, "given-up", &suspend);
    command.await_waiting().await;
    kill_process(Pid::from_child(&command.process), Signal::INT).unwrap();
    let (code, output) = command.ended().await;
    assert_eq!(code, Some(UNKNOWN), "{output}");
    let id = output.split("--request-id ").nth(1).unwrap();
    let id = id.split('`').next().unwrap();

    cluster.start(0).await;
    let again = [&suspend[..], &["--request-id", id]].concat();
    let suspended = json(&home, &as_root(&again));
    assert_eq!(suspended["committed"]["state"], "enforced");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifting_another_operators_suspension_needs_force_and_indirect_resumes_are_audited() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    Agent::register(&cluster, "billing").await;
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    for line in [
        "operator key bob --profile profile",
        "operator add bob --role responder --public-key bob/identity.pub --profile profile",
        "suspend agent billing --reason stolen --profile bob",
        "suspend agent billing --reason maintenance --profile profile",
    ] {
        succeed(&home, &words(line));
    }
    let resume = as_root(&words("resume agent billing --reason done"));
    let refused = refusal(&home, &resume);
    assert_eq!(refused["reason"], "SUSPENDED_BY_OTHERS");
    assert!(
        refused["message"].as_str().unwrap().contains("stolen"),
        "{refused}"
    );
    let resumed = json(&home, &[&resume[..], &["--force"]].concat());
    assert_eq!(resumed["lifted"][0]["actor"], "operator:bob");

    assert!(json(&home, &resume)["warning"].is_string());

    // Moving an agent away from a suspended owner is a resumption in the audit log.
    for line in [
        "owner add support",
        "suspend owner payments --reason audit",
        "agent update billing --owner support --reason moved",
    ] {
        succeed(&home, &as_root(&words(line)));
    }
    let resumptions = json(&home, &as_root(&words("history --command RESUME"))).to_string();
    assert!(
        resumptions.contains("RESUME owner:payments"),
        "{resumptions}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_aliases_work_and_a_misspelt_subject_kind_suspends_nothing() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    let line = |line: &'static str| as_root(&line.split(' ').collect::<Vec<_>>());
    // `agent resume everything` is about an agent of that name.
    for name in ["billing", "everything"] {
        Agent::register(&cluster, name).await;
    }
    for (command, shown, is_suspended) in [
        ("suspend billing --reason x", "agent show billing", true),
        ("resume billing --reason x", "agent show billing", false),
        ("revoke billing --reason x", "agent show billing", false),
        ("agent suspend everything", "agent get everything", true),
        (
            "agent resume everything --reason x",
            "agent get everything",
            false,
        ),
    ] {
        succeed(&home, &line(command));
        assert_eq!(
            json(&home, &line(shown))["suspended"],
            is_suspended,
            "{command}"
        );
    }
    let misspelt = refusal(&home, &line("suspend everthing --reason x"));
    assert_eq!(misspelt["reason"], "AGENT_UNKNOWN");
    assert_eq!(
        run(&home, &line("suspend ownr payments --reason x"))
            .status
            .code(),
        Some(2)
    );
    let suspensions = json(&home, &line("audit --command SUSPEND"));
    assert_eq!(suspensions.as_array().unwrap().len(), 2, "{suspensions}");
    assert_eq!(json(&home, &line("status"))[0]["node"], 1);
    assert_eq!(
        run(&home, &["version"]).stdout,
        run(&home, &["--version"]).stdout
    );
}
