//! The quickstart workflow: `allow`, `agent run` and `stop`.

use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    process::{Child, Command, Output, Stdio},
};

use chancery_testing::Dev;
use chancery_tests::{chancery::binary, until::until};
use rustix::process::{Pid, Signal, kill_process};

use super::shell::stderr;

pub const AUDIENCE: &str = "http://localhost:8000/mcp";

/// `chancery` in `home`, with the operator's profile.
pub fn chancery(home: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command
        .args(arguments)
        .current_dir(home)
        .env("CHANCERY_PROFILE", home.join("cluster/profile"))
        .env("TMPDIR", home.join("tmp"))
        .env_remove("XDG_RUNTIME_DIR")
        .stdin(Stdio::null());
    command
}

pub fn run(home: &Path, arguments: &[&str]) -> Output {
    chancery(home, arguments).output().unwrap()
}

pub fn succeed(home: &Path, arguments: &[&str]) -> String {
    let output = run(home, arguments);
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        stderr(&output)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Whether the cluster accepts the token in a file.
pub fn is_accepted(home: &Path, token: &str) -> bool {
    run(home, &["token", "verify", token, "--audience", AUDIENCE])
        .status
        .success()
}

/// Starts a cluster, and registers the agent `billing` with a grant.
pub async fn begin(home: &Path) -> Dev {
    fs::create_dir(home.join("tmp")).unwrap();
    let dev = Dev::start(home, Some("cluster"));
    allow(home);
    dev
}

fn allow(home: &Path) {
    let grant = format!("{AUDIENCE} tools:call");
    succeed(home, &["allow", "billing", &grant]);
}

/// Runs a script as an agent.
fn start(home: &Path, agent: &str, script: &str) -> Child {
    let arguments = ["agent", "run", agent, "--", "sh", "-c", script];
    chancery(home, &arguments).spawn().unwrap()
}

pub async fn file(home: &Path, name: &str) {
    until(&format!("there was a file `{name}`"), || async {
        home.join(name).exists().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allow_and_run_give_an_agent_a_token_that_stop_revokes() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    // Repeating an existing grant changes nothing.
    allow(home);

    let script = "cp $CHANCERY_TOKEN_FILE token.new && mv token.new token
        trap 'exit 9' TERM
        while :; do sleep 0.05; done";
    let mut agent = start(home, "billing", script);
    file(home, "token").await;
    assert!(is_accepted(home, "token"));
    succeed(home, &["stop", "billing"]);
    assert!(!is_accepted(home, "token"));
    let refused = run(home, &["agent", "run", "billing", "--", "touch", "never"]);
    assert_eq!(refused.status.code(), Some(3), "{}", stderr(&refused));
    assert!(!home.join("never").exists());

    kill_process(Pid::from_child(&agent), Signal::TERM).unwrap();
    assert_eq!(agent.wait().unwrap().code(), Some(9), "the program's own");
    let left = fs::read_dir(home.join("tmp")).unwrap().count();
    assert_eq!(left, 0, "its key is gone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_agent_enrols_with_a_single_use_secret_file() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    succeed(
        home,
        &["agent", "secret", "billing", "--out", "billing.secret"],
    );

    let elsewhere = |arguments: &[&str]| {
        let mut command = chancery(home, arguments);
        command.env_remove("CHANCERY_PROFILE").output().unwrap()
    };
    let enrolled = elsewhere(&["agent", "enrol", "billing.secret", "billing"]);
    assert!(enrolled.status.success(), "{}", stderr(&enrolled));
    let again = elsewhere(&["agent", "enrol", "billing.secret", "other"]);
    assert_eq!(again.status.code(), Some(3), "{}", stderr(&again));
    assert!(stderr(&again).contains("ENROLMENT_UNKNOWN"));

    let make = ["agent", "secret", "billing"];
    let existing = run(home, &[&make[..], &["--out", "billing.secret"]].concat());
    assert!(
        stderr(&existing).contains("nothing was changed"),
        "{}",
        stderr(&existing)
    );
    let made = succeed(home, &[&make[..], &["--output", "json"]].concat());
    let made: serde_json::Value = serde_json::from_str(&made).unwrap();
    let secret = made["secret"].as_str().unwrap();
    chancery_tests::chancery::write_secret(&home.join("other.secret"), secret);
    let enrolled = elsewhere(&["agent", "enrol", "other.secret", "other"]);
    assert!(enrolled.status.success(), "{}", stderr(&enrolled));

    // The identity stays, so the next runs need no secret.
    for _ in 0..2 {
        let arguments = ["agent", "run", "billing", "--dir", "billing", "--"];
        let ran = elsewhere(
            &[
                &arguments[..],
                &["sh", "-c", "cp $CHANCERY_TOKEN_FILE token"],
            ]
            .concat(),
        );
        assert!(ran.status.success(), "{}", stderr(&ran));
        assert!(is_accepted(home, "token"));
    }
    let instances = succeed(home, &["agent", "instances", "billing", "--output", "json"]);
    let instances: serde_json::Value = serde_json::from_str(&instances).unwrap();
    assert_eq!(instances.as_array().unwrap().len(), 2);

    let number = instances[0]["number"].to_string();
    succeed(
        home,
        &["suspend", "instance", &number, "--reason", "a test"],
    );
    assert!(!is_accepted(home, "token"));
}

/// An agent that runs as its operator can read the operator's key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_an_agent_with_the_operators_profile_prints_a_security_hint() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    symlink("cluster", home.join("chancery")).unwrap();
    let at_home = |arguments: &[&str]| {
        let mut command = chancery(home, arguments);
        command.env_remove("CHANCERY_PROFILE").env("HOME", home);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
        stderr(&output)
    };
    let noted = at_home(&["agent", "run", "billing", "--", "true"]);
    assert_eq!(noted.matches("chancery agent secret").count(), 1, "{noted}");

    at_home(&["agent", "secret", "billing", "--out", "secret"]);
    let arguments = ["agent", "run", "billing", "--secret", "secret"];
    assert_eq!(at_home(&[&arguments[..], &["--", "true"]].concat()), "");
}
