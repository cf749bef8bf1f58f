//! This build opens all data of the released builds, and answers the same commands as they did.
//!
//! `tests/releases/<commit>` has the files that `chancery dev ./cluster` of this commit left, with
//! one object of each kind, and in `expected` its response to each command.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use chancery_testing::{Dev, Lease};
use chancery_tests::{
    chancery::Build,
    preload::{WallClock, compile},
    released::unpack,
};
use serde_json::Value;

use super::shell::stderr;

const PROFILE: [&str; 2] = ["--profile", "cluster/profile"];
const DATA: [&str; 2] = ["--data-dir", "cluster/node"];

/// Reserves the fixed ports in a release's data, so that concurrent test runs do not collide.
fn lease_ports(commit: &str) -> Lease {
    Lease::take(&format!("ports of {commit}"))
}

/// A time shortly after the node stopped, when none of its tokens and registrations had expired.
fn stored_at(home: &Path) -> SystemTime {
    let last_written = home.join("cluster/node/data/log.synced");
    let stopped = fs::metadata(last_written).unwrap().modified().unwrap();
    stopped + Duration::from_secs(10)
}

/// Whether `found` has everything in `expected`. It may have further fields and list elements, if
/// the order of the others is the same.
fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(name, value)| match found.get(name) {
                // A message is not stored, and may be reworded. Its reason code is compared.
                Some(Value::String(text)) if name == "message" => text.is_empty() == (value == ""),
                found => found.is_some_and(|found| contains(found, value)),
            })
        }
        (Value::Array(found), Value::Array(expected)) => {
            let mut found = found.iter();
            expected
                .iter()
                .all(|value| found.any(|found| contains(found, value)))
        }
        _ => found == expected,
    }
}

/// Parses JSON output. Several values, one on each line, become a list.
fn parsed(text: &[u8]) -> Value {
    let values = serde_json::Deserializer::from_slice(text).into_iter();
    let mut values: Vec<Value> = values.map(Result::unwrap).collect();
    match values.len() {
        1 => values.remove(0),
        _ => Value::Array(values),
    }
}

/// The arguments of the command whose expected output is in `<name>.json`. The name is the command
/// line, such as `history --limit 0`; the first release has dashes for spaces.
fn command(name: &str) -> Vec<&str> {
    let mut words = match name {
        "history---limit-0" => vec!["history", "--limit", "0"],
        "grant-set-list" => vec!["grant-set", "list"],
        _ if name.contains(' ') => name.split(' ').collect(),
        _ => name.split('-').collect(),
    };
    match words[0] {
        "records" => words.extend(DATA),
        // Reads nothing but the files that it names.
        "prove" => {}
        _ if words.contains(&PROFILE[0]) => {}
        _ => words.extend(PROFILE),
    }
    words
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_data_of_the_first_release_can_be_read() {
    let _ports = lease_ports("9d3fb3d");
    let home = unpack("9d3fb3d");
    let (mut dev, build) = open(home.path()).await;
    assert_answers(home.path(), &build);
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_third_releases_data_opens_and_its_pending_operations_complete() {
    goes_on("4b39d5ea").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fourth_releases_data_opens_and_its_pending_operations_complete() {
    goes_on("def14724").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fifth_releases_data_opens_and_its_pending_operations_complete() {
    goes_on("b7da7d17").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sixth_releases_data_opens_and_its_pending_operations_complete() {
    goes_on("a4ed1cda").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_seventh_releases_data_opens_and_its_pending_operations_complete() {
    goes_on("3c176629").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_0_2_0_opens_and_its_pending_operations_complete() {
    goes_on("158392b8").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_0_4_0_opens_and_its_pending_operations_complete() {
    goes_on("e2442ffe").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_0_5_0_opens_and_its_pending_operations_complete() {
    goes_on("91ce9033").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_0_8_0_opens_and_its_pending_operations_complete() {
    goes_on("7576f812").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_0_10_1_opens_and_its_pending_operations_complete() {
    goes_on("eabbfc65").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_0_11_0_opens_and_its_pending_operations_complete() {
    goes_on("5d12a0da").await;
}

async fn goes_on(commit: &str) {
    let _ports = lease_ports(commit);
    let home = unpack(commit);
    let home = home.path();
    let (mut dev, build) = open(home).await;
    assert_answers(home, &build);

    // The data has an unused enrolment secret and a command that awaits two-person approval.
    build.succeed(home, &["agent", "enrol", "unused.secret", "enrolled"]);
    let by_bob = ["--profile", "bob", "--output", "json"];
    let waiting = parsed(
        &build
            .succeed(home, &[&["approve"], &by_bob[..]].concat())
            .stdout,
    );
    let number = waiting[0]["number"].to_string();
    build.succeed(home, &[&["approve", &number], &by_bob[..]].concat());
    let operators = build.succeed(home, &[&["operator", "list"], &by_bob[..]].concat());
    let operators = parsed(&operators.stdout).to_string();
    assert!(operators.contains("\"late\""), "{operators}");
    assert_eq!(dev.stop(), Some(0), "{}", dev.log());
}

/// Starts this build on a released build's data. The clocks of the node and of the returned build
/// are set to when that data was written.
async fn open(home: &Path) -> (Dev, Build) {
    let mut place = chancery_tests::node::LaunchOptions::default();
    let clock = WallClock::of(&mut place, &compile("clock", home), &home.join("clock"));
    let (now, stored_at) = (SystemTime::now(), stored_at(home));
    let off = now.duration_since(stored_at);
    clock.set(
        off.clone().unwrap_or_else(|ahead| ahead.duration()),
        off.is_err(),
    );
    let dev = Dev::start_with(home, Some("./cluster"), |dev| dev.envs(&place.environment));
    (dev, Build::this().with_all(place.environment))
}

/// Runs the recorded commands, and compares their output with the released build's.
fn assert_answers(home: &Path, build: &Build) {
    let expected: Vec<String> = fs::read_dir(home.join("expected"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    assert!(expected.len() >= 9, "{expected:?}");
    for file in &expected {
        let name = file.strip_suffix(".json").unwrap();
        if name == "tokens" {
            continue;
        }
        let expected = parsed(&fs::read(home.join("expected").join(file)).unwrap());
        let found = build.run(home, &[&command(name)[..], &["--output", "json"]].concat());
        assert!(found.status.success(), "{name}: {}", stderr(&found));
        let found = parsed(&found.stdout);
        assert!(contains(&found, &expected), "{name}: {found:#}");
    }

    let tokens = fs::read_to_string(home.join("expected/tokens.json")).unwrap();
    let tokens: Value = serde_json::from_str(&tokens).unwrap();
    for (token, reason) in tokens.as_object().unwrap() {
        let verify = ["token", "verify", token, "--output", "json"];
        let expect = ["--audience", "https://ledger.example/v1"];
        let bound = ["--certificate", "billing/identity.pem"];
        let judged = build.run(home, &[&verify[..], &expect, &bound, &PROFILE].concat());
        let judged: Value = serde_json::from_slice(&judged.stdout).unwrap();
        assert_eq!(judged["reason"], *reason, "{token}: {judged:#}");
        assert_eq!(judged["valid"], reason.is_null(), "{token}: {judged:#}");
    }
}
