//! What `agent run` tells its user, and the files that it keeps for a long run.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use chancery_tests::{
    chancery::binary,
    gateway::{Deployment, Program},
    until::until,
};
use rustix::fs::{FlockOperation, flock};

/// Runs a shell script, and returns what its terminal showed.
fn run_on_terminal(deployment: &Deployment, run: &str) -> String {
    let settings = deployment.command(&[]);
    // script(1) provides a terminal.
    let output = Command::new("script")
        .args(["--quiet", "--command", run, "/dev/null"])
        .envs(
            settings
                .get_envs()
                .filter_map(|(name, it)| Some((name, it?))),
        )
        .env("CHANCERY", binary())
        .env("SHELL", "/bin/sh")
        .current_dir(deployment.cluster.path())
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[tokio::test]
async fn a_coding_agent_without_a_grant_for_a_model_api_causes_a_warning() {
    let deployment = Deployment::start(&[]).await;
    for (name, grant, expected) in [
        ("a", "http://localhost:8000 read bearer", true),
        ("b", "connection:api POST /", false),
    ] {
        deployment.agent(name, &[grant]).await;
        let output = deployment
            .agent_run(name, &["sh", "-c", "true || aider"])
            .output();
        let errors = String::from_utf8(output.unwrap().stderr).unwrap();
        assert_eq!(errors.contains("aider gets no key"), expected, "{errors}");
    }
}

#[tokio::test]
async fn a_missing_connection_and_a_refusal_are_each_reported_once() {
    let deployment = Deployment::start(&[]).await;
    deployment
        .agent("a", &["connection:api GET /echo", "connection:typo GET /"])
        .await;
    let program = Program::of_agent(&deployment, "a");
    let caller = program.connect("api.test").await;
    for _ in 0..2 {
        caller
            .get("/other")
            .await
            .assert_refused(403, "CALL_NOT_GRANTED");
    }
    let errors = program.errors();
    for note in ["`typo`", "does not exist", "'connection:api GET /other'"] {
        assert_eq!(errors.matches(note).count(), 1, "{errors}");
    }
}

#[tokio::test]
async fn a_suspension_is_reported_if_the_program_exits_without_another_call() {
    let deployment = Deployment::start(&[]).await;
    deployment.agent("a", &["connection:api GET /"]).await;
    let script = "touch started; cat";
    let mut command = deployment.agent_run("a", &["sh", "-c", script]);
    let program = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let started = deployment.cluster.path().join("started");
    until("the program had started", || async {
        started.exists().then_some(())
    })
    .await;
    deployment.succeed(&["stop", "a"]);
    let output = program.wait_with_output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.success() && errors.contains("lost its access"),
        "{errors}"
    );
}

#[tokio::test]
async fn a_refusal_is_held_back_while_the_terminal_is_in_raw_mode() {
    let deployment = Deployment::start(&[]).await;
    deployment.agent("a", &["connection:api GET /echo"]).await;
    let run = r#""$CHANCERY" agent run a -- sh -c '
        call() { curl --silent --output /dev/null https://api.test/$1; }
        call first; echo entering; stty raw; call second; echo leaving'"#;
    let screen = run_on_terminal(&deployment, run);
    let order = ["GET /first", "entering", "leaving", "GET /second"].map(|it| screen.find(it));
    assert!(order[0].is_some() && order.is_sorted(), "{screen}");
}

#[tokio::test]
async fn a_shell_prompt_does_not_hold_back_the_refusals_of_a_background_job() {
    let deployment = Deployment::start(&[]).await;
    deployment.agent("a", &["connection:api GET /echo"]).await;
    let run = r#"stty -icanon; set -m; "$CHANCERY" agent run a -- sh -c '
        curl --silent --output /dev/null https://api.test/first; echo leaving' & wait"#;
    let screen = run_on_terminal(&deployment, run);
    let order = ["a call was refused", "leaving"].map(|it| screen.find(it));
    assert!(order[0].is_some() && order.is_sorted(), "{screen}");
}

#[tokio::test]
async fn the_socket_and_the_ca_survive_a_logout_and_are_locked_against_cleaning() {
    let deployment = Deployment::start(&[]).await;
    deployment
        .agent(
            "a",
            &["connection:api GET /", "http://localhost:8000 read bearer"],
        )
        .await;
    let runtime = tempfile::tempdir().unwrap();
    let mut command = deployment.agent_run("a", &["sh", "-c", &Program::script("")]);
    let program = Program::start(
        command
            .env("XDG_RUNTIME_DIR", runtime.path())
            .env("TMPDIR", "/tmp"),
    );
    for name in ["CHANCERY_TOKENS", "SSL_CERT_FILE"] {
        let directory = Path::new(&program.environment[name]).parent().unwrap();
        let directory = fs::File::open(directory).unwrap();
        assert!(
            flock(&directory, FlockOperation::NonBlockingLockExclusive).is_err(),
            "{name}"
        );
    }
    drop(runtime);
    until("the loss of the token files was reported", || async {
        program
            .errors()
            .contains("restart with --dir")
            .then_some(())
    })
    .await;
    assert!(Path::new(&program.environment["CHANCERY_SOCKET"]).exists());
    program
        .connect("api.test")
        .await
        .get("/echo")
        .await
        .assert_ok();
    program.finish();
}
