//! boto3 and the AWS CLI work unmodified under `agent run`, against moto with signature checking on.
//!
//! The test runs in a network namespace that has only loopback, so no client can reach AWS.

use std::{
    fs,
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
};

use aho_corasick::AhoCorasick;
use chancery_connection::assertion_audience;
use chancery_testing::free_port;
use chancery_tests::{
    cluster::{Cluster, ISSUER},
    gateway::{Deployment, Process, Program, Upstream},
    interop::tool,
    until::until,
};
use serde_json::Value;

use super::{
    runner::{Clients, is_isolated, program, text},
    secret_search::{decrypted_backup, files_with, is_in_memory},
};

const HOSTS: [&str; 3] = [
    "s3.eu-west-1.amazonaws.com",
    "sts.eu-west-1.amazonaws.com",
    "iam.amazonaws.com",
];
const ROLE: &str = "arn:aws:iam::123456789012:role/agents";
const SESSION: &str = "arn:aws:sts::123456789012:assumed-role/agents/triage";
const TEST: [&str; 4] = ["connection", "test", "aws", "--agent=triage"];
const REFUSED: &str = "CREDENTIAL_CALL_REFUSED";

/// A mock AWS server (`aws_server.py`), which trusts the OIDC documents in its `published`
/// directory.
pub(super) struct Moto {
    _process: Process,
    directory: tempfile::TempDir,
    pub(super) port: u16,
}

impl Moto {
    pub(super) fn start(upstream: &Upstream) -> Self {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
        for (file, pem) in [
            ("server.pem", &upstream.certificate),
            ("server.key", &upstream.key),
            ("root.pem", &upstream.root),
        ] {
            fs::write(directory.path().join(file), pem).unwrap();
        }
        let mut command = python(directory.path(), "aws_server.py", port);
        command.args(["server.pem", "server.key", ISSUER]);
        command.args([&assertion_audience("aws"), "published"]);
        let _process = Process(command.spawn().unwrap());
        Self {
            _process,
            directory,
            port,
        }
    }

