//! Detects the use of a copy of an agent's key directory.

use std::{fs, path::Path};

use chancery_testing::{Dev, Process};
use chancery_tests::{directory, until::until};

use super::{
    quickstart::{AUDIENCE, begin, chancery, file, is_accepted, run, succeed},
    shell::stderr,
};

/// Starts a long-running program that uses the agent key in `directory`.
fn start_program(home: &Path, directory: &str) -> Process {
    let script = "echo >$0.started; while [ -e $0.started ]; do sleep 0.05; done";
    let arguments = ["agent", "run", "billing", "--dir", directory, "--"];
    let program = ["sh", "-c", script, directory];
    let mut command = chancery(home, &[&arguments[..], &program].concat());
    Process::start(command.env_remove("CHANCERY_PROFILE"))
}

fn enrol(home: &Path, directory: &str) {
    let secret = format!("{directory}.secret");
    succeed(home, &["agent", "secret", "billing", "--out", &secret]);
    succeed(home, &["agent", "enrol", &secret, directory]);
}

/// Copies the key directory `own` to `copy`, as a thief would.
fn copy(home: &Path) {
    directory::copy(&home.join("own"), &home.join("copy"));
}

/// Mints a bearer token with the key in `directory`, and writes it to the file `token`.
fn token(home: &Path, directory: &str) {
    let mint = ["token", "mint", "--profile", directory, "--bearer"];
    let options = ["--audience", AUDIENCE, "--scope", "tools:call"];
    let minted = succeed(home, &[&mint[..], &options].concat());
    fs::write(home.join("token"), minted).unwrap();
}

/// The latest cluster-acknowledged run that is recorded in the key's directory.
fn last_run(home: &Path, directory: &str) -> Option<u64> {
    let kept = fs::read_to_string(home.join(directory).join("last-run.json")).ok()?;
    let kept: serde_json::Value = serde_json::from_str(&kept).unwrap();
    kept["next"]
        .is_null()
        .then(|| kept["confirmed"].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_a_second_program_with_a_copied_key_suspends_only_that_instance() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev: Dev = begin(home).await;
    enrol(home, "own");
    enrol(home, "neighbour");
    token(home, "own");
    let _own = start_program(home, "own");
    let first = until("the program had begun", || async { last_run(home, "own") }).await;

    // A second program that shares the directory is not reported as a copy.
    let other = start_program(home, "own");
    until("the other had begun", || async {
        last_run(home, "own").filter(|run| *run != first)
    })
    .await;
    drop(other);
    assert!(is_accepted(home, "token"));

    copy(home);
    let _copy = start_program(home, "copy");
    file(home, "copy.started").await;
    until("the copy was found", || async {
        (!is_accepted(home, "token")).then_some(())
    })
    .await;
    let history = succeed(home, &["history", "--output", "json"]);
    let both = "the instance's key was copied: one process used it from 127.0.0.1, and another from 127.0.0.1";
    assert!(history.contains(both), "{history}");
    token(home, "neighbour");
    assert!(is_accepted(home, "token"));

    // The original program continues with a new key; the copy's key is no longer registered.
    let instances = succeed(home, &["agent", "instances", "billing", "--output", "json"]);
    let instances: serde_json::Value = serde_json::from_str(&instances).unwrap();
    let is_stopped = |instance: &&serde_json::Value| instance["suspended"] == true;
    let stopped = instances
        .as_array()
        .unwrap()
        .iter()
        .find(is_stopped)
        .unwrap();
    let number = stopped["number"].to_string();
    succeed(
        home,
        &["agent", "end-instance", &number, "--reason", "copied"],
    );
    succeed(
        home,
        &["agent", "run", "billing", "--dir", "own", "--", "true"],
    );
    token(home, "own");
    assert!(is_accepted(home, "token"));
    let mint = ["token", "mint", "--profile", "copy", "--bearer"];
    let refused = run(
        home,
        &[
            &mint[..],
            &["--audience", AUDIENCE, "--scope", "tools:call"],
        ]
        .concat(),
    );
    assert!(
        stderr(&refused).contains("UNKNOWN_KEY"),
        "{}",
        stderr(&refused)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_call_with_a_copy_of_an_exclusive_key_suspends_the_instance() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev: Dev = begin(home).await;
    // Child processes of the program may use the exclusive key.
    let script = "\"$0\" whoami && cp -r \"$CHANCERY_PROFILE\" copy && echo >copied; \
                  while [ -e copied ]; do sleep 0.05; done";
    let binary = chancery_tests::chancery::binary();
    let arguments = [
        "agent",
        "run",
        "billing",
        "--exclusive",
        "--",
        "sh",
        "-c",
        script,
    ];
    let arguments = [&arguments[..], &[binary.to_str().unwrap()]].concat();
    let _own = Process::start(&mut chancery(home, &arguments));
    file(home, "copied").await;

    let thief = run(home, &["whoami", "--profile", "copy"]);
    assert!(stderr(&thief).contains("KEY_COPIED"), "{}", stderr(&thief));
    until("the instance was suspended", || async {
        let listed = succeed(home, &["agent", "instances", "billing", "--output", "json"]);
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
        (listed[0]["suspended"] == true).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_exclusive_key_works_across_restarts_but_not_when_copied() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev: Dev = begin(home).await;
    let binary = chancery_tests::chancery::binary();
    let run_once = || {
        let arguments = [
            "agent",
            "run",
            "billing",
            "--exclusive",
            "--dir",
            "own",
            "--",
        ];
        let program = [binary.to_str().unwrap(), "whoami", "--output", "json"];
        let who = succeed(home, &[&arguments[..], &program].concat());
        serde_json::from_str::<serde_json::Value>(&who).unwrap()["instance"].clone()
    };
    let first = run_once();
    assert!(first.is_u64(), "{first}");
    assert_eq!(run_once(), first, "the next run is the same instance");

    let arguments = [
        "agent",
        "run",
        "billing",
        "--exclusive",
        "--dir",
        "own",
        "--",
    ];
    let script = "echo >running; while [ -e running ]; do sleep 0.05; done";
    let program = chancery(home, &[&arguments[..], &["sh", "-c", script]].concat());
    let running = Process::start(&mut { program });
    file(home, "running").await;
    let second = run(home, &[&arguments[..], &["true"]].concat());
    assert!(
        stderr(&second).contains("exclusive use"),
        "{}",
        stderr(&second)
    );
    drop(running);

    copy(home);
    let thief = run(home, &["whoami", "--profile", "copy"]);
    assert!(stderr(&thief).contains("KEY_COPIED"), "{}", stderr(&thief));
}
