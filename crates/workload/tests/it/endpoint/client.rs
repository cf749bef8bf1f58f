//! An in-process workload agent, with curl as its client.

use std::{
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use chancery_client::Client;
use chancery_workload::{Access, Identities, serve};
use serde_json::Value;
use tokio::{net::UnixListener, runtime::Runtime};
use tokio_util::sync::CancellationToken;

/// How long a condition may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A running workload agent, which stops when dropped.
pub struct Endpoint {
    pub socket: PathBuf,
    _runtime: Runtime,
}

impl Endpoint {
    /// Starts a workload agent with an agent's profile, a service's profile, or both.
    pub fn start(socket: PathBuf, agent: Option<&Path>, service: Option<&Path>) -> Self {
        let runtime = Runtime::new().unwrap();
        let client = |profile: &Path| Client::from_profile(profile).unwrap();
        let listener = {
            let _within = runtime.enter();
            let identities = Identities::of(agent.map(client), service.map(client).as_ref());
            let listener = UnixListener::bind(&socket).unwrap();
            let stop = CancellationToken::new();
            serve(listener, Access::of([]), identities, stop)
        };
        runtime.spawn(listener);
        Self {
            socket,
            _runtime: runtime,
        }
    }

    /// Requests `path` with curl and these extra arguments.
    pub fn curl(&self, path: &str, arguments: &[&str]) -> Answer {
        curl(&self.socket, path, arguments, b"")
    }

    /// `POST /token`, with parameters that curl encodes.
    pub fn token(&self, parameters: &[&str]) -> Answer {
        let encoded = parameters.iter().flat_map(|it| ["--data-urlencode", it]);
        self.curl("/token", &encoded.collect::<Vec<_>>())
    }

    /// `POST /verify`.
    pub fn verify(&self, question: &Value) -> Answer {
        let arguments = [
            "-H",
            "content-type: application/json",
            "--data-binary",
            "@-",
        ];
        curl(
            &self.socket,
            "/verify",
            &arguments,
            question.to_string().as_bytes(),
        )
    }

    /// Repeats `ask` until its response satisfies `is_expected`.
    pub fn until(
        &self,
        ask: impl Fn(&Self) -> Answer,
        is_expected: impl Fn(&Answer) -> bool,
    ) -> Answer {
        let began = Instant::now();
        loop {
            let answer = ask(self);
            if is_expected(&answer) {
                return answer;
            }
            assert!(began.elapsed() < PATIENCE, "it stays as it is: {answer:?}");
        }
    }
}

/// An HTTP response that curl received: status, headers and body.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|why| panic!("{why}: {self:?}"))
    }

    pub fn text(&self, member: &str) -> String {
        let value = self.json()[member].clone();
        value
            .as_str()
            .unwrap_or_else(|| panic!("no `{member}` in {self:?}"))
            .to_owned()
    }
}

pub fn curl(socket: &Path, path: &str, arguments: &[&str], input: &[u8]) -> Answer {
    let url = format!("http://localhost{path}");
    let mut curl = Command::new("curl")
        .args([
            "--silent",
            "--show-error",
            "--include",
            "--max-time",
            "60",
            "--unix-socket",
        ])
        .arg(socket)
        .args(arguments)
        .arg(url)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The workload agent may answer before it has read all.
    let _ = curl.stdin.take().unwrap().write_all(input);
    let output = curl.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    // `100 Continue` comes before the answer.
    let mut rest = text.as_str();
    loop {
        let (head, body) = rest.split_once("\r\n\r\n").unwrap_or((rest, ""));
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok());
        let status: u16 = status.unwrap_or_else(|| panic!("curl got no answer: {text:?}"));
        if status != 100 {
            return Answer {
                status,
                head: head.to_owned(),
                body: body.to_owned(),
            };
        }
        rest = body;
    }
}
