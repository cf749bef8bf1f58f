//! Writes a transcript of the test, and compares it with `transcript.txt`.

use std::{fmt::Write as _, path::PathBuf};

use chancery_tests::{
    chancery::{json, run},
    cluster::Cluster,
};
use serde_json::Value;

/// The environment variable that, set to `1`, regenerates `transcript.txt`.
const REWRITE: &str = "REWRITE";

/// The transcript so far.
#[derive(Default)]
pub struct Transcript {
    text: String,
}

impl Transcript {
    /// Adds a line.
    pub fn say(&mut self, line: &str) {
        writeln!(self.text, "{line}").unwrap();
    }

    /// Adds a title.
    pub fn title(&mut self, title: &str) {
        writeln!(self.text, "\n# {title}").unwrap();
    }

    /// Runs a command that must succeed, and adds its command line to the transcript.
    pub fn succeed(&mut self, cluster: &Cluster, arguments: &[&str]) -> Value {
        self.say(&format!("> chancery {}", arguments.join(" ")));
        json(&cluster.path(), &with_profile(arguments))
    }

    /// Runs a command that must be refused, and adds it with its error output.
    pub fn refused(&mut self, cluster: &Cluster, arguments: &[&str]) {
        self.say(&format!("> chancery {}", arguments.join(" ")));
        let output = run(&cluster.path(), &with_profile(arguments));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{stderr}");
        for line in stderr.lines() {
            self.say(&format!("  {line}"));
        }
    }

    /// Adds the leader's list of voters, learners and removed nodes to the transcript.
    pub async fn members(&mut self, cluster: &Cluster, serving: &[usize]) {
        let leader = cluster.leader(serving).await;
        let endpoint = cluster.nodes[leader].api();
        let list = ["node", "list", "--all", "--endpoint", &endpoint];
        let nodes = json(&cluster.path(), &with_profile(&list));
        let mut line = String::from(" ");
        for standing in ["voter", "learner", "removed"] {
            let numbers: Vec<String> = nodes
                .as_array()
                .unwrap()
                .iter()
                .filter(|node| node["standing"] == standing)
                .map(|node| node["number"].to_string())
                .collect();
            if !numbers.is_empty() {
                write!(line, " {standing}: {};", numbers.join(", ")).unwrap();
            }
        }
        self.say(line.trim_end_matches(';'));
    }

    /// Compares the transcript with `transcript.txt`.
    pub fn end(self) {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("e2e/membership/transcript.txt");
        if std::env::var_os(REWRITE).is_some_and(|value| value == "1") {
            std::fs::write(&path, &self.text).unwrap();
        }
        let written = std::fs::read_to_string(&path).unwrap();
        assert_eq!(
            self.text, written,
            "the transcript has changed; REWRITE=1 writes it again"
        );
    }
}

/// Appends the operator's `--profile` option to the arguments.
pub fn with_profile<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--profile", "profile"]].concat()
}
