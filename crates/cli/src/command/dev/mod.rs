//! `chancery dev`: runs a cluster on loopback, for development. It uses the code of `node request`,
//! `init`, `join` and `serve`.

mod detach;
mod directory;
mod gateway;
mod nodes;
mod options;
pub mod personal;
mod pid_file;
mod ports;
mod renewal;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admin::{
    ClusterAccess, Failure, caller::who_am_i, key_file::REQUEST_FILE, membership::members,
    shell::shell_word, time::DurationArg, write::WriteRequest,
};
use chancery_admission::{BootstrapSettings, host_of};
use chancery_client::api;
use chancery_credential::PrincipalName;
use chancery_keystore::KeyStorage;
use chancery_provision::{
    cluster::NewCluster,
    node::{CONFIG_FILE, NodeOptions, install, make},
    serve::serve_until,
    workload_root::certify_nodes,
};
use chancery_server::Config;
use clap::Args;

use self::{
    detach::Startup,
    directory::DevDirectory,
    gateway::{DevGateway, GatewayArgs},
    pid_file::PidFile,
    ports::{Ports, loopback},
};
use super::{
    serve::{self, LogArgs},
    signals,
};
use crate::output::Output;

pub use self::pid_file::{directory_of, restart_advice, with_restart_advice};

const TRUST_DOMAIN: &str = "dev.internal";
const DEFAULT_API_PORT: u16 = 7411;
/// What to try in a cluster that has no agents.
const FIRST_STEPS: [&str; 3] = [
    "chancery allow helper 'http://localhost:8000/mcp tools:call'",
    "chancery agent run helper -- sh -c 'cat $CHANCERY_TOKEN_FILE'",
    "chancery stop helper",
];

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

pub async fn run(args: &DevArgs, output: Output) -> Result<(), Failure> {
    if args.stop {
        return pid_file::stop(&args.directory()?.path, output.notes()).await;
    }
    let startup = Startup::begin(args.background, output).map_err(Failure::local)?;
    run_cluster(args, &startup)
        .await
        .inspect_err(|failure| startup.finish(Err(failure.clone())))
}

async fn run_cluster(args: &DevArgs, startup: &Startup) -> Result<(), Failure> {
    let output = startup.output;
    serve::harden()?;
    args.log.start()?;
    // Handle signals before creating any file, so that a temporary directory is always removed.
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    let directory = args.directory()?;
    if let Some(number) = args.serve_node {
        // A parent that is killed leaves no nodes behind.
        if !signals::follow_parent(args.parent).map_err(Failure::local)? {
            return Ok(());
        }
        return serve_until(directory.config(number)?, stopped).await;
    }
    let existing = directory.node_count();
    let count = args.nodes.unwrap_or(existing.max(1));
    if count < existing {
        return Err(Failure::usage(format_args!(
            "--nodes is {count}, but `{}` has {existing} nodes",
            directory.path.display()
        ))
        .next(
            "omit the option to keep the existing cluster's setting, or use another directory for \
             a new cluster",
        ));
    }
    if existing == 0 {
        let ports = args.ports();
        ports.must_be_free(count, true)?;
        args.gateway.check(ports, count)?;
        directory.create()?;
        create_cluster(ports, &directory)?;
    }
    let config = directory.config(1)?;
    args.must_fit(&config, &directory.node(1).join(CONFIG_FILE))?;
    let ports = Ports {
        api: config.api_listen.port(),
        peer: config.peer_listen.port(),
        admin: config.admin_listen.port(),
    };
    // A second `chancery dev` for a directory must not register the first one's gateway elsewhere.
    if pid_file::is_running(&directory.path) {
        let shown = shell_word(&directory.path);
        return Err(
            Failure::local(format_args!("`chancery dev` is already running in {shown}")).next(
                format_args!("to restart it, first run `chancery dev --stop {shown}`"),
            ),
        );
    }
    ports.must_be_free(count, false)?;
    if existing > 0 {
        args.gateway.check(ports, count)?;
    }
    if args.detach {
        return detach::start(&directory.path, stopped, output).await;
    }
    let _pid_file = PidFile::lock(&directory.path)?;
    renewal::start(&directory, count, output);
    let gateway = DevGateway::prepare(args, &directory, ports.api == DEFAULT_API_PORT, startup)?;
    if count == 1 {
        let guide = tokio::spawn(guide(
            directory.path.clone(),
            gateway.clone(),
            startup.clone(),
            ports,
            1,
        ));
        let stopped = async {
            stopped.await;
            guide.abort();
            gateway.stop().await;
        };
        let served = serve_until(config, stopped).await;
        guide.abort();
        gateway.stop().await;
        return served;
    }
    let mut cluster = nodes::Cluster::new(args, &directory, startup);
    let served = tokio::select! {
        served = cluster.run(count, ports, &gateway) => served,
        () = stopped => Ok(()),
    };
    gateway.stop().await;
    cluster.stop().await;
    served
}

impl DevArgs {
    const fn is_personal(&self) -> bool {
        self.dir.is_none() && (self.detach || self.background || self.stop)
    }

    fn directory(&self) -> Result<DevDirectory, Failure> {
        let personal = self.is_personal().then(personal::directory).transpose()?;
        DevDirectory::of(self.dir.as_deref().or(personal.as_deref()))
    }

    /// The ports of a new cluster.
    fn ports(&self) -> Ports {
        let personal = self.is_personal().then(personal::free_ports).flatten();
        let default = personal.unwrap_or(Ports {
            api: DEFAULT_API_PORT,
            peer: 7412,
            admin: 7413,
        });
        Ports {
            api: self.api_port.unwrap_or(default.api),
            peer: self.peer_port.unwrap_or(default.peer),
            admin: self.admin_port.unwrap_or(default.admin),
        }
    }

