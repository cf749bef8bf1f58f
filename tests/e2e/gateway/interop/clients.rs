//! Real API clients work unmodified under `agent run`, and no secret leaves the gateway.
//!
//! The clients use the providers' real host names. The test therefore runs in a network namespace
//! that has only loopback, so that a client which ignores the proxy reaches nothing.

use std::{
    fs,
    io::Write,
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use aho_corasick::AhoCorasick;
use chancery_testing::{free_port, skip};
use chancery_tests::{
    cluster::Cluster,
    gateway::{Deployment, Process, Program, Upstream},
    interop::tool,
    until::until,
};

use super::{
    providers::{self, ANTHROPIC_KEY, GITHUB_TOKEN, OPENAI_KEY, SLACK_TOKEN, git_credentials},
    runner::{Clients, is_isolated, program, text},
    secret_search::{decrypted_backup, files_with, is_in_memory},
};

pub(super) const MCP_KEY: &str = "mcp-1f7a5c93e8d2b064-secret";
const GRANTS: [&str; 5] = [
    "connection:openai POST /v1/chat/completions",
    "connection:anthropic POST /v1/messages",
    "connection:github GET /repos/acme/ /acme/app.git/info/refs POST /acme/app.git/git-upload-pack",
    "connection:slack POST /api/chat.postMessage",
    "connection:docs tool=search(limit<=10)",
];

pub(super) fn start_mcp_server(directory: &Path, upstream: &Upstream, port: u16) -> Process {
    fs::write(directory.join("server.pem"), &upstream.certificate).unwrap();
    fs::write(directory.join("server.key"), &upstream.key).unwrap();
    let mut command = Command::new(tool("gateway/python/bin/python"));
    command.arg(program("mcp_server.py")).current_dir(directory);
    command.args([&port.to_string(), "server.pem", "server.key"]);
    let mut server = Process(command.stdin(Stdio::piped()).spawn().unwrap());
    let mut input = server.0.stdin.take().unwrap();
    input.write_all(MCP_KEY.as_bytes()).unwrap();
    server
}

impl Clients<'_> {
    fn python(&mut self) {
        let python = tool("gateway/python/bin/python");
        for (file, refusals) in [
            ("openai_client.py", OPENAI_REFUSAL),
            ("anthropic_client.py", ANTHROPIC_REFUSAL),
            (
                "slack_client.py",
                &["connection:slack tool=chat.delete(channel=C1)"],
            ),
            ("mcp_client.py", MCP_REFUSALS),
        ] {
            let file = program(file);
            self.run(&[text(&python), text(&file)], true, refusals);
        }
    }

    fn node(&mut self, node: &Path) {
        let directory = self.deployment.cluster.path();
        let modules = tool("gateway/javascript/node_modules");
        std::os::unix::fs::symlink(modules, directory.join("node_modules")).unwrap();
        for (file, refusals) in [
            ("openai.mjs", OPENAI_REFUSAL),
            ("anthropic.mjs", ANTHROPIC_REFUSAL),
            ("mcp.mjs", MCP_REFUSALS),
        ] {
            fs::copy(program(file), directory.join(file)).unwrap();
            self.run(&[text(node), file], true, refusals);
        }
        fs::remove_file(directory.join("node_modules")).unwrap();
    }

    fn gh(&mut self, gh: &Path) {
        let list = [text(gh), "api", "repos/acme/app/issues", "--jq=.[].title"];
        self.run(&list, true, &["Hello, agent"]);
        let delete = [text(gh), "api", "repos/acme/app", "--method=DELETE"];
        let refusal = [
            "gh: Chancery: ",
            "connection:github tool=admin.repository(repo=acme/app)",
        ];
        self.run(&delete, false, &refusal);
    }

    fn git(&mut self) {
        let clone = "git clone https://github.com/acme/app.git && cat app/README";
        self.run(&["sh", "-c", clone], true, &["Hello, agent"]);
        let other = ["git", "clone", "https://github.com/acme/other.git"];
        let refusal = "connection:github tool=contents.read(repo=acme/other)";
        self.run(&other, false, &[refusal]);
        let push = ["git", "-C", "app", "push", "origin", "main:topic"];
        let refusal = "connection:github tool=contents.write(branch=topic,repo=acme/app)";
        self.run(&push, false, &[refusal]);
        let requests = self.deployment.upstream.requests();
        assert!(
            !requests
                .iter()
                .any(|it| it.target.ends_with("/git-receive-pack"))
        );
        self.deployment.succeed(&["allow", "agent", refusal]);
        self.run(&push, true, &["[new branch]"]);
    }

    fn curl(&mut self) {
        let curl = r#"curl --silent --show-error --fail-with-body \
            --header "Authorization: Bearer $GITHUB_TOKEN" "https://api.github.com$0""#;
        self.run(
            &["sh", "-c", curl, "/repos/acme/headers"],
            true,
            &["Bearer "],
        );
        let refusal = ["connection:github GET /other"];
        self.run(&["sh", "-c", curl, "/other"], false, &refusal);
    }
}

