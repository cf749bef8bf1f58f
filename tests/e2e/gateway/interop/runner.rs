//! Runs third-party clients as an agent, in a network namespace that has only loopback.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use aho_corasick::AhoCorasick;
use chancery_testing::{repository_path, skip};
use chancery_tests::gateway::{Deployment, Program};

/// Set in the process that runs inside the namespace.
const ISOLATED: &str = "CHANCERY_TEST_IS_ISOLATED";

/// Returns `true` inside the loopback-only network namespace. Otherwise reruns the current test in
/// such a namespace and returns `false`; the caller must then return.
pub fn is_isolated() -> bool {
    if env::var_os(ISOLATED).is_some() {
        return true;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            command.arg("--map-root-user");
        }
        command.args([
            "--net",
            "sh",
            "-c",
            r#"ip link set lo up && exec "$@""#,
            "sh",
        ]);
        command
    };
    if !unshare().arg("true").status().is_ok_and(|it| it.success()) {
        skip("no network namespaces here");
        return false;
    }
    let mut test = unshare();
    test.arg(env::current_exe().unwrap()).env(ISOLATED, "1");
    test.args(["--exact", std::thread::current().name().unwrap()]);
    let output = test.args(["--nocapture", "--ignored"]).output().unwrap();
    let (stdout, stderr) = (output.stdout, output.stderr);
    let text = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    println!("{text}");
    assert!(output.status.success() && text.contains(" 1 passed;"));
    false
}

pub fn program(name: &str) -> PathBuf {
    repository_path("tests/clients/gateway").join(name)
}

pub fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Runs clients as an agent, and collects their failures so that one run shows them all.
pub struct Clients<'a> {
    pub deployment: &'a Deployment,
    agent: &'a str,
    printed: String,
    failures: Vec<String>,
}

impl<'a> Clients<'a> {
    pub const fn new(deployment: &'a Deployment, agent: &'a str) -> Self {
        Self {
            deployment,
            agent,
            printed: String::new(),
            failures: Vec::new(),
        }
    }

    /// Runs `program` under `agent run`. Records a failure unless its exit status matches
    /// `succeeds` and it prints all `texts`.
    pub fn run(&mut self, program: &[&str], succeeds: bool, texts: &[&str]) {
        let command = self.deployment.agent_run(self.agent, program);
        self.check(command, program, succeeds, texts);
    }

    /// Like [`Self::run`], under an `agent run` that has already started.
    pub fn run_in(&mut self, parent: &Program, program: &[&str], succeeds: bool, texts: &[&str]) {
        self.check(parent.command(program), program, succeeds, texts);
    }

    fn check(&mut self, mut command: Command, program: &[&str], succeeds: bool, texts: &[&str]) {
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        let start = Instant::now();
        let output = command.output().unwrap();
        println!("{:.1?}: {program:?}", start.elapsed());
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        if output.status.success() != succeeds || !texts.iter().all(|it| printed.contains(it)) {
            let status = output.status;
            let failure = format!("{program:?} ({status}) should print {texts:?}:\n{printed}");
            self.failures.push(failure);
        }
        self.printed += &printed;
    }

    /// Asserts that every client so far did what it should.
    #[track_caller]
    pub fn assert_passed(&self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }

    /// Asserts that every client did what it should, and that none printed a secret.
    #[track_caller]
    pub fn finish(self, secrets: &AhoCorasick) {
        self.assert_passed();
        assert!(!secrets.is_match(&self.printed), "{}", self.printed);
    }
}
