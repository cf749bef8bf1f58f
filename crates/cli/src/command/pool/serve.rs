//! `chancery pool serve`: runs a pool replica until a signal stops it.

use std::{
    env,
    net::{IpAddr, SocketAddr},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_admin::Failure;
use chancery_provision::{
    pool_replica::{Ended, REPLICA_DIRECTORY, ReplicaOptions, serve},
    serve::unusable,
};
use chancery_server::Config;
use clap::Args;

use crate::command::{
    serve::{LogArgs, harden},
    signals,
};

/// Arguments of `pool serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// The pool's secret file, written by `chancery pool create`. Other users must not be able to
    /// read it
    #[arg(long, value_name = "FILE")]
    secret: PathBuf,
    /// Directory for the replica's files. It can be on ephemeral storage
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// IP address at which the nodes reach this replica, in the pool's network [default: the
    /// address of --peer-listen, or else the local address from which this machine reaches the
    /// cluster]
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Address to serve clients at [default: `[::]:7411`]
    #[arg(long, value_name = "ADDRESS")]
    api_listen: Option<SocketAddr>,
    /// Address to serve the other nodes at [default: `[::]:7412`]
    #[arg(long, value_name = "ADDRESS")]
    peer_listen: Option<SocketAddr>,
    /// Loopback address for `/livez`, `/readyz` and `/metrics` [default: 127.0.0.1:7413]
    #[arg(long, value_name = "ADDRESS")]
    admin_listen: Option<SocketAddr>,
    /// A node.toml with further settings. Its `data_dir`, `sealing_key` and `bundle_listen` are
    /// ignored
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    log: LogArgs,
}

pub async fn run(args: &ServeArgs) -> Result<(), Failure> {
    harden()?;
    args.log.start()?;
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    let file = args.config.as_deref();
    let config = Config::for_pool_replica(file, args.dir.join(REPLICA_DIRECTORY));
    let mut config = config.map_err(|error| unusable(file.unwrap_or(Path::new("")), error))?;
    config.api_listen = args.api_listen.unwrap_or(config.api_listen);
    config.peer_listen = args.peer_listen.unwrap_or(config.peer_listen);
    config.admin_listen = args.admin_listen.unwrap_or(config.admin_listen);
    config.validate().map_err(Failure::usage)?;
    let options = ReplicaOptions {
        secret: args.secret.clone(),
        dir: args.dir.clone(),
        address: args.address,
        config,
    };
    match serve(&options, stopped).await? {
        Ended::Stopped => Ok(()),
        Ended::Removed => Err(start_again()),
    }
}

/// Restarts this program with `exec` after the cluster has removed the replica, so that it joins
/// its pool again. The restart clears the removed replica's state, such as its signing key, from
/// memory. Returns only if `exec` fails.
fn start_again() -> Failure {
    tracing::warn!("the cluster has removed this replica, so it joins again");
    chancery_machine::stderr::flush();
    // A package upgrade may have deleted the executable, so fall back to `/proc/self/exe`.
    let program = env::current_exe().ok().filter(|path| path.exists());
    let mut arguments = env::args_os();
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let error = command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .exec();
    Failure::local(format_args!("the replica cannot start again: {error}"))
}
