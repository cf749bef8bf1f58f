//! Runs the program of `agent run` or `workload -- COMMAND`, so that callers can treat the wrapper
//! as if it were the program.

mod helper;
mod process_tree;
mod signals;
mod watchdog;

use std::{
    ffi::OsString,
    io,
    os::unix::process::ExitStatusExt,
    path::Path,
    process::{Command, ExitStatus},
    time::Duration,
};

use chancery_admin::Failure;
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait},
};
use tokio::{
    signal::unix::{self, SignalKind},
    time::{Instant, sleep, timeout},
};

use self::{
    process_tree::{descendants, has_left_group},
    watchdog::Watchdog,
};

pub(crate) use self::helper::command as helper_command;
pub use self::{
    helper::{Launcher, exec, exit_like, raise},
    signals::{Signals, is_ignored},
    watchdog::serve as run_watchdog,
};

/// How often to check whether terminated processes have exited.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// How long to wait after SIGKILL. A process of another user may never exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// A running program. The kernel kills it if this process dies.
pub struct Program {
    /// The child: the program, or a sandbox's monitor, which exits like it.
    pid: Pid,
    /// The process that gets signals.
    target: Pid,
    /// Set once the program is reaped. Its process ID may then belong to another process.
    status: Option<ExitStatus>,
    signals: Signals,
    child_exits: unix::Signal,
    watchdog: Option<Watchdog>,
}

impl Program {
    /// Starts a command from [`Launcher::command`]. The `temporary` directories are removed if this
    /// process is killed while the program runs.
    ///
    /// Call it on the main thread: the program is killed when the calling thread exits.
    pub async fn start(
        mut command: Command,
        mut signals: Signals,
        temporary: &[&Path],
    ) -> Result<Self, Failure> {
        let failed = |error| Failure::local(format_args!("cannot start the program: {error}"));
        let child_exits = unix::signal(SignalKind::child()).map_err(failed)?;
        let watchdog = Watchdog::start(temporary).await.map_err(failed)?;
        let child = command.spawn().map_err(failed)?;
        signals.listen_to_all()?;
        Ok(Self {
            pid: Pid::from_child(&child),
            target: Pid::from_child(&child),
            status: None,
            signals,
            child_exits,
            watchdog: Some(watchdog),
        })
    }

    /// Sends signals to the program in a sandbox, instead of to its monitor.
    pub(crate) fn redirect_signals(&mut self, program: i32) {
        self.target = Pid::from_raw(program).unwrap_or(self.pid);
    }

    /// Makes this process the parent of the program's orphans, so that [`Self::terminate`] finds
    /// them. Call it before [`Self::start`].
    pub fn adopt_orphans() -> Result<(), Failure> {
        set_child_subreaper(Some(getpid())).map_err(Failure::local)
    }

    /// Forwards signals until the program exits.
    pub async fn wait(&mut self) -> Result<ExitStatus, Failure> {
        loop {
            self.reap().map_err(Failure::local)?;
            if let Some(status) = self.status {
                return Ok(status);
            }
            tokio::select! {
                _ = self.child_exits.recv() => {}
                signal = self.signals.next() => self.forward(signal).await,
            }
        }
    }

    /// Sends SIGTERM to the program and its descendants, and SIGKILL to those that are left after
    /// the grace period.
    pub async fn terminate(&mut self, grace_period: Duration) {
        for process in self.processes() {
            let _ = kill_process(process, Signal::TERM);
        }
        let _ = timeout(grace_period, async {
            let _ = self.wait().await;
            while !self.processes().is_empty() {
                sleep(CHECK_EVERY).await;
            }
        })
        .await;
        // A process may fork between being listed and being killed.
        let deadline = Instant::now() + KILL_TIMEOUT;
        loop {
            let left = self.processes();
            if left.is_empty() || Instant::now() > deadline {
                return;
            }
            for process in left {
                let _ = kill_process(process, Signal::KILL);
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// The program, unless it has exited, and its descendants.
    fn processes(&mut self) -> Vec<Pid> {
        let _ = self.reap();
        let watchdog = self.watchdog.as_ref().map(Watchdog::pid);
        let mut processes = descendants();
        processes.retain(|&process| {
            Some(process) != watchdog && ![self.pid, self.target].contains(&process)
        });
        // The program is signalled first. Otherwise it could see a child die, and exit without cleaning up.
        processes.splice(..0, self.status.is_none().then_some(self.target));
        processes
    }

    /// Reaps every child that has exited. As PID 1, this process inherits all orphans.
    fn reap(&mut self) -> io::Result<()> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.pid => {
                    self.status
                        .get_or_insert(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some((pid, _))) => {
                    if let Some(watchdog) = self.watchdog.take_if(|it| it.pid() == pid) {
                        watchdog.forget();
                    }
                }
                Ok(None) | Err(Errno::CHILD) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sends a signal to the program, unless the program has received it from the terminal.
    async fn forward(&mut self, signal: Signal) {
        let was_for_group = match &mut self.watchdog {
            Some(watchdog) => watchdog.has_received(signal).await,
            None => false,
        };
        if !was_for_group || has_left_group(self.target) {
            // The error is ignored, because the program may have just exited.
            let _ = kill_process(self.target, signal);
        }
    }
}

/// The address of a socket in the form of `SPIFFE_ENDPOINT_SOCKET`.
pub fn endpoint_url(socket: &Path) -> OsString {
    let mut url = OsString::from("unix://");
    url.push(socket);
    url
}
