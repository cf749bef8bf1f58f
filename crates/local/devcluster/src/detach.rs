//! `chancery dev --detach`: runs the same command in a background process, which reports its
//! start-up to the foreground process over a socket on its standard input.

use std::{
    io::{self, Write as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
    sync::Arc,
};

use chancery_admin::{Failure, Notes, shell::shell_word};

use rustix::process::setsid;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Child,
};

use crate::child::{chancery_with_log, terminate};

/// The background process's log, in the cluster's directory.
pub(crate) const LOG_FILE: &str = "dev.log";

/// A line of JSON from the background process to the foreground process.
#[derive(Serialize, Deserialize)]
enum Message {
    Note(String),
    Record(Value),
    Finished(Result<(), Failure>),
}

type PrintJson = Option<fn(&Value) -> Result<(), Failure>>;

/// Prints start-up messages. A background process also sends them to the foreground process.
#[derive(Clone)]
pub struct Startup {
    /// Prints the list of nodes, if the user asked for JSON output.
    print: PrintJson,
    pub(crate) notes: Notes,
    foreground: Option<Arc<UnixStream>>,
}

impl Startup {
    /// Creates the start-up reporter. In a background process, also calls `setsid`, so that closing
    /// the terminal does not stop it.
    pub fn begin(is_background: bool, notes: Notes, print: PrintJson) -> io::Result<Self> {
        let mut foreground = None;
        if is_background {
            setsid()?;
            let socket = io::stdin().as_fd().try_clone_to_owned()?;
            foreground = Some(Arc::new(UnixStream::from(socket)));
        }
        Ok(Self {
            print,
            notes,
            foreground,
        })
    }

    pub(crate) const fn is_background(&self) -> bool {
        self.foreground.is_some()
    }

    pub(crate) fn note(&self, text: &str) {
        self.notes.note(text);
        self.send(&Message::Note(text.to_owned()));
    }

    pub(crate) fn record(&self, value: &Value) -> Result<(), Failure> {
        self.send(&Message::Record(value.clone()));
        self.print.map_or(Ok(()), |print| print(value))
    }

    /// Sends the start-up outcome to the foreground process, which then exits. On failure, the
    /// foreground process first terminates this one.
    pub fn finish(&self, outcome: Result<(), Failure>) {
        self.send(&Message::Finished(outcome));
    }

    fn send(&self, message: &Message) {
        if let Some(mut socket) = self.foreground.as_deref()
            && let Ok(line) = serde_json::to_string(message)
        {
            // The write fails once the foreground process has returned.
            let _ = writeln!(socket, "{line}");
        }
    }
}

/// Starts the background process, and waits until its cluster is ready. If start-up fails or
/// `interrupted` resolves first, stops that process again.
pub(crate) async fn start(
    directory: &Path,
    interrupted: impl Future<Output = ()>,
    startup: &Startup,
) -> Result<(), Failure> {
    let log = directory.join(LOG_FILE);
    let (mut child, socket) = spawn(&log).map_err(|error| {
        Failure::local(format_args!("cannot start the background process: {error}"))
    })?;
    let outcome = tokio::select! {
        outcome = relay(socket, startup) => outcome,
        () = interrupted => Err(Failure::local("interrupted before the cluster was ready")),
    };
    let Err(mut failure) = outcome else {
        return Ok(());
    };
    terminate(&child);
    let _ = child.wait().await;
    if failure.next.is_empty() {
        failure.next = format!("read the log in {}", shell_word(&log));
    }
    Err(failure)
}

fn spawn(log: &Path) -> io::Result<(Child, tokio::net::UnixStream)> {
    let mut command = chancery_with_log(log)?;
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let ours = tokio::net::UnixStream::from_std(ours)?;
    let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
    if let Some(flag) = arguments.iter_mut().find(|word| *word == "--detach") {
        *flag = "--background".into();
    }
    let child = command
        .args(arguments)
        .stdin(OwnedFd::from(theirs))
        .spawn()?;
    Ok((child, ours))
}

/// Prints the background process's messages until it reports the outcome of its start-up.
async fn relay(socket: tokio::net::UnixStream, startup: &Startup) -> Result<(), Failure> {
    let mut lines = BufReader::new(socket).lines();
    // Standard output stays empty if start-up fails.
    let mut record = None;
    while let Some(line) = lines.next_line().await.map_err(Failure::local)? {
        match serde_json::from_str(&line).map_err(Failure::local)? {
            Message::Note(text) => startup.note(&text),
            Message::Record(value) => record = Some(value),
            Message::Finished(outcome) => {
                outcome?;
                return record.map_or(Ok(()), |value| startup.record(&value));
            }
        }
    }
    Err(Failure::local(
        "the background process exited before the cluster was ready",
    ))
}
