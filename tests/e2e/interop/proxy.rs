//! Outbound connections when an HTTP proxy (Tinyproxy) is the only route to outside servers.
//!
//! The node and the commands run in a network namespace. The outside servers listen on the test's own
//! loopback interface, which that namespace cannot reach. Tinyproxy runs beside those servers.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
};

use axum::Router;
use chancery_testing::{Process, free_port};
use chancery_tests::{
    agent::Agent,
    bucket::BucketServer,
    chancery::{binary, json, succeed, write_secret},
    cluster::Cluster,
    collector::Collector,
    https_server::HttpsServer,
    issuer::Issuer,
    network::{HARNESS, Namespaces, Network},
    until::until,
};

use crate::webhooks::KEY;

/// The error for a direct connection from the namespace to an outside server.
const UNREACHABLE: &str = "Connection refused";
/// The proxy variables that are set to empty values, to override inherited settings.
const PROXY_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"];

async fn start_proxy(home: &Path, address: SocketAddr) -> Process {
    let (host, port) = (address.ip(), address.port());
    let configuration = format!("Listen {host}\nPort {port}\nBasicAuth test known\n");
    fs::write(home.join("proxy.conf"), configuration).unwrap();
    let mut command = Command::new("tinyproxy");
    command.args(["-d", "-c", "proxy.conf"]).current_dir(home);
    command.stdout(File::create(home.join("proxy.log")).unwrap());
    let proxy = Process::start(&mut command);
    until("the proxy listened", async || {
        TcpStream::connect(address).ok()
    })
    .await;
    proxy
}

struct Setup {
    cluster: Cluster,
    /// The command that enters the namespace.
    enter: Vec<String>,
    proxy_url: String,
}

impl Setup {
    /// A command in the namespace, without a proxy. Its words are separated by spaces.
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(&self.enter[0]);
        command
            .args(&self.enter[1..])
            .arg(binary())
            .args(words.split(' '));
        command.current_dir(self.cluster.path());
        command.envs(PROXY_VARIABLES.map(|name| (name, "")));
        command
    }

    /// Asserts that a command cannot connect directly, and then sets its `HTTPS_PROXY`.
    fn fails_without_proxy(&self, command: &mut Command) {
        let output = command.output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && said.contains(UNREACHABLE),
            "{said}"
        );
        command.env("HTTPS_PROXY", &self.proxy_url);
    }

    fn operate(&self, arguments: &[&str]) -> serde_json::Value {
        json(
            &self.cluster.path(),
            &[arguments, &["--profile", "profile"]].concat(),
        )
    }

    /// Starts a TLS front for a server, writes its root certificate to `file`, and returns its URL.
    async fn with_tls(&self, server: SocketAddr, needs_h2: bool, file: &str) -> String {
        let front = HttpsServer::bind().await;
        let url = front.url.clone();
        fs::write(self.cluster.path().join(file), &front.root).unwrap();
        front.forward_to(server, needs_h2);
        url
    }
}

fn assert_succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn all_outbound_connections_work_through_a_mandatory_proxy() {
    let Some(namespaces) = Namespaces::set_up() else {
        return chancery_testing::skip("no network namespaces here");
    };
    let address = SocketAddr::from((namespaces.address(HARNESS), free_port()));
    let enter = namespaces.enter(1);
    let cluster = Cluster::create_on(Network::Namespaces(namespaces), &[], |node| {
        let empty = PROXY_VARIABLES.map(|name| (name, "".into()));
        node.place().environment.extend(empty);
    })
    .await;
    let _proxy = start_proxy(&cluster.path(), address).await;
    let issuer = Issuer::start(&cluster.path());
    let proxy_url = format!("http://test:known@{address}");
    let mut setup = Setup {
        cluster,
        enter,
        proxy_url,
    };
    a_node_fetches_keys_and_exports_traces(&mut setup, &issuer).await;
    an_operator_signs_in(&setup, &issuer);
    a_backup_is_written_and_read(&setup).await;
    a_webhook_is_posted(&setup).await;
}