const OPENAI_REFUSAL: &[&str] = &["connection:openai tool=models.list"];
const ANTHROPIC_REFUSAL: &[&str] = &["connection:anthropic tool=models.list"];
const MCP_REFUSALS: &[&str] = &["Chancery: ", "search", "erase"];

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn real_clients_work_unmodified_and_no_secret_leaves_the_gateway() {
    if !is_isolated() {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    providers::create_repository(outside.path());
    let upstream = Upstream::serving(providers::router(outside.path()));
    let port = free_port();
    let _mcp_server = start_mcp_server(outside.path(), &upstream, port);
    let mapping = format!("--connect-to=mcp.test:443=127.0.0.1:{port}");
    let flags = [&mapping, "--log=debug"];
    let deployment = Deployment::with_upstream(Cluster::of(1).await, upstream, 1, &flags).await;
    for (name, secret) in [
        ("openai", OPENAI_KEY),
        ("anthropic", ANTHROPIC_KEY),
        ("github", GITHUB_TOKEN),
        ("slack", SLACK_TOKEN),
    ] {
        deployment
            .add_connection(name, secret, &["--preset", name])
            .await;
    }
    let mcp = ["--preset=mcp", "--url=https://mcp.test/mcp"];
    deployment.add_connection("docs", MCP_KEY, &mcp).await;
    deployment.agent("agent", &GRANTS).await;
    until("the MCP server listened", || async {
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()
    })
    .await;

    let basic = git_credentials();
    let secrets = [
        OPENAI_KEY,
        ANTHROPIC_KEY,
        GITHUB_TOKEN,
        SLACK_TOKEN,
        MCP_KEY,
        &basic,
    ];
    let secrets = AhoCorasick::new(secrets).unwrap();
    let mut clients = Clients::new(&deployment, "agent");
    clients.curl();
    clients.git();
    clients.python();
    let conda = tool("gateway").join("conda/bin");
    if conda.exists() {
        clients.gh(&conda.join("gh"));
        clients.node(&conda.join("node"));
    } else {
        skip("gh and Node.js 24 are not installed: they need micromamba");
    }
    clients.finish(&secrets);
    assert_secrets_stayed_in_the_gateway(&deployment, &secrets);
}

/// Asserts that no secret appears outside the gateway. Each search has a positive control.
fn assert_secrets_stayed_in_the_gateway(deployment: &Deployment, secrets: &AhoCorasick) {
    let host = AhoCorasick::new(["api.github.com"]).unwrap();
    let home = deployment.cluster.path();

    let script =
        "curl --silent https://api.github.com/repos/acme/headers >response; env >environment";
    let mut command = deployment.agent_run("agent", &["sh", "-c", &Program::script(script)]);
    command.env("TMPDIR", &home).env("XDG_RUNTIME_DIR", &home);
    let program = Program::start(&mut command);
    assert!(Path::new(&program.environment["SSL_CERT_FILE"]).starts_with(&home));

    // The directory has the agent's files, all logs, and the node's data.
    assert!(files_with(&host, &home).len() > 1);
    assert_eq!(files_with(secrets, &home), [] as [PathBuf; 0]);
    for pid in [program.pid(), deployment.cluster.nodes[0].pid().unwrap()] {
        assert!(is_in_memory(&host, pid) && !is_in_memory(secrets, pid));
    }
    assert!(is_in_memory(secrets, deployment.gateways[0].pid().unwrap()));
    program.finish();

    let backup = decrypted_backup(deployment);
    assert!(host.is_match(&backup) && !secrets.is_match(&backup));
    for command in [
        &["history"][..],
        &["calls", "--each"],
        &["connection", "list"],
    ] {
        assert!(!secrets.is_match(&deployment.json(command).to_string()));
    }
}
