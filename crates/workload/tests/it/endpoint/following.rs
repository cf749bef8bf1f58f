//! Tests of `/verify` with `follow`, which notifies a service when its caller's token is revoked
//! during a request.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use serde_json::{Value, json};

use super::{LEDGER, LEDGER_GRANT, client::Endpoint, node::Node};

/// An open `follow` request, as a service holds while it works for a caller.
struct Work {
    curl: Child,
    lines: BufReader<ChildStdout>,
}

impl Work {
    fn begin(endpoint: &Endpoint, token: &str) -> Self {
        let mut curl = Command::new("curl")
            .args(["--silent", "--no-buffer", "--unix-socket"])
            .arg(&endpoint.socket)
            .args([
                "-H",
                "content-type: application/json",
                "--data-binary",
                "@-",
            ])
            .arg("http://localhost/verify")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let question = json!({ "token": token, "resource": LEDGER, "follow": true });
        // curl sends nothing before its input has ended.
        let mut input = curl.stdin.take().unwrap();
        input.write_all(question.to_string().as_bytes()).unwrap();
        drop(input);
        let lines = BufReader::new(curl.stdout.take().unwrap());
        let mut work = Self { curl, lines };
        assert_eq!(work.next()["active"], true);
        work
    }

    /// Blocks until the next line arrives.
    fn next(&mut self) -> Value {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|why| panic!("{why}: {line:?}"))
    }

    fn ends_with(&mut self, reason: &str) {
        assert_eq!(self.next(), json!({ "active": false, "reason": reason }));
        assert!(
            self.curl.wait().unwrap().success(),
            "the answer is complete"
        );
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let _ = self.curl.kill();
        let _ = self.curl.wait();
    }
}

#[test]
fn a_follow_stream_outlives_token_expiry_and_ends_on_its_own_revocation() {
    let mut node = Node::start();
    let ledger = node.service("ledger", LEDGER);
    let checks = Endpoint::start(node.path("checks"), None, Some(&ledger));
    let token_of = |agent: &str, grant: &str| {
        let profile = node.agent(agent, &[grant]);
        let endpoint = Endpoint::start(node.path(&format!("{agent}-socket")), Some(&profile), None);
        let asked = |it: &Endpoint| it.token(&["resource=https://ledger.example/v1"]);
        endpoint
            .until(asked, |it| it.status == 200)
            .text("access_token")
    };
    let stopped = token_of("stopped", LEDGER_GRANT);
    let revoked = token_of("revoked", LEDGER_GRANT);
    let other = token_of("other", LEDGER_GRANT);
    let is_in_force = |token: &str| checks.verify(&json!({ "token": token, "resource": LEDGER }));
    checks.until(|_| is_in_force(&other), |it| it.status == 200);
    let brief = token_of("brief", &format!("{LEDGER_GRANT} ttl=10s"));
    let [mut by_brief, mut by_stopped, mut by_revoked, mut by_other] =
        [&brief, &stopped, &revoked, &other].map(|token| Work::begin(&checks, token));

    // Work that started with a valid token continues past its expiry, until the agent is suspended.
    checks.until(|_| is_in_force(&brief), |it| it.status == 401);
    let ended = |token: &str| {
        let body = json!({ "token": token, "resource": LEDGER }).to_string();
        checks
            .curl(
                "/ended",
                &["-H", "content-type: application/json", "-d", &body],
            )
            .json()
    };
    assert_eq!(ended(&brief), json!({ "ended": null }));
    node.suspend("stopped");
    by_stopped.ends_with("AGENT_REVOKED");
    std::fs::write(node.path("token"), &revoked).unwrap();
    node.command(&["token", "revoke", "token", "--reason", "a test"]);
    by_revoked.ends_with("TOKEN_REVOKED");
    node.suspend("brief");
    by_brief.ends_with("AGENT_REVOKED");
    assert_eq!(ended(&brief)["ended"], "AGENT_REVOKED");

    // With the node down, the verifier's view goes stale.
    node.stop();
    by_other.ends_with("STALE");
    assert_eq!(ended(&other)["ended"], "STALE");
}