async fn a_node_fetches_keys_and_exports_traces(setup: &mut Setup, issuer: &Issuer) {
    let put = ["platform", "operators", "acme", "--issuer", &issuer.url];
    let trust = ["--roots", "issuer.pem", "--client-id", "chancery"];
    let rule = ["--people", "{email} groups=on-call role=auditor"];
    setup.operate(&[&put[..], &trust, &rule].concat());
    until("the node had failed to fetch the keys", async || {
        let listed = setup.operate(&["platform", "list"]);
        listed[0]["problem"]
            .as_str()?
            .contains(UNREACHABLE)
            .then_some(())
    })
    .await;

    let collector = Collector::start().await;
    let url = setup
        .with_tls(collector.address(), true, "collector.pem")
        .await;
    let roots = setup.cluster.path().join("collector.pem");
    let node = &mut setup.cluster.nodes[0];
    node.kill();
    let rest = fs::read_to_string(node.configuration()).unwrap();
    let all = format!("{rest}\n[traces]\ncollector = '{url}'\nratio = 1.0\n");
    fs::write(node.configuration(), all).unwrap();
    node.place().environment.extend([
        ("HTTPS_PROXY", setup.proxy_url.clone().into()),
        ("SSL_CERT_FILE", roots.into()),
        (
            "OTEL_EXPORTER_OTLP_HEADERS",
            "authorization=Bearer%20known".into(),
        ),
    ]);
    node.spawn();
    setup.cluster.settled(&[0]).await;
    until("the node had the keys", async || {
        (setup.operate(&["platform", "list"])[0]["keys"] != 0).then_some(())
    })
    .await;
    let agent = until("spans had come", async || collector.header("user-agent")).await;
    assert!(agent.starts_with("chancery/"), "{agent}");
    assert_eq!(collector.header("authorization").unwrap(), "Bearer known");
}

fn an_operator_signs_in(setup: &Setup, issuer: &Issuer) {
    let api = setup.cluster.nodes[0].api();
    let mut login = setup.command(&format!(
        "login --paste --profile ann --endpoint {api} --root profile/root.pem --output table"
    ));
    setup.fails_without_proxy(&mut login);
    login.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut login = login.spawn().unwrap();
    let mut said = BufReader::new(login.stderr.as_mut().unwrap()).lines();
    let page = said.nth(1).unwrap().unwrap();
    let address = issuer.sign_in_remotely(page.trim(), "ann+on-call");
    writeln!(login.stdin.as_mut().unwrap(), "{address}").unwrap();
    let output = login.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let who = json(&setup.cluster.path(), &["whoami", "--profile", "ann"]);
    assert_eq!(who["principal"], "operator:ann@acme.example");
}

async fn a_backup_is_written_and_read(setup: &Setup) {
    succeed(&setup.cluster.path(), &["backup", "key"]);
    let bucket = BucketServer::start("backups").await;
    let url = setup.with_tls(bucket.address(), false, "bucket.pem").await;
    let command = |words| {
        let mut command = setup.command(words);
        command.envs(bucket.environment());
        command.envs([("AWS_ENDPOINT_URL", &*url), ("SSL_CERT_FILE", "bucket.pem")]);
        command
    };
    let mut create = command("backup create s3://backups/one --for backup.pub --profile profile");
    setup.fails_without_proxy(&mut create);
    assert_succeeds(&mut create);
    assert!(bucket.file("backups", "one").exists());

    // An object store on plain HTTP uses a different proxy variable.
    let mut verify = command("backup verify s3://backups/one --key backup.key");
    assert_succeeds(
        verify
            .envs(bucket.environment())
            .env("HTTP_PROXY", &setup.proxy_url),
    );
}

async fn a_webhook_is_posted(setup: &Setup) {
    Agent::register(&setup.cluster, "billing").await;
    setup.operate(&["slow", "billing"]);
    let (home, receiver) = (setup.cluster.path(), HttpsServer::bind().await);
    fs::write(home.join("hook.pem"), &receiver.root).unwrap();
    write_secret(&home.join("hook.key"), KEY);
    let mut findings = setup.command(&format!(
        "findings --webhook {} --webhook-key hook.key --webhook-roots hook.pem --profile profile",
        receiver.url
    ));
    let (posted, mut posts) = tokio::sync::mpsc::unbounded_channel();
    receiver.serve(Router::new().fallback(async move || posted.send(()).unwrap()));
    assert_succeeds(findings.env("HTTPS_PROXY", &setup.proxy_url));
    posts.try_recv().unwrap();
}
