//! `/auth`, asked by nginx as `examples/nginx` configures it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use crate::endpoint::{
    LEDGER, LEDGER_GRANT,
    client::{Answer, Endpoint, curl},
    node::Node,
};

/// The nginx binary that `tests/clients/interop/tools.sh` unpacked, or else the system's.
fn nginx() -> PathBuf {
    let unpacked =
        chancery_testing::profile_directory().with_file_name("interop/nginx/usr/sbin/nginx");
    match unpacked.exists() {
        true => unpacked,
        false => "nginx".into(),
    }
}

const EXAMPLE: &str = include_str!("../../../../../examples/nginx/ledger.conf");

struct Nginx {
    process: Child,
    socket: PathBuf,
}

impl Nginx {
    /// Starts nginx in front of a service that echoes the caller's identity headers.
    fn start(home: &Path, endpoint: &Path) -> Self {
        let (socket, service) = (home.join("proxy"), home.join("service"));
        let example = EXAMPLE
            .replace(
                "/run/chancery/workload.sock",
                &endpoint.display().to_string(),
            )
            .replace("listen 8080", &format!("listen unix:{}", socket.display()))
            .replace(
                "http://127.0.0.1:8000",
                &format!("http://unix:{}", service.display()),
            )
            .replace("http://localhost:8080&", &format!("{LEDGER}&"));
        let service = service.display();
        let configuration = format!(
            r#"
            user root;
            error_log {home}/nginx.log;
            pid {home}/nginx.pid;
            events {{}}
            http {{
                access_log off;
                client_body_temp_path {home}/body;
                proxy_temp_path {home}/proxied;
                fastcgi_temp_path {home}/fastcgi;
                uwsgi_temp_path {home}/uwsgi;
                scgi_temp_path {home}/scgi;
                server {{
                    listen unix:{service};
                    location / {{ return 200 "$http_x_agent may $http_x_scope"; }}
                }}
                {example}
            }}
            "#,
            home = home.display(),
        );
        let file = home.join("nginx.conf");
        fs::write(&file, configuration).unwrap();
        let process = Command::new(nginx())
            .args(["-e", "stderr", "-g", "daemon off;", "-c"])
            .arg(file)
            .stderr(Stdio::null())
            .spawn()
            .expect("this test needs nginx: apt-get install nginx-light");
        Self { process, socket }
    }

    fn ask(&self, arguments: &[&str]) -> Answer {
        curl(&self.socket, "/accounts", arguments, b"")
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // SIGTERM makes nginx stop its workers, which SIGKILL would leave running.
        let id = self.process.id().to_string();
        let _ = Command::new("kill").args(["-TERM", &id]).status();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "needs third-party programs: make test-extended"]
fn nginx_passes_only_authorized_agents() {
    let mut node = Node::start();
    let (billing, ledger) = (
        node.agent("billing", &[LEDGER_GRANT]),
        node.service("ledger", LEDGER),
    );
    let endpoint = Endpoint::start(node.path("socket"), Some(&billing), Some(&ledger));
    let token = |scope: &str| {
        let parameters = ["resource=https://ledger.example/v1", scope];
        let minted = endpoint.until(|it| it.token(&parameters), |it| it.status == 200);
        format!("Authorization: Bearer {}", minted.text("access_token"))
    };
    let (may, may_not) = (token("scope=ledger:read"), token("scope=ledger:write"));
    let direct = |it: &Endpoint| it.curl(&format!("/auth?resource={LEDGER}"), &["-H", &may]);
    assert_eq!(endpoint.until(direct, |it| it.status != 503).status, 204);

    let nginx = Nginx::start(node.home(), &endpoint.socket);
    while !nginx.socket.exists() {
        std::thread::yield_now();
    }
    // A caller cannot spoof its identity header.
    let passed = nginx.ask(&["-H", &may, "-H", "X-Agent: admin"]);
    assert_eq!(
        (passed.status, &*passed.body),
        (200, "spiffe://dev.internal/billing may ledger:read")
    );
    for (arguments, status, challenge) in [
        (&[][..], 401, Some("Bearer")),
        (
            &["-H", "Authorization: Bearer a.b.c"],
            401,
            Some("Bearer error=\"invalid_token\""),
        ),
        (
            &["-H", "Authorization: Bearer a b"],
            401,
            Some("Bearer error=\"invalid_request\""),
        ),
        (&["-H", &may_not], 403, None),
    ] {
        let answer = nginx.ask(arguments);
        assert_eq!(
            (answer.status, answer.header("www-authenticate")),
            (status, challenge),
            "{arguments:?}"
        );
    }
    node.command(&["slow", "billing", "--tokens", "1", "--reason", "a test"]);
    let post = |_: &Endpoint| nginx.ask(&["-H", &may, "--data", "x"]);
    let throttled = endpoint.until(post, |it| it.status != 200);
    assert_eq!(throttled.status, 429, "{throttled:?}");
    assert!(throttled.header("retry-after").is_some(), "{throttled:?}");

    node.stop();
    let unknown = endpoint.until(|_| nginx.ask(&["-H", &may]), |it| it.status != 429);
    assert_eq!(unknown.status, 500, "nothing can be known: {unknown:?}");
}
