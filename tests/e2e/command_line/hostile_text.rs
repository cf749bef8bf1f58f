//! Text of other users on a terminal: names in a file, descriptions and reasons in the registry,
//! refusals and log lines. None of it moves the cursor, changes a colour, reorders a line or begins
//! a new one.

use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    process::{Command, Output},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_tests::{
    agent::Agent,
    chancery::{binary, json, run, succeed},
    cluster::{Cluster, TRUST_DOMAIN},
};
use serde_json::json as value;

/// Clears the screen, sets the title, sets a colour with a C1 control, reverses the line, and adds
/// a line that looks like output of `chancery`.
const HOSTILE: &str = "x\u{1b}[2J\u{1b}]0;owned\u{7}\u{9b}31m\u{202e}y\nchancery: done\u{8}";

/// Whether a terminal interprets this character: category Cc except for line breaks, and Cf where
/// it changes the order of text.
fn is_control(character: char) -> bool {
    (character.is_control() && character != '\n')
        || ('\u{202a}'..='\u{202e}').contains(&character)
        || ('\u{2066}'..='\u{2069}').contains(&character)
}

/// Asserts that the text has no terminal control characters or injected line, and returns it.
fn assert_plain(what: &str, text: &[u8]) -> String {
    let text = String::from_utf8(text.to_vec()).unwrap();
    let controls: Vec<char> = text.chars().filter(|letter| is_control(*letter)).collect();
    assert!(controls.is_empty(), "{what}: {controls:?} in {text}");
    assert!(
        !text.lines().any(|line| line.starts_with("chancery: done")),
        "{what}: a line of its own in {text}"
    );
    text
}

/// Runs a command with human-readable output and with JSON, and checks all of its output.
fn both_forms(directory: &Path, arguments: &[&str]) -> [Output; 2] {
    [&[][..], &["--output", "json"]].map(|form| {
        let arguments = [arguments, form].concat();
        let output = run(directory, &arguments);
        assert_plain(&format!("{arguments:?}"), &output.stdout);
        assert_plain(&format!("{arguments:?}"), &output.stderr);
        output
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminal_control_characters_in_user_text_are_escaped_in_output_and_logs() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let agent = format!("spiffe://{TRUST_DOMAIN}/billing");
    let operator = ["--profile", "profile"];
    let command = |arguments: &[&str]| {
        succeed(
            &home,
            &[arguments, &operator, &["--reason", HOSTILE]].concat(),
        );
    };
    succeed(&home, &["agent", "key", "agent-1", "--profile", "profile"]);
    command(&["owner", "add", "payments", "--description", HOSTILE]);
    let mut register = vec!["agent", "register", &agent, "--owner", "payments"];
    register.extend(["--public-key", "agent-1/identity.pub"]);
    register.extend(["--grant", "https://ledger.example/* ledger:*"]);
    register.extend(["--description", HOSTILE]);
    command(&register);

    for read in [
        &["agent", "get", &agent][..],
        &["agent", "list"],
        &["owner", "list"],
        &["whoami"],
        &["node", "status"],
        &["epoch", "show"],
    ] {
        let shown = both_forms(&home, &[read, &operator].concat());
        assert!(
            shown.iter().all(|output| output.status.success()),
            "{read:?}"
        );
    }
    // JSON has exactly the same text.
    let shown = json(&home, &[&["agent", "get", &agent][..], &operator].concat());
    assert!(
        shown.to_string().contains(&value!(HOSTILE).to_string()),
        "{shown}"
    );

    // Refusals repeat the argument.
    let unknown = format!("spiffe://{TRUST_DOMAIN}/{HOSTILE}");
    for wrong in [
        &["agent", "get", &unknown][..],
        &["suspend", "owner", HOSTILE, "--reason", "a test"],
        &["epoch", "show", "--at-least-as-fresh", HOSTILE],
        &["agent", "get", HOSTILE],
    ] {
        for output in both_forms(&home, &[wrong, &operator].concat()) {
            assert!(!output.status.success(), "{wrong:?}");
        }
    }
    assert_plain("the node's log", &fs::read(cluster.nodes[0].log()).unwrap());
}

#[test]
fn a_hostile_token_or_profile_cannot_control_a_terminal() {
    let home = tempfile::tempdir().unwrap();
    let part = |json: serde_json::Value| URL_SAFE_NO_PAD.encode(json.to_string());
    let claims = value!({
        "iss": HOSTILE, "sub": HOSTILE, "aud": [HOSTILE], "scope": HOSTILE,
        "cnf": { HOSTILE: HOSTILE }, "act": { "sub": { HOSTILE: [HOSTILE] } },
    });
    let token = format!(
        "{}.{}.AA",
        part(value!({ "kid": HOSTILE, "alg": HOSTILE })),
        part(claims)
    );
    fs::write(home.path().join("token"), token).unwrap();
    for output in both_forms(home.path(), &["token", "inspect", "token"]) {
        assert!(output.status.success());
    }
    for hostile in [
        HOSTILE,
        "\u{1b}[2J",
        "endpoints = [\"\\u001b[2J\"]\nroot = 1",
    ] {
        fs::create_dir_all(home.path().join("profile")).unwrap();
        fs::write(home.path().join("profile/client.toml"), hostile).unwrap();
        for output in both_forms(home.path(), &["whoami", "--profile", "profile"]) {
            assert!(!output.status.success());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latin_1_input_causes_no_panic_and_does_not_block_a_suspension() {
    let cluster = Cluster::create(&[]).await;
    Agent::register(&cluster, "billing").await;
    let latin_1 = OsStr::from_bytes(b"caf\xe9");
    let code = |line: &str, variable: &str| {
        let words = line
            .split(' ')
            .map(|it| if it == "?" { latin_1 } else { it.as_ref() });
        let mut command = Command::new(binary());
        command.args(words).current_dir(cluster.path());
        command
            .env("CHANCERY_PROFILE", "profile")
            .env(variable, latin_1);
        command.output().unwrap().status.code()
    };
    assert_eq!(code("stop billing --reason ?", "UNRELATED"), Some(0));
    assert_eq!(code("stop ?", "UNRELATED"), Some(2));
    assert_eq!(code("? --output json", "UNRELATED"), Some(2));
    assert_eq!(code("serve --config none", "CHANCERY_LOG"), Some(2));
    assert_eq!(code("whoami", "CHANCERY_PROFILE"), Some(1));
    let history = json(
        &cluster.path(),
        &["history", "--command", "SUSPEND", "--profile", "profile"],
    );
    assert_eq!(history[0]["reason"], "caf\u{fffd}");
}
