//! The personal cluster: a development cluster that commands start when they need it.

use std::{
    env, fs,
    net::TcpListener,
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{ClusterAccess, Failure, Notes, Silent, directories};
use chancery_connection::account::now_ms;
use chancery_files::managed::{create_private_directory, lock, replace_public};
use chancery_supervisor::{is_key, isolated_runs};
use rustix::process::getuid;

use crate::{
    child::chancery,
    control::ask,
    directory::DevDirectory,
    idle,
    network::NetworkSettings,
    pid_file::{directory_of, is_running, restart_advice, stop},
    ports::{Ports, loopback},
    remembered::Remembered,
    renewal,
};

/// The ports are below those that the kernel gives to clients, and ten apart for each user.
const FIRST_PORT: u16 = 17_000;
const USERS: u16 = 1_000;
/// A script may have started the cluster just before.
const STARTING_TIME: Duration = Duration::from_secs(1);
const CLOCK_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CLOCK_DIFFERENCE_MS: u64 = 5_000;
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);
/// The file that names the HTTP proxy and CA certificate environment variables that were set in the
/// last `chancery run`. It omits their values, which may be secret.
const NETWORK_FILE: &str = "dev-network";

pub fn directory() -> Result<PathBuf, Failure> {
    directories::personal_cluster().ok_or_else(|| {
        Failure::usage("the personal cluster needs a home directory")
            .next("set HOME to a directory that you own")
    })
}

pub fn is_personal(profile: &Path) -> bool {
    let personal = directory().ok().and_then(|it| it.canonicalize().ok());
    personal.is_some() && personal == directory_of(profile)
}

/// Free ports for a new personal cluster.
pub(crate) fn free_ports() -> Option<Ports> {
    let own = u16::try_from(getuid().as_raw() % u32::from(USERS)).ok()?;
    let is_free = |port| TcpListener::bind(loopback(port)).is_ok();
    let mut blocks = (own..own + USERS).map(|it| FIRST_PORT + it % USERS * 10);
    let api = blocks.find(|it| (*it..it + 3).all(is_free))?;
    Some(Ports {
        api,
        peer: api + 1,
        admin: api + 2,
    })
}

/// Starts the personal cluster, and creates it if necessary. The cluster does not exit for being
/// idle while this process lives.
///
/// A running cluster is restarted if `is_broken` returns true. It is also restarted if an older
/// release runs it, unless that would interrupt an isolated run.
pub async fn start(is_broken: impl FnOnce() -> bool) -> Result<(), Failure> {
    let is_outdated = |it: &Remembered| it.is_older() && isolated_runs().is_empty();
    start_unless_usable(|it| !is_outdated(it) && !is_broken()).await
}

async fn start_unless_usable(is_usable: impl FnOnce(&Remembered) -> bool) -> Result<(), Failure> {
    let directory = directory()?;
    create_private_directory(directory.parent().unwrap_or(&directory))?;
    idle::prevent(&directory);
    // Whoever comes second waits until the cluster is ready.
    let _lock = lock(&directory.with_extension("lock"))?;
    let mut on_demand = true;
    if is_running(&directory) {
        let remembered = Remembered::load(&directory);
        if is_usable(&remembered) && agrees_with_clock(&directory).await? {
            return Ok(());
        }
        on_demand = !remembered.is_started_by_user;
        stop(&directory, &Silent).await?;
    }
    // With `--detach`, the command exits once the cluster is ready, so the cluster is not left as a
    // child of this process.
    let mut dev = chancery().map_err(Failure::local)?;
    dev.args(["--output=json", "dev", "--detach"]);
    dev.args(on_demand.then_some("--on-demand"));
    NetworkSettings::of_this_process().apply(&mut dev);
    // It outlives this command, so it must hold neither the project's directory nor the user's keys.
    dev.current_dir("/");
    for (name, value) in env::vars_os() {
        if is_key(&name.to_string_lossy(), &value.to_string_lossy()) {
            dev.env_remove(name);
        }
    }
    let done = dev.output().await.map_err(Failure::local)?;
    if done.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&done.stderr);
    let last = errors.lines().last().unwrap_or_default();
    Err(Failure::from_json(last)
        .unwrap_or_else(|| Failure::local(format_args!("{}: {last}", done.status))))
}

