//! Runs the `chancery` binary as an operator does, and prints its commands in shell syntax.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
};

use serde_json::Value;
use tokio::process::Command;

use crate::{Outcome, say};

/// The exit code of a refused command (`chancery --help`).
const REFUSED: i32 = 3;

/// The binary, and the working directory of its commands.
#[derive(Debug, Clone)]
pub struct Chancery {
    binary: PathBuf,
    directory: PathBuf,
}

/// The outcome of a command.
#[derive(Debug)]
pub enum Answer {
    /// The command succeeded and printed this JSON.
    Done(Value),
    /// The command was refused, with a machine-readable reason and a message.
    Refused { reason: String, message: String },
}

impl Chancery {
    /// Finds `chancery` next to the demo's executable. Its commands will run in `directory`.
    pub fn beside_this(directory: &Path) -> Outcome<Self> {
        let this = std::env::current_exe()?;
        let binary = this.with_file_name("chancery");
        if !binary.is_file() {
            return Err(format!(
                "`{}` does not exist: build it with `make demo`",
                binary.display()
            )
            .into());
        }
        Ok(Self {
            binary,
            directory: directory.to_owned(),
        })
    }

    /// The working directory of the commands, which holds all files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The path of the binary.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// A command of the operator. It keeps its files in the demo's directory, and uses no proxy.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(words)
            .current_dir(&self.directory)
            .env("CHANCERY_PROFILE", "profile")
            .envs(
                ["XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"]
                    .map(|name| (name, self.directory.join("user"))),
            )
            .envs([("NO_PROXY", "*"), ("no_proxy", "*")])
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Prints a command and runs it. It must succeed.
    pub async fn run(&self, words: &[&str]) -> Outcome<Value> {
        say::command(words);
        match self.try_run(words).await? {
            Answer::Done(answer) => Ok(answer),
            Answer::Refused { reason, message } => Err(format!(
                "`chancery {}` was refused [{reason}]: {message}",
                words.join(" ")
            )
            .into()),
        }
    }

    /// Runs a command that may be refused. Any other failure ends the demo.
    pub async fn try_run(&self, words: &[&str]) -> Outcome<Answer> {
        let output = self
            .command(words)
            .args(["--output", "json"])
            .output()
            .await?;
        if output.status.success() {
            return Ok(Answer::Done(serde_json::from_slice(&output.stdout)?));
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let error: Value = serde_json::from_str(&stderr).unwrap_or_default();
        if output.status.code() == Some(REFUSED) {
            return Ok(Answer::Refused {
                reason: text(&error, "/error/reason"),
                message: text(&error, "/error/message"),
            });
        }
        Err(format!("`chancery {}` failed: {}", words.join(" "), stderr.trim()).into())
    }
}

/// A string in the output of a command; empty when it is missing.
pub fn text(answer: &Value, pointer: &str) -> String {
    answer
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned()
}

/// A number in the output of a command; 0 when it is missing.
pub fn number(answer: &Value, pointer: &str) -> u64 {
    answer
        .pointer(pointer)
        .and_then(Value::as_u64)
        .unwrap_or_default()
}