    fn lines(&self, file: &str) -> Vec<Value> {
        let lines = fs::read_to_string(self.directory.path().join(file)).unwrap();
        lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Every secret key, session token and assertion so far.
    fn secrets(&self) -> AhoCorasick {
        let sessions = self.lines("sessions.jsonl");
        let secrets = sessions.iter().flat_map(|session| {
            ["SecretAccessKey", "SessionToken", "token"].map(|name| session[name].as_str().unwrap())
        });
        AhoCorasick::new(secrets).unwrap()
    }

    fn assert_refuses_forgeries(&self) {
        let mut control = python(self.directory.path(), "aws_control.py", self.port);
        assert!(control.arg("root.pem").status().unwrap().success());
    }
}

fn python(directory: &Path, file: &str, port: u16) -> Command {
    let mut command = Command::new(tool("gateway/python/bin/python"));
    command.arg(program(file)).arg(port.to_string());
    command
        .current_dir(directory)
        .env_clear()
        .env("HOME", directory);
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

pub(super) async fn deploy(upstream: Upstream, port: u16) -> Deployment {
    let mappings = HOSTS.map(|host| format!("--connect-to={host}:443=127.0.0.1:{port}"));
    let flags: Vec<_> = mappings
        .iter()
        .map(String::as_str)
        .chain(["--log=debug"])
        .collect();
    let deployment = Deployment::with_upstream(Cluster::of(1).await, upstream, 1, &flags).await;
    let role = format!("--set=role-arn={ROLE}");
    let options = [
        "--preset=aws",
        "--set=region=eu-west-1",
        &role,
        "--add-host=iam.amazonaws.com",
    ];
    deployment
        .add_connection_without_secret("aws", &options)
        .await;
    until("moto listened", || async {
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()
    })
    .await;
    deployment
}

/// Starts `discovery publish --watch`. `connection test` fails before that, and succeeds afterwards.
pub(super) async fn publish(deployment: &Deployment, moto: &Moto) -> Process {
    let unpublished = deployment.run(&TEST);
    let printed = String::from_utf8([unpublished.stdout, unpublished.stderr].concat()).unwrap();
    assert!(!unpublished.status.success(), "{printed}");
    assert!(printed.contains("InvalidIdentityToken"), "{printed}");
    let published = moto.directory.path().join("published");
    let mut publish = deployment.command(&["discovery", "publish", text(&published), "--watch"]);
    let publisher = Process(publish.spawn().unwrap());
    let tested = until("moto accepted an assertion", || async {
        Some(deployment.run(&TEST)).filter(|output| output.status.success())
    });
    let printed = String::from_utf8(tested.await.stdout).unwrap();
    assert!(printed.contains("session named `triage`"), "{printed}");
    publisher
}

fn boto3(clients: &mut Clients<'_>) {
    let (python, file) = (tool("gateway/python/bin/python"), program("aws_client.py"));
    let [first, second, third] = ["AssumeRole", "GetSessionToken", "CreateAccessKey"]
        .map(|action| format!("{action} {REFUSED}"));
    clients.run(
        &[text(&python), text(&file)],
        true,
        &[SESSION, &first, &second, &third],
    );
}

fn cli(clients: &mut Clients<'_>, aws: &str) {
    let copy = r#"echo 'Hello, agent' >note && "$0" s3 cp note 's3://reports/a café.txt' &&
        "$0" s3 cp 's3://reports/a café.txt' - && "$0" s3 ls s3://reports/"#;
    clients.run(
        &["sh", "-c", copy, aws],
        true,
        &["Hello, agent", "41943040 large"],
    );
    let role = format!("--role-arn={ROLE}");
    for call in [
        &[aws, "sts", "assume-role", &role, "--role-session-name=mine"][..],
        &[aws, "sts", "get-session-token"],
        &[aws, "iam", "create-access-key", "--user-name=federation"],
    ] {
        clients.run(call, false, &[REFUSED]);
    }
}

/// Asserts that no secret appears outside the gateway. Each search has a positive control.
fn assert_secrets_stayed_in_the_gateway(
    deployment: &Deployment,
    running: &Program,
    secrets: &AhoCorasick,
) {
    let (role, home) = (AhoCorasick::new([ROLE]).unwrap(), deployment.cluster.path());
    assert!(running.environment.contains_key("AWS_SECRET_ACCESS_KEY"));
    assert!(!running.environment.values().any(|it| secrets.is_match(it)));
    // The directory has the agent's files, the gateway's, all logs, and the node's data.
    assert!(!files_with(&role, &home).is_empty());
    assert_eq!(files_with(secrets, &home), [] as [PathBuf; 0]);
    assert!(is_in_memory(secrets, deployment.gateways[0].pid().unwrap()));
    assert!(!is_in_memory(secrets, running.pid()));
    let backup = decrypted_backup(deployment);
    assert!(role.is_match(&backup) && !secrets.is_match(&backup));
}

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn aws_clients_work_with_a_session_that_only_the_gateway_has() {
    if !is_isolated() {
        return;
    }
    let upstream = Upstream::start();
    let moto = Moto::start(&upstream);
    let deployment = deploy(upstream, moto.port).await;
    let agent = deployment.agent("triage", &["connection:aws ANY /"]).await;

    let _publisher = publish(&deployment, &moto).await;

    let (aws, mut clients) = (
        tool("gateway/python/bin/aws"),
        Clients::new(&deployment, "triage"),
    );
    boto3(&mut clients);
    cli(&mut clients, text(&aws));
    let running = Program::of_agent(&deployment, "triage");
    let list = [text(&aws), "s3", "ls", "s3://reports/"];
    clients.run_in(&running, &list, true, &["large"]);
    clients.assert_passed();

    for session in moto.lines("sessions.jsonl") {
        assert_eq!(session["name"], "triage");
        assert_eq!(session["sub"], agent.id);
    }
    let requests = moto.lines("requests.jsonl");
    for action in requests.iter().filter_map(|it| it["action"].as_str()) {
        assert!(
            ["AssumeRoleWithWebIdentity", "GetCallerIdentity"].contains(&action),
            "{action}"
        );
    }
    let secrets = moto.secrets();
    assert_secrets_stayed_in_the_gateway(&deployment, &running, &secrets);

    deployment.succeed(&["stop", "triage"]);
    clients.run_in(
        &running,
        &[&["env", "AWS_MAX_ATTEMPTS=1"][..], &list].concat(),
        false,
        &[],
    );
    assert!(!deployment.run(&TEST).status.success());
    assert_eq!(moto.lines("requests.jsonl"), requests);
    clients.finish(&secrets);
    moto.assert_refuses_forgeries();
}
