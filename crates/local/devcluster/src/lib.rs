//! Runs a cluster and a gateway on loopback: for `chancery dev`, and as the personal cluster of
//! `chancery run`. Nodes and the gateway may be child processes of the `chancery` binary.

#![forbid(unsafe_code)]

mod child;
mod control;
mod creation;
mod detach;
mod directory;
mod gateway;
mod guide;
mod idle;
mod migration;
mod network;
mod nodes;
pub mod personal;
mod pid_file;
mod ports;
mod remembered;
mod renewal;

use std::path::{Path, PathBuf};

use chancery_admin::{Failure, Notes, shell::shell_word};
use chancery_provision::{node::CONFIG_FILE, serve::serve_until};
use chancery_server::Config;

use self::{
    creation::create_cluster, directory::DevDirectory, gateway::DevGateway, guide::guide,
    pid_file::PidFile, ports::Ports,
};

pub use self::{
    detach::Startup,
    gateway::GatewayOptions,
    pid_file::{directory_of, restart_advice, with_restart_advice},
};

const DEFAULT_API_PORT: u16 = 7411;

/// How to run a development cluster. A field that is `None` takes its default, or its value from
/// the last start.
pub struct DevOptions {
    /// The cluster's directory. Defaults to a temporary directory, or to the personal cluster's
    /// directory when running in the background.
    pub dir: Option<PathBuf>,
    pub nodes: Option<u16>,
    pub api_port: Option<u16>,
    pub peer_port: Option<u16>,
    pub admin_port: Option<u16>,
    /// Whether to start a background process, and return once it is ready.
    pub detach: bool,
    /// Whether this is the background process that `detach` starts.
    pub background: bool,
    /// Whether another command, and not the user, starts the cluster. If so, the cluster exits when
    /// it is idle.
    pub on_demand: bool,
    pub gateway: GatewayOptions,
    /// The options that give child processes the same log settings.
    pub log_arguments: [String; 4],
}

/// Stops the cluster in `dir`, or else the personal cluster, and waits until it has exited.
pub async fn stop(dir: Option<PathBuf>, notes: Notes) -> Result<(), Failure> {
    let dir = dir.map_or_else(personal::directory, Ok)?;
    pid_file::stop(&DevDirectory::of(Some(&dir))?.path, notes).await
}

/// The configuration of a node that runs as a child process.
pub fn node_config(dir: Option<&Path>, number: u16) -> Result<Config, Failure> {
    DevDirectory::of(dir)?.config(number)
}

/// Creates the cluster if necessary, and runs it until `stopped` resolves.
pub async fn run(
    options: &DevOptions,
    startup: &Startup,
    stopped: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    let directory = options.directory()?;
    let idle_timeout = options.on_demand.then(idle::timeout).transpose()?.flatten();
    let existing = directory.node_count();
    let count = options.nodes.unwrap_or(existing.max(1));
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
        let ports = options.ports();
        ports.must_be_free(count, true)?;
        options.gateway.check(ports, count)?;
        directory.create()?;
        create_cluster(ports, &directory)?;
    }
    let config = directory.config(1)?;
    options.must_fit(&config, &directory.node(1).join(CONFIG_FILE))?;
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
        options.gateway.check(ports, count)?;
    }
    if options.detach {
        return detach::start(&directory.path, stopped, startup).await;
    }
    let _pid_file = PidFile::lock(&directory.path)?;
    renewal::start(&directory, count, startup.notes);
    let gateway = DevGateway::prepare(options, &directory, ports.api == DEFAULT_API_PORT, startup)?;
    if personal::is_personal(&directory.profile())
        && let Err(error) = control::serve(&directory.path, gateway.clone(), startup.clone())
    {
        startup.note(&format!(
            "warning: cannot create the control socket: {error}"
        ));
    }
    let stopped = async {
        let Some(timeout) = idle_timeout else {
            return stopped.await;
        };
        tokio::select! {
            () = stopped => {}
            () = idle::until_idle(&directory.path, ports.api, timeout) => {
                startup.notes.note_always("exiting, because the cluster is not in use");
            }
        }
    };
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
    migration::migrate(&directory, startup.notes)?;
    let mut cluster = nodes::Cluster::new(options, &directory, startup);
    let served = tokio::select! {
        served = cluster.run(count, ports, &gateway) => served,
        () = stopped => Ok(()),
    };
    gateway.stop().await;
    cluster.stop().await;
    served
}

impl DevOptions {
    const fn is_personal(&self) -> bool {
        self.dir.is_none() && (self.detach || self.background)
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
