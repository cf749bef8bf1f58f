//! Shuts down the personal cluster (the local background cluster of `chancery run`) when it is
//! idle.
//!
//! Each CLI command holds a shared lock on a file until it exits. The cluster exits only while it
//! holds the exclusive lock. So a command either keeps the cluster running, or waits until it has
//! exited and then starts it again.

use std::{
    env,
    fs::{self, File},
    mem,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::{Duration, SystemTime},
};

use chancery_admin::{ClusterAccess, Failure, pages, time::DurationArg};
use chancery_client::v1::{self, principal::Kind};
use tokio::time::{Instant, sleep};

const VARIABLE: &str = "CHANCERY_IDLE_TIMEOUT";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);
const CHECKS_PER_TIMEOUT: u32 = 20;
const CALL_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));

/// How long the cluster may be idle. `None` if there is no limit.
pub(crate) fn timeout() -> Result<Option<Duration>, Failure> {
    let Some(text) = env::var_os(VARIABLE).filter(|it| !it.is_empty()) else {
        return Ok(Some(DEFAULT_TIMEOUT));
    };
    let text = text
        .to_str()
        .ok_or_else(|| Failure::usage(format_args!("{VARIABLE} is not UTF-8")))?;
    let given = text.parse::<DurationArg>();
    let given = given.map_err(|why| Failure::usage(format_args!("{VARIABLE}: {why}")))?;
    Ok(Some(given.0).filter(|it| !it.is_zero()))
}

fn open(directory: &Path) -> Option<File> {
    let path = directory.with_extension("use");
    File::options().create(true).append(true).open(path).ok()
}

/// Keeps the cluster in `directory` from exiting while this process lives.
pub(crate) fn prevent(directory: &Path) {
    static HELD: OnceLock<Option<File>> = OnceLock::new();
    HELD.get_or_init(|| {
        let file = open(directory)?;
        file.lock_shared().ok()?;
        // Touch the file, so that the cluster also notices a command that starts and exits between
        // two idle checks.
        let _ = file.set_modified(SystemTime::now());
        Some(file)
    });
}

/// Takes the exclusive lock that lets the cluster exit, and returns the locked file. Returns `None`
/// if the cluster is in use: a CLI command holds the shared lock, or has held it since the previous
/// call.
fn lock_if_unused(directory: &Path, last_use: &mut Option<SystemTime>) -> Option<File> {
    let file = open(directory)?;
    file.try_lock().ok()?;
    let modified = file.metadata().and_then(|it| it.modified()).ok();
    (mem::replace(last_use, modified) == modified).then_some(file)
}

/// Resolves once the cluster has been idle for `timeout`, or its directory is deleted.
///
/// If the cluster was idle, this process keeps the lock file exclusively locked until it exits. New
/// CLI commands therefore wait, instead of using a cluster that is shutting down.
pub(crate) async fn until_idle(directory: &Path, port: u16, timeout: Duration) {
    let (mut since, mut last_use) = (Instant::now(), None);
    // Also exit if the directory is deleted, because `chancery dev --stop` could then not stop the
    // cluster.
    while directory.exists() {
        sleep(timeout / CHECKS_PER_TIMEOUT).await;
        if lock_if_unused(directory, &mut last_use).is_none() {
            since = Instant::now();
        } else if since.elapsed() >= timeout {
            if !has_clients(port)
                && matches!(has_workloads(directory).await, Ok(false))
                && let Some(lock) = lock_if_unused(directory, &mut last_use)
            {
                return mem::forget(lock);
            }
            since = Instant::now();
        }
    }
}

/// Whether the cluster has a registered service, or an agent with its own key. If so, the cluster
/// must not exit when idle. Such programs connect through an SDK, which unlike the CLI cannot start
/// the cluster again.
async fn has_workloads(directory: &Path) -> Result<bool, Failure> {
    let client = ClusterAccess::for_profile(&directory.join("profile"), CALL_TIMEOUT).client()?;
    let principals = pages::all(&client, v1::ListPrincipalsRequest::default()).await?;
    let agents = pages::all(&client, v1::ListRequest::default()).await?;
    let is_service = |it: &v1::Principal| matches!(it.kind, Some(Kind::Service(_)));
    Ok(principals.iter().any(is_service) || agents.iter().any(|it| !it.key_thumbprints.is_empty()))
}

/// Whether a process of this user is connected to `port`. Ignores the cluster's own processes,
/// which share its Unix session.
fn has_clients(port: u16) -> bool {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let lines = tables.iter().flatten().flat_map(|it| it.lines());
    let port = format!(":{port:04X}");
    // The third column is the remote address, and the tenth is the inode (proc_net(5)).
    let sockets = Vec::from_iter(lines.filter_map(|line| {
        let mut columns = line.split_whitespace();
        columns.nth(2).filter(|it| it.ends_with(&port))?;
        Some(PathBuf::from(format!("socket:[{}]", columns.nth(6)?)))
    }));
    let entries = |path: &Path| path.read_dir().into_iter().flatten().flatten();
    let is_client = |it: fs::DirEntry| it.path().read_link().is_ok_and(|it| sockets.contains(&it));
    let own = session_of(Path::new("/proc/self"));
    let mut processes = entries(Path::new("/proc")).map(|it| it.path());
    processes.any(|it| session_of(&it) != own && entries(&it.join("fd")).any(is_client))
}

fn session_of(process: &Path) -> Option<String> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.nth(3).map(str::to_owned)
}
