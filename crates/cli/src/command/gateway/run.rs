//! `chancery gateway run`.

use std::{net::SocketAddr, path::PathBuf};

use chancery_admin::{ClusterAccess, Failure, time::DurationArg};
use chancery_connection::Authority;
use chancery_gateway::{Config, Error, Gateway, IpNet, Limits};
use chancery_provision::gateway::check_roots;
use clap::Args;
use futures::FutureExt;
use serde_json::json;

use super::directory::DirectoryArgs;
use crate::{
    command::{
        serve::{self, LogArgs},
        signals,
    },
    output::{Output, announce},
};

/// Arguments of `gateway run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    #[command(flatten)]
    directory: DirectoryArgs,
    /// Address to listen on for agents
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7443")]
    listen: SocketAddr,
    /// Address to listen on for `/healthz`, `/readyz` and `/metrics`, over plain HTTP [default:
    /// none]
    #[arg(long, value_name = "IP:PORT")]
    health_listen: Option<SocketAddr>,
    /// API address of a node; repeat for more [default: the nodes in DIR/client.toml]
    #[arg(long = "endpoint", value_name = "HOST:PORT")]
    endpoints: Vec<String>,
    /// PEM file with the cluster's root certificate [default: DIR/root.pem]
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// PEM file with the gateway's private key [default: DIR/identity.key]
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Exit with the parent process, which has this ID
    #[arg(long, hide = true)]
    parent: Option<u32>,
    #[command(flatten)]
    upstreams: UpstreamArgs,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    log: LogArgs,
}

/// How a gateway reaches upstream servers.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "The gateway's upstream servers")]
pub struct UpstreamArgs {
    /// Private address range that upstream hosts may resolve to, such as `10.0.0.0/8`; repeat for
    /// more [default: only public addresses]
    #[arg(long = "allow-network", value_name = "CIDR")]
    networks: Vec<IpNet>,
    /// PEM file with root certificates to trust for upstream servers, in addition to the public
    /// ones; repeat for more. A server's self-signed certificate works if it does not have `CA:TRUE`
    #[arg(long = "upstream-ca", value_name = "FILE")]
    pub roots: Vec<PathBuf>,
    /// Connect to this address instead of resolving the host; repeat for more. The server still
    /// needs a certificate for the host
    #[arg(long, value_name = "HOST:PORT=IP:PORT", value_parser = connect_to)]
    connect_to: Vec<(Authority, SocketAddr)>,
}

fn connect_to(text: &str) -> Result<(Authority, SocketAddr), String> {
    let form = "expected HOST:PORT=IP:PORT, such as `api.example.com:443=127.0.0.1:8443`";
    let (host, address) = text.split_once('=').ok_or(form)?;
    let host = host.parse::<Authority>().map_err(|why| why.to_string())?;
    Ok((host, address.parse().map_err(|_| form)?))
}

impl UpstreamArgs {
    /// The options that give another process the same settings, except for `--upstream-ca`.
    pub fn address_options(&self) -> Vec<String> {
        let networks = (self.networks.iter()).map(|it| format!("--allow-network={it}"));
        let hosts = (self.connect_to.iter()).map(|(host, it)| format!("--connect-to={host}={it}"));
        networks.chain(hosts).collect()
    }
}

