//! `chancery dev`: runs a cluster on loopback, for development.

use std::path::PathBuf;

use chancery_admin::Failure;
use chancery_devcluster::{DevOptions, GatewayOptions, Startup, node_config};
use chancery_provision::serve::serve_until;
use clap::Args;
use serde_json::Value;

use super::{
    gateway::run::UpstreamArgs,
    serve::{self, LogArgs},
    signals,
};
use crate::output::{Format, Output};

/// Arguments of `dev`.
#[derive(Debug, Clone, Args)]
pub struct DevArgs {
    /// Directory that stores the cluster, so that you can start it again [default: a temporary
    /// directory, deleted on exit; with --detach or --stop, the personal cluster of `chancery run`]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Number of nodes, from 1 to 7. With more than one, each node is a separate process that you can
    /// kill, and its ports are 10 higher than the previous node's. SIGUSR1 restarts the nodes that have
    /// exited [default: 1, or as many as DIR has]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=7))]
    nodes: Option<u16>,
    /// The first node's port for clients [default: 7411, or the port that DIR was created with]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    api_port: Option<u16>,
    /// The first node's port for other nodes [default: 7412, or the port that DIR was created with]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    peer_port: Option<u16>,
    /// The first node's port for health checks and metrics [default: 7413, or the port that DIR was
    /// created with]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    admin_port: Option<u16>,
    /// Run in the background, and return once the cluster and its gateway are ready. The log is
    /// DIR/dev.log
    #[arg(long)]
    detach: bool,
    /// Stop the cluster that runs in DIR, and wait until it has exited. Its data is kept
    #[arg(long, conflicts_with_all = ["detach", "nodes"])]
    stop: bool,
    /// Run as the background process of `--detach`
    #[arg(long, hide = true, conflicts_with = "detach")]
    background: bool,
    /// Exit when the cluster is idle. Set when another command, and not the user, starts the
    /// cluster
    #[arg(long, hide = true)]
    on_demand: bool,
    /// Serve this node of DIR, as a child of another `chancery dev`
    #[arg(long, hide = true, requires_all = ["dir", "parent"])]
    serve_node: Option<u16>,
    /// The process ID of that parent
    #[arg(long, hide = true)]
    parent: Option<u32>,
    #[command(flatten)]
    gateway: GatewayArgs,
    #[command(flatten)]
    log: LogArgs,
}

/// The options of `dev` for its gateway.
#[derive(Debug, Clone, Args)]
struct GatewayArgs {
    /// The gateway's port [default: the port that DIR last used, or 7443 if the first node's port
    /// for clients is 7411; otherwise, or if that port is in use, a free port]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    gateway_port: Option<u16>,
    /// Do not run a gateway
    #[arg(long, conflicts_with_all = ["gateway_port", "networks", "roots", "connect_to"])]
    no_gateway: bool,
    /// Start without the last start's --allow-network, --upstream-ca and --connect-to. Otherwise
    /// they apply again, unless you give one of them
    #[arg(long)]
    forget_options: bool,
    #[command(flatten)]
    upstreams: UpstreamArgs,
}

pub async fn run(args: &DevArgs, output: Output) -> Result<(), Failure> {
    if args.stop {
        return chancery_devcluster::stop(args.dir.clone(), output.notes()).await;
    }
    let print: fn(&Value) -> _ = |value| Output::new(Format::Json).record(value, &[]);
    let startup = Startup::begin(
        args.background,
        output.notes(),
        output.is_json().then_some(print),
    );
    let startup = startup.map_err(Failure::local)?;
    (run_cluster(args, &startup).await).inspect_err(|failure| startup.finish(Err(failure.clone())))
}

async fn run_cluster(args: &DevArgs, startup: &Startup) -> Result<(), Failure> {
    serve::harden()?;
    args.log.start()?;
    // Handle signals before creating any file, so that a temporary directory is always removed.
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    if let Some(number) = args.serve_node {
        // A parent that is killed leaves no nodes behind.
        if !signals::follow_parent(args.parent).map_err(Failure::local)? {
            return Ok(());
        }
        return serve_until(node_config(args.dir.as_deref(), number)?, stopped).await;
    }
    let options = DevOptions {
        dir: args.dir.clone(),
        nodes: args.nodes,
        api_port: args.api_port,
        peer_port: args.peer_port,
        admin_port: args.admin_port,
        detach: args.detach,
        background: args.background,
        on_demand: args.on_demand,
        gateway: GatewayOptions {
            gateway_port: args.gateway.gateway_port,
            no_gateway: args.gateway.no_gateway,
            forget_options: args.gateway.forget_options,
            address_options: args.gateway.upstreams.address_options(),
            roots: args.gateway.upstreams.roots.clone(),
        },
        log_arguments: args.log.arguments().map(str::to_owned),
    };
    chancery_devcluster::run(&options, startup, stopped).await
}
