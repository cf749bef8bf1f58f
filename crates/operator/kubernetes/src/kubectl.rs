//! Runs `kubectl`, which knows the user's kubeconfig and its credential plugins.

use std::process::Stdio;

use chancery_admin::Failure;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, copy, sink},
    process::{Child, Command},
    sync::watch,
    time::{Duration, timeout},
};

/// The timeout for kubectl's startup. It allows for a credential plugin that asks the user to sign
/// in.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of kubectl's standard error is kept.
const STDERR_BYTES: usize = 2_048;
/// How long to wait for kubectl's error output, which may arrive after its HTTP response.
const STDERR_DELAY: Duration = Duration::from_millis(200);

/// A `kubectl proxy` or `kubectl port-forward`, which is stopped when this is dropped.
pub struct Tunnel {
    child: Child,
    stderr: watch::Sender<Vec<u8>>,
    /// The first line that kubectl printed, which names the address that it listens on.
    pub announcement: String,
}

impl Tunnel {
    /// Starts kubectl, and waits until it listens.
    pub async fn open(arguments: &[&str]) -> Result<Self, Failure> {
        let failed = |why: &dyn std::fmt::Display| {
            Failure::local(format_args!("`kubectl {}`: {why}", arguments.join(" ")))
                .next("check that kubectl is installed, and that `kubectl get pods` works")
        };
        let mut child = Command::new("kubectl")
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(&error))?;
        let (Some(stdout), Some(mut stderr)) = (child.stdout.take(), child.stderr.take()) else {
            return Err(failed(&"no output"));
        };
        let (mut stdout, mut announcement) = (BufReader::new(stdout), String::new());
        let read = timeout(START_TIMEOUT, stdout.read_line(&mut announcement)).await;
        let read = read.map_err(|error| failed(&error))?;
        if read.map_err(|error| failed(&error))? == 0 {
            let mut why = String::new();
            let _ = stderr.read_to_string(&mut why).await;
            return Err(failed(&why.trim()));
        }
        // kubectl prints a line for each connection, and would block on a full pipe.
        tokio::spawn(async move { copy(&mut stdout, &mut sink()).await });
        let kept = watch::Sender::new(Vec::new());
        let sender = kept.clone();
        tokio::spawn(async move {
            let mut chunk = Vec::with_capacity(STDERR_BYTES);
            while let Ok(1..) = stderr.read_buf(&mut chunk).await {
                sender.send_modify(|kept| {
                    kept.append(&mut chunk);
                    kept.drain(..kept.len().saturating_sub(STDERR_BYTES));
                });
            }
        });
        Ok(Self {
            stderr: kept,
            child,
            announcement,
        })
    }

    /// What kubectl and its credential plugin have printed to standard error since the last call.
    pub async fn take_errors(&self) -> String {
        let _ = timeout(STDERR_DELAY, self.stderr.subscribe().changed()).await;
        let printed = self.stderr.send_replace(Vec::new());
        let printed = String::from_utf8_lossy(&printed);
        let lines = printed.split(char::is_control).map(str::trim);
        Vec::from_iter(lines.filter(|line| !line.is_empty())).join("; ")
    }

    pub fn is_open(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}