/// The fields of [`Limits`].
#[derive(Debug, Args)]
#[command(next_help_heading = "Limits")]
struct LimitArgs {
    /// Maximum size of a request's headers, from 1 KiB to 1 MiB
    #[arg(long, value_name = "BYTES", default_value_t = Limits::default().header_bytes)]
    max_header_bytes: usize,
    /// Maximum size of a body that the gateway must read to check it, such as an MCP request. A
    /// model request may be eight times as large. Other bodies are streamed
    #[arg(long, value_name = "BYTES", default_value_t = Limits::default().buffered_body_bytes)]
    max_buffered_body_bytes: usize,
    /// Maximum number of requests and streams that one agent may have open
    #[arg(long, value_name = "COUNT", default_value_t = Limits::default().streams_per_agent)]
    max_streams_per_agent: usize,
    /// Maximum number of TCP connections from all agents
    #[arg(long, value_name = "COUNT", default_value_t = Limits::default().connections)]
    max_connections: usize,
    /// Maximum duration of one request or stream, up to 7d
    #[arg(long, value_name = "DURATION", default_value_t = DurationArg(Limits::default().stream_age))]
    max_stream_age: DurationArg,
    /// How long open requests may continue after SIGTERM
    #[arg(long, value_name = "DURATION", default_value_t = DurationArg(Limits::default().drain))]
    drain_timeout: DurationArg,
    /// How long a call that needs approval waits for an answer before it is refused, up to 10m. A retry
    /// succeeds after a later approval
    #[arg(long, value_name = "DURATION", default_value_t = DurationArg(Limits::default().approval_wait))]
    approval_wait: DurationArg,
}

impl LimitArgs {
    const fn limits(&self) -> Limits {
        Limits {
            header_bytes: self.max_header_bytes,
            buffered_body_bytes: self.max_buffered_body_bytes,
            streams_per_agent: self.max_streams_per_agent,
            connections: self.max_connections,
            stream_age: self.max_stream_age.0,
            drain: self.drain_timeout.0,
            approval_wait: self.approval_wait.0,
        }
    }
}

pub async fn run(args: &RunArgs, output: Output) -> Result<(), Failure> {
    serve::harden()?;
    args.log.start()?;
    let stopped = signals::until_stopped_with(
        "the gateway finds new sealing keys and a new root.pem automatically, and reads its \
         other files, such as those of --upstream-ca, only at startup",
    );
    let stopped = stopped.map_err(Failure::local)?;
    if args.parent.is_some() && !signals::follow_parent(args.parent).map_err(Failure::local)? {
        return Ok(());
    }
    chancery_server::raise_open_files();
    // An idle stream's buffers are mostly untouched, and huge pages would make them resident.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    check_roots(&args.upstreams.roots)?;
    let config = Config {
        listen: args.listen,
        health_listen: args.health_listen,
        sealing_keys: args.directory.keys_directory(),
        allow_networks: args.upstreams.networks.clone(),
        extra_roots: args.upstreams.roots.clone(),
        resolve: args.upstreams.connect_to.clone(),
        limits: args.limits.limits(),
    };
    if args.identity.is_none() && !args.directory.dir.is_dir() {
        let directory = args.directory.dir.display();
        return Err(Failure::usage(format!("`{directory}` is not a directory"))
            .next("give a directory that `chancery gateway init` created"));
    }
    let (root, key) = (args.root.clone(), args.identity.clone());
    let cluster = ClusterAccess::for_directory(&args.directory.dir, &args.endpoints, root, key);
    let client = cluster.client()?;
    let identity = client.identity().ok_or_else(|| {
        Failure::usage("the directory has no private key")
            .next("give a directory that `chancery gateway init` created, or --identity FILE")
    })?;
    let gateway = Gateway::bind(config, client.clone(), identity).await;
    let gateway = gateway.map_err(|error| match error {
        Error::Limit(_) => Failure::usage(error),
        Error::Listen { address, .. } => Failure::local(error).next(match address == args.listen {
            true => "choose another address with --listen",
            false => "choose another address with --health-listen",
        }),
        _ => Failure::local(error),
    })?;
    let (address, health) = (gateway.address(), gateway.health_address());
    announce(match output.is_json() {
        true => json!({ "address": address, "health_address": health }).to_string(),
        false => {
            let health = health.map(|health| format!("\nhealth checks and metrics on {health}"));
            format!("listening on {address}{}", health.unwrap_or_default())
        }
    })?;
    // Supervisors may repeat SIGTERM, so only Ctrl-C ends a drain early.
    let stopped = stopped.map(|()| tokio::signal::ctrl_c().map(drop));
    gateway.serve(stopped).await.map_err(Failure::local)
}
