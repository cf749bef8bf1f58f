//! Signal handling for the graceful shutdown of nodes and other long-running commands.

use std::io::{self, IsTerminal as _};

use chancery_supervisor::program::is_ignored;
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};
use tracing::info;

/// Returns a future that resolves when this process must shut down gracefully, on SIGTERM or
/// SIGINT. If the process was started from a terminal, SIGHUP also stops it, because the terminal
/// was closed.
///
/// Otherwise SIGHUP is ignored: it conventionally asks a daemon to reload its files, but a node
/// reloads its certificates automatically. SIGUSR1 and SIGUSR2 are ignored too, because log
/// rotation tools send them to daemons.
///
/// # Errors
/// The system refuses to install a handler.
pub fn until_stopped() -> io::Result<impl Future<Output = ()> + Send + 'static> {
    until_stopped_with(
        "the node reloads renewed certificates automatically, and reads node.toml only at startup",
    )
}

/// As [`until_stopped`], with the explanation that is logged for an ignored SIGHUP.
pub fn until_stopped_with(
    explanation: &'static str,
) -> io::Result<impl Future<Output = ()> + Send + 'static> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut user1 = signal(SignalKind::user_defined1())?;
    let mut user2 = signal(SignalKind::user_defined2())?;
    // `nohup` makes the process ignore SIGHUP, and it stays ignored.
    let mut hangup = match is_ignored(Signal::HUP) {
        true => None,
        false => Some(signal(SignalKind::hangup())?),
    };
    let has_terminal = io::stdin().is_terminal() || io::stderr().is_terminal();
    Ok(async move {
        loop {
            let hung_up = async {
                match &mut hangup {
                    Some(hangup) => hangup.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                _ = user1.recv() => info!("SIGUSR1 ignored"),
                _ = user2.recv() => info!("SIGUSR2 ignored"),
                _ = hung_up => {
                    if has_terminal {
                        return;
                    }
                    info!("SIGHUP ignored: {explanation}");
                }
            }
        }
    })
}

/// Arranges for SIGTERM when the parent process exits, even if it is killed. Returns whether the
/// process with this ID is still the parent.
pub fn follow_parent(parent: Option<u32>) -> io::Result<bool> {
    set_parent_process_death_signal(Some(Signal::TERM))?;
    Ok(parent == Some(std::os::unix::process::parent_id()))
}
