//! `chancery probe`: a health check for containers, whose image has no shell and no curl.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use chancery_admin::Failure;
use clap::Args;
use tokio::net::UnixStream;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `probe`.
#[derive(Debug, Args)]
pub struct ProbeArgs {
    /// The node's `admin_listen` address, at which `/readyz` is requested
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7413")]
    admin: SocketAddr,
    /// Check that a workload agent listens on this Unix socket, instead of checking a node
    #[arg(long, value_name = "PATH", conflicts_with = "admin")]
    socket: Option<PathBuf>,
}

pub async fn run(args: &ProbeArgs) -> Result<(), Failure> {
    if let Some(socket) = &args.socket {
        return UnixStream::connect(socket)
            .await
            .map(drop)
            .map_err(|error| {
                Failure::of_file(socket, error)
                    .next("start `chancery workload`; if it is already running, check its log")
            });
    }
    let url = format!("http://{}/readyz", args.admin);
    let not_ready = |why: &str| {
        Failure::local(format_args!(
            "the node is not ready: `{url}`: {}",
            why.trim()
        ))
        .next("start the node; if it is already running, check its log")
    };
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    let client = client.timeout(TIMEOUT).build().map_err(Failure::local)?;
    let response = client.get(&url).send().await;
    let response = response.map_err(|_| not_ready("no response"))?;
    match response.status().is_success() {
        true => Ok(()),
        false => Err(not_ready(&response.text().await.unwrap_or_default())),
    }
}
