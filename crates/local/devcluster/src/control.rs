//! The control socket of the personal cluster, the local background cluster that `chancery run`
//! starts. CLI commands use it to read the cluster's clock, and to pass new HTTP proxy and CA
//! certificate settings to the cluster's gateway.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    path::Path,
    time::Duration,
};

use chancery_admin::Failure;
use chancery_machine::SystemClock;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};

use crate::{Startup, gateway::DevGateway, network::NetworkSettings};

const FILE: &str = "dev.sock";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const ERROR_PAUSE: Duration = Duration::from_millis(100);
const MAX_MESSAGE_BYTES: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct Answer {
    /// The node's wall clock, in milliseconds since the Unix epoch.
    pub(crate) wall_ms: u64,
    /// The names of the environment variables that changed, and so caused the gateway to restart.
    pub(crate) changed: Result<Vec<String>, Failure>,
    /// The names of the environment variables for HTTP proxies and CA certificates that are set in
    /// the gateway's process.
    pub(crate) variables: Vec<String>,
}

/// Starts a background task that answers requests on the control socket, one at a time, until the
/// process exits.
pub(crate) fn serve(directory: &Path, gateway: DevGateway, startup: Startup) -> io::Result<()> {
    let (_directory, path) = socket_path(directory)?;
    let _ = fs::remove_file(&path);
    let listener = UnixListener::bind(path)?;
    tokio::spawn(async move {
        loop {
            if answer(&listener, &gateway, &startup).await.is_err() {
                sleep(ERROR_PAUSE).await;
            }
        }
    });
    Ok(())
}

async fn answer(
    listener: &UnixListener,
    gateway: &DevGateway,
    startup: &Startup,
) -> io::Result<()> {
    let (mut stream, _) = listener.accept().await?;
    let settings: Option<NetworkSettings> =
        timeout(REQUEST_TIMEOUT, receive(&mut stream)).await??;
    let changed = match settings {
        Some(settings) => gateway.follow(settings, startup).await,
        None => Ok(Vec::new()),
    };
    let wall_ms = SystemClock::wall_ms();
    let variables = gateway.network_variables();
    let answer = Answer {
        wall_ms,
        changed,
        variables,
    };
    send(&mut stream, &answer).await
}

pub(crate) async fn ask(
    directory: &Path,
    settings: Option<NetworkSettings>,
    within: Duration,
) -> io::Result<Answer> {
    let (_directory, path) = socket_path(directory)?;
    let mut stream = UnixStream::connect(path).await?;
    send(&mut stream, &settings).await?;
    timeout(within, receive(&mut stream)).await?
}

/// A socket's path is limited to 107 bytes, so this one leads through an open directory.
fn socket_path(directory: &Path) -> io::Result<(File, String)> {
    let directory = File::open(directory)?;
    let path = format!("/proc/self/fd/{}/{FILE}", directory.as_raw_fd());
    Ok((directory, path))
}

async fn send(stream: &mut UnixStream, message: &(impl Serialize + Sync)) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut message = Vec::new();
    let mut limited = stream.take(MAX_MESSAGE_BYTES);
    limited.read_to_end(&mut message).await?;
    Ok(serde_json::from_slice(&message)?)
}
