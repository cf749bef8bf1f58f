//! The personal cluster: a development cluster that commands start when they need it.

use std::{
    env,
    net::TcpListener,
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{Failure, Notes, Silent, directories};
use chancery_files::managed::{create_private_directory, lock};
use chancery_supervisor::{is_key, isolated_runs};
use rustix::process::getuid;

use crate::{
    child::chancery,
    pid_file::{directory_of, is_running, restart_advice, stop},
    ports::{Ports, loopback},
    remembered::Remembered,
};

/// The ports are below those that the kernel gives to clients, and ten apart for each user.
const FIRST_PORT: u16 = 17_000;
const USERS: u16 = 1_000;
/// A script may have started the cluster just before.
const STARTING_TIME: Duration = Duration::from_secs(1);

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

/// Starts the cluster, and creates it if necessary. A running one is first stopped if `is_broken`, or
/// if an older release runs it and no isolated run would be interrupted.
pub async fn start(is_broken: impl FnOnce() -> bool) -> Result<(), Failure> {
    let directory = directory()?;
    create_private_directory(directory.parent().unwrap_or(&directory))?;
    // Whoever comes second waits until the cluster is ready.
    let _lock = lock(&directory.with_extension("lock"))?;
    if is_running(&directory) {
        let is_outdated = Remembered::load(&directory).is_older() && isolated_runs().is_empty();
        if !is_outdated && !is_broken() {
            return Ok(());
        }
        stop(&directory, &Silent).await?;
    }
    // `--detach` exits once the cluster is ready, which then is no child of this process.
    let mut dev = chancery().map_err(Failure::local)?;
    dev.args(["--output=json", "dev", "--detach"]);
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

/// Before a command that uses `profile`: starts a stopped personal cluster, or names another stopped
/// development cluster while the command waits for it.
pub async fn wake(profile: &Path, notes: Notes) {
    if restart_advice(profile).is_none() {
        return;
    }
    if is_personal(profile) {
        // Some commands need no node.
        if let Err(failure) = start(|| false).await {
            notes.note_always(&format!(
                "the personal cluster did not start. {}",
                failure.to_text()
            ));
        }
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
