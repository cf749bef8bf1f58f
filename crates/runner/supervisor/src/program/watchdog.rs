//! A second child process, which notices two things that the wrapper cannot notice itself.
//!
//! - A terminal sends Ctrl-C to the whole process group, and the program must not get it twice. A
//!   supervisor sends the same signal to the wrapper alone, and the program must get it. The
//!   watchdog is in the same group, so it receives the signal only in the first case.
//! - If the wrapper is killed, the watchdog removes the temporary directories, which hold a key.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Duration,
};

use chancery_admin::Failure;
use rustix::process::{Pid, Signal};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    time::{sleep, timeout},
};

use super::{helper, signals::Signals};

/// The signals that a terminal sends. Others are always forwarded, so that they reach the program
/// even from a tool that signals every process of this executable.
const FROM_TERMINAL: [Signal; 4] = [Signal::INT, Signal::QUIT, Signal::HUP, Signal::WINCH];
/// How long the watchdog may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The wrapper's handle. Dropping it kills the watchdog, which then removes nothing.
pub(super) struct Watchdog {
    pid: Pid,
    process: Option<Child>,
    socket: UnixStream,
    /// Whether the watchdog may still be queried. False after a timeout or an I/O error.
    is_responsive: bool,
}

impl Watchdog {
    /// Starts the watchdog, and waits until it handles signals.
    pub(super) async fn start(temporary: &[&Path]) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        let process = helper::command("watchdog")
            .arg("--")
            .args(temporary)
            // The program can read this process's environment, which needs only the linker's settings.
            .env_clear()
            .envs(
                std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"LD_")),
            )
            .stdin(OwnedFd::from(theirs.into_std()?))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut watchdog = Self {
            pid: Pid::from_child(&process),
            process: Some(process),
            socket,
            is_responsive: true,
        };
        watchdog.ask(0).await;
        Ok(watchdog)
    }

    pub(super) const fn pid(&self) -> Pid {
        self.pid
    }

    /// Drops the handle of a watchdog that has been reaped.
    pub(super) fn forget(mut self) {
        self.process = None;
    }

    /// Whether a terminal's signal that the wrapper has just received reached the watchdog too.
    pub(super) async fn has_received(&mut self, signal: Signal) -> bool {
        FROM_TERMINAL.contains(&signal) && self.ask(signal.as_raw()).await
    }

    async fn ask(&mut self, number: i32) -> bool {
        if !self.is_responsive {
            return false;
        }
        let exchange = async {
            self.socket.write_i32(number).await?;
            self.socket.read_u8().await
        };
        let answer = timeout(ANSWER_TIMEOUT, exchange).await;
        self.is_responsive = matches!(answer, Ok(Ok(_)));
        matches!(answer, Ok(Ok(1)))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The watchdog process: answers the wrapper on standard input until the wrapper dies.
pub async fn serve(temporary: &[PathBuf]) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    signals.listen_to_all()?;
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let socket = socket.and_then(|socket| UnixStream::from_std(socket.into()));
    let mut socket = socket.map_err(Failure::local)?;
    while let Ok(number) = socket.read_i32().await {
        // Lets the runtime deliver a signal that arrived together with the question.
        sleep(Duration::from_millis(1)).await;
        let _ = socket.write_u8(signals.take(number).await.into()).await;
    }
    for directory in temporary {
        let _ = std::fs::remove_dir_all(directory);
    }
    Ok(())
}
