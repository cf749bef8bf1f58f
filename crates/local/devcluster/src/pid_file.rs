//! `dev.pid`, which `chancery dev` keeps locked while it runs, and `chancery dev --stop`.
//!
//! `--stop` asks the kernel which process holds the lock, and ignores the file's content. A stale or
//! copied file therefore never causes a signal to an unrelated process.

use std::{
    fs::File,
    io::{self, Write as _},
    mem::ManuallyDrop,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use chancery_admin::{Failure, Kind, Notes, shell::shell_word};
use rustix::{
    fs::{FlockOperation, fcntl_lock},
    io::Errno,
    process::{Flock, FlockType, Signal, fcntl_getlk, kill_process},
};
use tokio::time::sleep;

const FILE: &str = "dev.pid";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long `--stop` waits for the cluster to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The locked PID file. Dropping it empties the file, but the lock lasts until the process exits.
pub(crate) struct PidFile(ManuallyDrop<File>);

impl PidFile {
    pub(crate) fn lock(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(FILE);
        let failed = |error| Failure::of_file(&path, error);
        let mut file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&path)
            .map_err(failed)?;
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
            failed(error.into()).next("check whether `chancery dev` is already running")
        })?;
        file.set_len(0)
            .and_then(|()| writeln!(file, "{}", std::process::id()))
            .map_err(failed)?;
        Ok(Self(ManuallyDrop::new(file)))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = self.0.set_len(0);
    }
}

/// Stops the `chancery dev` that runs in `directory`, if any, and waits until it has exited.
pub(crate) async fn stop(directory: &Path, notes: Notes) -> Result<(), Failure> {
    let (path, shown) = (directory.join(FILE), shell_word(directory));
    if !path.exists() {
        let problem = format!("{shown} is not the directory of a development cluster");
        return Err(
            Failure::local(problem).next("name the directory that you gave to `chancery dev`")
        );
    }
    let holder = || lock_on(&path).map_err(|error| Failure::of_file(&path, error));
    let Some(lock) = holder()? else {
        notes.note(&format!("no development cluster is running in {shown}"));
        return Ok(());
    };
    let pid = lock.pid.ok_or_else(|| {
        Failure::local("the development cluster runs in another PID namespace")
            .next("run this command in the container that started it")
    })?;
    let process = pid.as_raw_pid();
    if let Err(error) = kill_process(pid, Signal::TERM)
        && error != Errno::SRCH
    {
        return Err(Failure::local(format_args!(
            "cannot stop process {process}: {error}"
        )));
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    while holder()?.is_some_and(|lock| lock.pid == Some(pid)) {
        if Instant::now() > deadline {
            return Err(Failure::local("the development cluster is still running")
                .next(format_args!("read its logs, or run `kill -KILL {process}`")));
        }
        sleep(POLL_INTERVAL).await;
    }
    notes.note(&format!("stopped the development cluster in {shown}"));
    Ok(())
}

/// The development cluster to which a profile belongs, if any.
pub fn directory_of(profile: &Path) -> Option<PathBuf> {
    let profile = profile.canonicalize().ok()?;
    let directory = profile.parent().filter(|_| profile.ends_with("profile"))?;
    directory.join(FILE).exists().then(|| directory.to_owned())
}

pub(crate) fn is_running(directory: &Path) -> bool {
    !matches!(lock_on(&directory.join(FILE)), Ok(None))
}

/// How to start the profile's development cluster, if it has one that is not running.
pub fn restart_advice(profile: &Path) -> Option<String> {
    let directory = directory_of(profile).filter(|it| !is_running(it))?;
    Some(format!(
        "the development cluster is not running: start it with `chancery dev {} --detach`",
        shell_word(&directory)
    ))
}

/// Gives that advice if `failure` is an outage.
pub fn with_restart_advice(failure: Failure, profile: Option<&Path>) -> Failure {
    let is_unanswered = failure.kind == Kind::Outage && failure.reason.is_empty();
    match profile.filter(|_| is_unanswered).and_then(restart_advice) {
        Some(advice) => failure.next(advice),
        None => failure,
    }
}

/// The lock that another process holds on the file, if any.
fn lock_on(path: &Path) -> io::Result<Option<Flock>> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => Ok(fcntl_getlk(file?, &Flock::from(FlockType::WriteLock))?),
    }
}