    /// Checks that any port options match the ports in the existing node's configuration.
    fn must_fit(&self, config: &Config, file: &Path) -> Result<(), Failure> {
        for (option, given, made_with) in [
            ("--api-port", self.api_port, config.api_listen),
            ("--peer-port", self.peer_port, config.peer_listen),
            ("--admin-port", self.admin_port, config.admin_listen),
        ] {
            let Some(given) = given.filter(|given| *given != made_with.port()) else {
                continue;
            };
            return Err(Failure::usage(format_args!(
                "{option} is {given}, but `{}` was created with port {}",
                file.display(),
                made_with.port()
            ))
            .next(
                "omit the option to keep the existing cluster's setting, or use another directory \
                 for a new cluster",
            ));
        }
        Ok(())
    }
}

fn name(name: &str) -> Result<PrincipalName, Failure> {
    name.parse().map_err(Failure::local)
}

/// Creates the keys, the configuration and the join request of a node.
fn request_node(number: u16, ports: Ports, directory: &DevDirectory) -> Result<(), Failure> {
    make(&NodeOptions {
        dir: directory.node(number),
        name: name(&format!("node-{number}"))?,
        api: loopback(ports.api).to_string(),
        peer: loopback(ports.peer).to_string(),

        api_listen: None,
        peer_listen: None,
        admin_listen: loopback(ports.admin),
        key_storage: Box::new(|| Ok(KeyStorage::Plain)),
    })?;
    Ok(())
}

/// Creates a one-node cluster's files, as `node request`, `init` and `join` would.
fn create_cluster(ports: Ports, directory: &DevDirectory) -> Result<(), Failure> {
    request_node(1, ports, directory)?;
    let api = loopback(ports.api).to_string();
    let bundle = directory.join_bundle(1);
    let cluster = NewCluster {
        settings: BootstrapSettings::new(TRUST_DOMAIN, &format!("https://{api}"))?,
        operator: name("developer")?,
        ca: directory.path.join("ca"),
        profile: directory.profile(),
        admission: Some(bundle.clone()),
        key_storage: Box::new(|| Ok(KeyStorage::Plain)),
    };
    let request = directory.node(1).join(REQUEST_FILE);
    cluster.create(
        &request,
        &[host_of(&api)?, "localhost".parse()?],
        SystemTime::now(),
    )?;
    install(&directory.node(1), &bundle, SystemTime::now()).map(drop)
}

/// Once the cluster answers its operator, enables certificates for agents, starts the gateway and
/// prints the next commands. This command runs `count` of the cluster's nodes.
async fn guide(
    directory: PathBuf,
    gateway: DevGateway,
    startup: Startup,
    ports: Ports,
    count: u16,
) {
    startup.finish(try_guide(&directory, &gateway, &startup, ports, count).await);
}

async fn try_guide(
    directory: &Path,
    gateway: &DevGateway,
    startup: &Startup,
    ports: Ports,
    count: u16,
) -> Result<(), Failure> {
    let profile = directory.join("profile");
    let timeout = DurationArg(Duration::from_secs(60));
    let cluster = ClusterAccess::for_profile(&profile, timeout);
    let client = cluster.client()?;
    who_am_i(&client).await?;
    if startup.is_background() {
        // A script may call any node next. The profile no longer lists the nodes that were removed.
        let members = cluster.endpoints()?;
        for number in 1..=count {
            let endpoint = loopback(ports.of_node(number)?.api).to_string();
            if members.contains(&endpoint) {
                who_am_i(&cluster.client_for(&endpoint)?).await?;
            }
        }
    }
    // Errors are ignored: a cluster of an older release cannot issue certificates, but is still
    // usable.
    if let Ok(write) = WriteRequest::step("chancery dev") {
        let _ = certify_nodes(&client, &directory.join("ca"), false, &write).await;
    }
    let gateway = gateway.start(&client, startup).await?;
    let what = match members(&client).await {
        _ if count > 1 => format!("{count} nodes on loopback"),
        Ok(all) if all > 1 => format!("one of {all} nodes, this one on loopback"),
        _ => "one node on loopback".to_owned(),
    };
    let mut steps = Vec::new();
    if !personal::is_personal(&profile) {
        steps.push(format!("export CHANCERY_PROFILE={}", shell_word(&profile)));
    }
    let agents = client.send(api::ListRequest::default()).await;
    if agents.is_ok_and(|it| it.agents.is_empty()) {
        steps.extend(FIRST_STEPS.map(str::to_owned));
    }
    steps.extend(gateway.map(|address| {
        format!(
            "# The gateway on {address} holds API keys. To run a coding agent: chancery run claude\n  \
             # Under plain `agent run`, a program can read those keys: use `agent run --isolate`."
        )
    }));
    let steps = steps.join("\n  ");
    let (next, how_to_stop) = if startup.is_background() {
        let how_to_stop = format!(
            "It runs in the background as process {}, and logs to {}.\n\
             To stop it: chancery dev --stop {}",
            std::process::id(),
            shell_word(&directory.join(detach::LOG_FILE)),
            shell_word(directory)
        );
        ("Next", how_to_stop)
    } else {
        ("In another terminal", "Ctrl-C ends it.".to_owned())
    };
    startup.note(&format!(
        "
chancery runs {what}. {next}:

  {steps}

{how_to_stop}"
    ));
    Ok(())
}
