//! Runs another command of this binary as a step of the current one, without its output.

use std::{env, process::Stdio};

use chancery_admin::{Failure, Kind};
use serde_json::Value;
use tokio::{io::AsyncWriteExt as _, process::Command};

use crate::exit;

pub struct Subcommand(pub Command);

impl Subcommand {
    pub fn new(arguments: &[&str]) -> Result<Self, Failure> {
        let mut command = Command::new(env::current_exe().map_err(Failure::local)?);
        command.arg("--output=json").args(arguments);
        Ok(Self(command))
    }

    /// Returns the command's notes, or its own failure.
    pub async fn run(mut self, input: Option<&str>) -> Result<Vec<String>, Failure> {
        let command = self.0.stdin(Stdio::piped()).stdout(Stdio::null());
        let mut child = (command.stderr(Stdio::piped()).spawn()).map_err(Failure::local)?;
        if let Some((mut pipe, input)) = child.stdin.take().zip(input) {
            // If the command has ended, its error says why.
            let _ = pipe.write_all(input.as_bytes()).await;
        }
        let done = child.wait_with_output().await.map_err(Failure::local)?;
        let errors = String::from_utf8_lossy(&done.stderr);
        if done.status.success() {
            let lines = errors
                .lines()
                .filter_map(|it| serde_json::from_str::<Value>(it).ok());
            let notes = lines.filter_map(|it| Some(it.get("note")?.as_str()?.to_owned()));
            return Ok(notes.collect());
        }
        let last = errors.lines().last().unwrap_or_default();
        let json: Value = serde_json::from_str(last).unwrap_or_default();
        let field = |name| Some(json.get("error")?.get(name)?.as_str()?.to_owned());
        let mut kinds = [Kind::Usage, Kind::Refused, Kind::Outage, Kind::Unknown].into_iter();
        let kind = kinds.find(|it| done.status.code() == Some(exit::code(*it).into()));
        Err(Failure {
            kind: kind.unwrap_or(Kind::Local),
            reason: field("reason").unwrap_or_default(),
            message: field("message").unwrap_or_else(|| format!("{}: {last}", done.status)),
            next: field("next").unwrap_or_default(),
        })
    }
}
