//! Runs `kubectl`, which knows the user's kubeconfig and its credential plugins.

use std::process::Stdio;

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, copy, sink},
    process::{Child, Command},
    time::{Duration, timeout},
};

use crate::failure::Failure;

/// Long enough for a credential plugin that asks the user to sign in.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A `kubectl proxy` or `kubectl port-forward`, which is stopped when this is dropped.
pub struct Tunnel {
    child: Child,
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
        tokio::spawn(async move { copy(&mut stderr, &mut sink()).await });
        Ok(Self {
            child,
            announcement,
        })
    }

    pub fn is_open(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}
