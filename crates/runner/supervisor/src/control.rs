//! Lists this machine's isolated runs, and changes one while it runs.
//!
//! A run listens on a Unix socket in its record. It greets a client, which then sends one [`RunChange`] as
//! JSON and reads the result. So a client that gives up on a suspended run changes nothing.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::PathBuf,
    time::Duration,
};

use chancery_admin::Failure;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    time::timeout,
};

use crate::{PublishedPort, run_record::RunDirectory};

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// Changes to a run's network. Hosts have the syntax of `--allow-host`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RunChange {
    pub allow: Vec<String>,
    pub disallow: Vec<String>,
    pub publish: Vec<PublishedPort>,
    /// Ports on this machine.
    pub unpublish: Vec<u16>,
}

/// What a run's network allows.
#[derive(Default, Serialize, Deserialize)]
pub struct NetworkStatus {
    pub allowed: Vec<String>,
    pub published: Vec<String>,
    pub blocked: Vec<String>,
}

/// An isolated run that is in progress.
pub struct IsolatedRun {
    pub id: String,
    pub agent: String,
    pub directory: String,
    record: RunDirectory,
}

/// This user's isolated runs on this machine.
pub fn isolated_runs() -> Vec<IsolatedRun> {
    let runs = RunDirectory::all().into_iter().filter_map(|record| {
        let description = record
            .description()
            .filter(|it| it.is_isolated && !record.has_ended())?;
        Some(IsolatedRun {
            id: record.id(),
            agent: description.agent,
            directory: description.directory,
            record,
        })
    });
    let mut runs = Vec::from_iter(runs);
    runs.sort_by_cached_key(|it| (it.agent.clone(), it.directory.clone(), it.id.clone()));
    runs
}

impl IsolatedRun {
    /// Applies all of the changes, or none.
    pub async fn change(&self, change: &RunChange) -> Result<NetworkStatus, Failure> {
        let exchange = async {
            let (_directory, path) = socket_path(&self.record)?;
            let mut stream = UnixStream::connect(path).await?;
            timeout(TIMEOUT, stream.read_u8()).await??;
            send(&mut stream, change).await?;
            receive::<Result<NetworkStatus, String>>(&mut stream).await
        };
        let answer = exchange.await.map_err(|error| {
            Failure::local(format_args!("the run {} did not answer: {error}", self.id)).next(
                "if it is starting, try again. If it was suspended with Ctrl-Z, resume it first",
            )
        })?;
        answer.map_err(Failure::usage)
    }
}

/// The run's end of the socket.
pub(crate) struct Listener(UnixListener);

/// A client that waits for the result of its change.
pub(crate) struct Client(UnixStream);

impl Listener {
    pub(crate) fn bind(record: &RunDirectory) -> io::Result<Self> {
        let (_directory, path) = socket_path(record)?;
        UnixListener::bind(path).map(Self)
    }

    /// Waits for a client, and reads its change.
    pub(crate) async fn accept(&self) -> io::Result<(RunChange, Client)> {
        let (mut stream, _) = self.0.accept().await?;
        // In case a program can see the socket: every sandbox has its own network namespace.
        let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net"));
        let peer = stream.peer_cred()?.pid().unwrap_or(0);
        if network(&peer.to_string())? != network("self")? {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        stream.write_u8(b'\n').await?;
        Ok((
            timeout(TIMEOUT, receive(&mut stream)).await??,
            Client(stream),
        ))
    }
}

impl Client {
    pub(crate) async fn answer(mut self, result: &Result<NetworkStatus, String>) {
        let _ = timeout(TIMEOUT, send(&mut self.0, result)).await;
    }
}

/// A socket's path is limited to 107 bytes, so this one leads through an open directory.
fn socket_path(record: &RunDirectory) -> io::Result<(File, PathBuf)> {
    let directory = File::open(&record.0)?;
    let path = format!("/proc/self/fd/{}/control", directory.as_raw_fd());
    Ok((directory, path.into()))
}

async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

async fn receive<T: serde::de::DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut message = Vec::new();
    stream
        .take(MAX_MESSAGE_BYTES)
        .read_to_end(&mut message)
        .await?;
    Ok(serde_json::from_slice(&message)?)
}