/// Returns true if the running node's clock matches the system clock and its certificate is valid.
/// Otherwise the caller restarts the cluster, which fixes both problems.
///
/// Both can occur after the machine has slept. The node takes a minute to accept the jump in time,
/// and its certificate may have expired.
async fn agrees_with_clock(directory: &Path) -> Result<bool, Failure> {
    let earliest = now_ms().saturating_sub(MAX_CLOCK_DIFFERENCE_MS);
    let answer = ask(directory, None, CLOCK_TIMEOUT).await.ok();
    let expected = earliest..now_ms().saturating_add(MAX_CLOCK_DIFFERENCE_MS);
    let node = DevDirectory::of(Some(directory))?.node(1);
    Ok(answer.is_none_or(|it| expected.contains(&it.wall_ms)) && renewal::is_valid(&node))
}

/// If `cluster` is the personal cluster, passes this process's environment variables for HTTP
/// proxies and CA certificates to its gateway.
pub async fn follow_network(cluster: &ClusterAccess, notes: Notes) -> Result<(), Failure> {
    if !cluster.profile().is_some_and(|it| is_personal(&it)) {
        return Ok(());
    }
    let directory = directory()?;
    let _lock = lock(&directory.with_extension("lock"))?;
    let settings = NetworkSettings::of_this_process();
    // A process with no proxy or CA variables and no terminal, such as a cron job, probably lacks
    // the user's shell environment. In that case, leave the gateway's settings unchanged instead of
    // clearing them.
    let is_unknown = settings.variables().is_empty() && fs::File::open("/dev/tty").is_err();
    let record = directory.join(NETWORK_FILE);
    let (names, last) = (
        settings.variables().join(", "),
        fs::read_to_string(&record).unwrap_or_default(),
    );
    if !is_unknown && names != last {
        replace_public(&record, names.as_bytes())?;
    }
    match ask(&directory, (!is_unknown).then_some(settings), RESTART_TIMEOUT).await {
        Ok(answer) if is_unknown && !answer.variables.is_empty() => notes.note_always(&format!(
            "warning: the personal cluster's gateway keeps {} from an earlier start, because this run \
             has no terminal. If that is wrong, run `chancery dev --stop`, and start again",
            answer.variables.join(", ")
        )),
        Ok(_) if is_unknown && !last.is_empty() => notes.note_always(&format!(
            "warning: the personal cluster has restarted without {last}, which an earlier run had set. If \
             calls fail, set the same for this run"
        )),
        Ok(answer) => {
            let changed = answer.changed?.join(", ");
            if !changed.is_empty() {
                notes.note_always(&format!(
                    "the personal cluster's gateway now uses this shell's proxy and trust settings, \
                     for all runs. Changed: {changed}"
                ));
            }
        }
        Err(_) => notes.note_always(
            "the personal cluster keeps the proxy and trust settings with which it started. If \
             yours have changed, run `chancery dev --stop`, and start again",
        ),
    }
    Ok(())
}

/// Before a command that uses `profile`: starts a stopped personal cluster, or names another stopped
/// development cluster while the command waits for it.
pub async fn wake(profile: &Path, notes: Notes) {
    if is_personal(profile) {
        // Some commands need no node.
        if let Err(failure) = start_unless_usable(|_| true).await {
            notes.note_always(&format!(
                "the personal cluster did not start. {}",
                failure.to_text()
            ));
        }
        return;
    }
    if restart_advice(profile).is_none() {
        return;
    }
    let profile = profile.to_owned();
    tokio::spawn(async move {
        tokio::time::sleep(STARTING_TIME).await;
        if let Some(advice) = restart_advice(&profile) {
            notes.note(&format!("({advice})"));
        }
    });
}
