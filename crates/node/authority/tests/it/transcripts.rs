//! Golden transcripts: stories in `transcripts/*.txt` that a reviewer can read. A line after `> `
//! is a command or a question; the lines after it, up to an empty one, are its outcome.
//!
//! This writes the current outcomes; read the difference before you keep it: `REWRITE=1 cargo test
//! -p chancery-authority transcripts::`

use std::fs;
use std::path::Path;

use crate::narrator::Narrator;

/// Replays a transcript, and returns it with the actual outcome of each line.
fn replayed(story: &str) -> String {
    let mut narrator = Narrator::new();
    let mut replay = String::new();
    let mut outcome = false;
    for line in story.lines() {
        if let Some(action) = line.strip_prefix("> ") {
            replay.push_str(line);
            replay.push('\n');
            for consequence in narrator.tell(action) {
                replay.push_str(&consequence);
                replay.push('\n');
            }
            outcome = true;
            continue;
        }
        // The previous outcome ends with an empty line.
        outcome &= !line.is_empty();
        if !outcome {
            replay.push_str(line);
            replay.push('\n');
        }
    }
    replay
}

fn check(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/transcripts")
        .join(name);
    let story = fs::read_to_string(&path).unwrap();
    let replay = replayed(&story);
    if std::env::var_os("REWRITE").is_some_and(|value| value == "1") {
        fs::write(&path, replay).unwrap();
        return;
    }
    let lines = story.lines().zip(replay.lines()).enumerate();
    for (at, (expected, present)) in lines {
        assert_eq!(present, expected, "{name}:{}", at + 1);
    }
    assert_eq!(replay, story, "{name}");
}

#[test]
fn agent_lifecycle_matches_its_transcript() {
    check("agent.txt");
}

#[test]
fn signing_key_lifecycle_matches_its_transcript() {
    check("issuer.txt");
}

#[test]
fn revocation_lifecycle_matches_its_transcript() {
    check("revocation.txt");
}

#[test]
fn gateway_and_connection_lifecycle_matches_its_transcript() {
    check("gateway.txt");
}
