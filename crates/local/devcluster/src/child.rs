//! Child processes of the `chancery` binary.

use std::{fs::File, io, path::Path, process::Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

pub(crate) fn chancery() -> io::Result<Command> {
    // If an upgrade has replaced the executable, only `/proc/self/exe` still refers to the running
    // program.
    let path = Some(std::env::current_exe()?).filter(|it| it.exists());
    let mut command = Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()));
    command.stdin(Stdio::null());
    Ok(command)
}

/// Like [`chancery`], but appends standard output and standard error to the file `log`.
pub(crate) fn chancery_with_log(log: &Path) -> io::Result<Command> {
    let log = File::options().create(true).append(true).open(log)?;
    let mut command = chancery()?;
    command.stdout(log.try_clone()?).stderr(log);
    Ok(command)
}

/// Sends SIGTERM, unless the process is known to have exited.
pub(crate) fn terminate(child: &Child) {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        let _ = kill_process(pid, Signal::TERM);
    }
}
