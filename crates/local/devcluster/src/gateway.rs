//! The gateway of a development cluster: a child process, so that no node shares its memory.

use std::{
    ffi::OsString,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use chancery_admin::{
    ClusterAccess, Failure, Notes,
    connection::{Registry, sealing_key},
    profile::{IDENTITY_FILE, read_identity, set_endpoints},
    shell::shell_word,
    time::DurationArg,
    write::WriteRequest,
};
use chancery_client::{Client, reasons, v1};
use chancery_connection::GatewayStatus;
use chancery_files::managed;
use chancery_provision::gateway::{check_roots, create};
use parking_lot::Mutex;
use tokio::{
    process::Child,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    DevDirectory, DevOptions, Startup,
    child::{chancery_with_log, terminate},
    network::NetworkSettings,
    ports::{Ports, loopback},
    remembered::{ROOTS_FILE, Remembered},
};

const NAME: &str = "dev-gateway";
const DEFAULT_PORT: u16 = 7443;
/// How long the gateway may take to become ready, and to exit.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long `--detach` waits for the gateway to become ready before it fails.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How to run the gateway.
pub struct GatewayOptions {
    pub gateway_port: Option<u16>,
    pub no_gateway: bool,
    /// Whether to discard the `address_options` and `roots` that were saved at the last start, even
    /// if no new ones are given.
    pub forget_options: bool,
    /// The gateway's `--allow-network` and `--connect-to` options.
    pub address_options: Vec<String>,
    /// Files with further root certificates for upstream servers.
    pub roots: Vec<PathBuf>,
}

impl GatewayOptions {
    /// The options for upstream servers: the given ones, which are remembered, or else the last ones.
    fn upstream_options(
        &self,
        dev: &Path,
        on_demand: bool,
        startup: &Startup,
    ) -> Result<Vec<OsString>, Failure> {
        let (mut saved, roots) = (Remembered::load(dev), dev.join(ROOTS_FILE));
        let (options, files) = (self.address_options.clone(), &self.roots);
        let is_given = self.forget_options || !options.is_empty() || !files.is_empty();
        if is_given {
            (saved.options, saved.has_roots) = (options, !files.is_empty());
        }
        if !files.is_empty() {
            let texts = files.iter().map(|it| managed::read(it));
            let text = texts.collect::<Result<Vec<_>, _>>()?.join("\n");
            managed::replace_public(&roots, text.as_bytes())?;
        }
        saved.is_started_by_user = !on_demand;
        saved.save(dev)?;
        let mut options = Vec::from_iter(saved.options.iter().map(OsString::from));
        if saved.has_roots {
            options.extend(["--upstream-ca".into(), roots.into()]);
        }
        if !is_given && !options.is_empty() {
            startup.note(&format!(
                "using the options of the last start (--forget-options drops them): {}",
                options.join(std::ffi::OsStr::new(" ")).display()
            ));
        }
        Ok(options)
    }

    /// Finds mistakes in these options before anything starts. `first` has the ports of the first
    /// of `count` nodes.
    pub(crate) fn check(&self, first: Ports, count: u16) -> Result<(), Failure> {
        if let Some(port) = self.gateway_port {
            let next = "choose another port with --gateway-port PORT";
            for number in 1..=count {
                let Ports { api, peer, admin } = first.of_node(number)?;
                if [api, peer, admin].contains(&port) {
                    let message = format_args!("port {port} would be assigned to two listeners");
                    return Err(Failure::usage(message).next(next));
                }
            }
            let address = loopback(port);
            TcpListener::bind(address).map_err(|error| {
                Failure::local(format_args!("cannot listen on `{address}`: {error}")).next(next)
            })?;
        }
        check_roots(&self.roots)
    }
}

/// A handle to the development cluster's gateway process. Clones control the same process.
#[derive(Clone)]
pub(crate) struct DevGateway {
    /// The gateway's directory; `None` with `--no-gateway`.
    directory: Option<PathBuf>,
    cluster: ClusterAccess,
    port: Option<u16>,
    default_port: u16,
    arguments: Vec<OsString>,
    network: Arc<Mutex<NetworkSettings>>,
    stopping: CancellationToken,
    supervisor: Arc<Mutex<Option<Supervisor>>>,
}

/// The task that supervises a gateway process, and the token that stops both the task and the
/// process.
type Supervisor = (JoinHandle<()>, CancellationToken);

impl DevGateway {
    /// Creates the gateway's files if they are missing, and gives the profile its sealing key.
    pub(crate) fn prepare(
        options: &DevOptions,
        dev: &DevDirectory,
        has_default_ports: bool,
        startup: &Startup,
    ) -> Result<Self, Failure> {
        let cluster = ClusterAccess::for_profile(&dev.profile(), DurationArg(TIMEOUT));
        // The operator may have moved the profile elsewhere, and the nodes run without it.
        let is_wanted = !options.gateway.no_gateway && cluster.endpoints_and_root().is_ok();
        let path = dev.path.join("gateway");
        if is_wanted && !path.exists() {
            // An interrupted start leaves no incomplete directory.
            let staging = tempfile::tempdir_in(&dev.path).map_err(Failure::local)?;
            let staged = staging.path().join("gateway");
            create(&staged, &cluster, None)?;
            chancery_files::durable::rename(&staged, &path).map_err(Failure::local)?;
        }
        if is_wanted && !dev.profile().join(sealing_key::FILE).exists() {
            let key = sealing_key::from_file(&path.join(sealing_key::FILE))?;
            sealing_key::write(&dev.profile(), &key)?;
        }
        let mut arguments =
            options
                .gateway
                .upstream_options(&dev.path, options.on_demand, startup)?;
        arguments.extend(options.log_arguments.clone().map(OsString::from));
        Ok(Self {
            directory: is_wanted.then_some(path),
            cluster,
            port: options.gateway.gateway_port,
            default_port: if has_default_ports { DEFAULT_PORT } else { 0 },
            arguments,
            network: Arc::new(Mutex::new(NetworkSettings::of_this_process())),
            stopping: CancellationToken::new(),
            supervisor: Arc::default(),
        })
    }

    /// Registers and starts the gateway, and returns its address. The nodes are useful without it,
    /// so a failure is only reported, except with `--detach`, whose caller relies on the gateway.
    pub(crate) async fn start(
        &self,
        client: &Client,
        startup: &Startup,
    ) -> Result<Option<SocketAddr>, Failure> {
        let Some(directory) = self.directory.as_deref() else {
            return Ok(None);
        };
        let notes = startup.notes;
        let started = async {
            let (gateway, address) = self.register(client, directory).await?;
            if self.stopping.is_cancelled() {
                return Ok(None);
            }
            let log = directory.with_extension("log");
            let process = self.spawn(directory, address, &log)?;
            let (ending, exited) = (self.stopping.child_token(), CancellationToken::new());
            let supervised = supervise(process, log, ending.clone(), exited.clone(), notes);
            *self.supervisor.lock() = Some((tokio::spawn(supervised), ending));
            let ready = exited.run_until_cancelled(until_ready(&gateway, address));
            if !startup.is_background() {
                let _ = timeout(TIMEOUT, ready).await;
            } else if timeout(DETACHED_TIMEOUT, ready).await != Ok(Some(())) {
                let log = shell_word(&directory.with_extension("log"));
                return Err(Failure::local(format_args!(
                    "it did not become ready; its log is {log}"
                )));
            }
            Ok::<_, Failure>((!exited.is_cancelled()).then_some(address))
        };
        started.await.or_else(|failure| {
            if startup.is_background() {
                return Err(Failure {
                    message: format!("cannot start the gateway: {}", failure.message),
                    ..failure.next("to run the cluster without a gateway, add --no-gateway")
                });
            }
            let next = match failure.reason.as_str() {
                reasons::VERSION_TOO_LOW => {
                    "run `chancery cluster upgrade`, and restart `chancery dev`"
                }
                _ => &failure.next,
            };
            let note = format!(
                "the cluster runs without a gateway: {}; {next}",
                failure.message
            );
            notes.note_always(note.trim_end_matches("; "));
            Ok(None)
        })
    }

    /// Stops the gateway, and waits until it has exited. Call it before stopping the nodes, so that
    /// the gateway can sign off.
    pub(crate) async fn stop(&self) {
        self.stopping.cancel();
        self.end_process().await;
    }

    /// Stops the gateway process, and waits for it to exit. Returns false if none had been started.
    async fn end_process(&self) -> bool {
        let Some((task, ending)) = self.supervisor.lock().take() else {
            return false;
        };
        ending.cancel();
        let _ = task.await;
        true
    }

    pub(crate) fn network_variables(&self) -> Vec<String> {
        self.network.lock().variables()
    }

    /// Applies `settings`, and restarts the gateway if they differ from its current ones. Returns
    /// the names of the variables that changed.
    pub(crate) async fn follow(
        &self,
        settings: NetworkSettings,
        startup: &Startup,
    ) -> Result<Vec<String>, Failure> {
        let previous = std::mem::replace(&mut *self.network.lock(), settings.clone());
        let changed = previous.differences(&settings);
        if !changed.is_empty() && self.end_process().await {
            self.start(&self.cluster.client()?, startup).await?;
        }
        Ok(changed)
    }

    /// Chooses the address, and registers the gateway unless it is registered there already.
    async fn register(
        &self,
        client: &Client,
        directory: &Path,
    ) -> Result<(v1::Gateway, SocketAddr), Failure> {
        let identity = read_identity(&directory.join(IDENTITY_FILE))?;
        let gateways = Registry::read(client, String::new()).await?.gateways;
        let known = gateways.iter().find(|it| it.name == NAME);
        let last = known.and_then(|it| it.addresses.first()?.parse::<SocketAddr>().ok());
        let address = match self.port {
            Some(port) => loopback(port),
            None => TcpListener::bind(loopback(last.map_or(self.default_port, |it| it.port())))
                .or_else(|_| TcpListener::bind(loopback(0)))
                .and_then(|listener| listener.local_addr())
                .map_err(Failure::local)?,
        };
        let gateway = v1::Gateway {
            name: NAME.to_owned(),
            key_thumbprints: vec![identity.key_thumbprint().to_string()],
            addresses: vec![address.to_string()],
        };
        if known != Some(&gateway) {
            let write = WriteRequest::step("chancery dev")?;
            let request = v1::PutGatewayRequest {
                name: gateway.name.clone(),
                public_keys: vec![identity.public_key().to_vec()],
                addresses: gateway.addresses.clone(),
                ..Default::default()
            };
            write.send(client.send(request)).await?;
        }
        Ok((gateway, address))
    }

    fn spawn(&self, directory: &Path, address: SocketAddr, log: &Path) -> Result<Child, Failure> {
        // The operator's profile has the nodes and roots that were added since the first start.
        // With `--endpoint`, the gateway would not follow the membership.
        set_endpoints(directory, &self.cluster.endpoints()?)?;
        let root = self.cluster.root_file()?;
        let mut command = chancery_with_log(log).map_err(Failure::local)?;
        self.network.lock().apply(&mut command);
        command
            .args(["gateway", "run", "--drain-timeout", "1s"])
            .args(["--listen", &address.to_string()])
            .args(["--parent", &std::process::id().to_string()])
            .arg("--root")
            .args([&root, directory])
            .args(&self.arguments)
            // Ctrl-C reaches only the parent, which stops its children.
            .process_group(0)
            .spawn()
            .map_err(Failure::local)
    }
}

async fn until_ready(gateway: &v1::Gateway, address: SocketAddr) {
    let address = address.to_string();
    while !(GatewayStatus::fetch(gateway, &address).await).is_ok_and(|status| status.ready) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Reports an unexpected exit, or ends the process when `stopping` is cancelled.
async fn supervise(
    mut process: Child,
    log: PathBuf,
    stopping: CancellationToken,
    exited: CancellationToken,
    notes: Notes,
) {
    let _exited = exited.drop_guard();
    if stopping.run_until_cancelled(process.wait()).await.is_some() {
        let log = shell_word(&log);
        return notes.note_always(&format!("the gateway has exited; its log is {log}"));
    }
    terminate(&process);
    if timeout(TIMEOUT, process.wait()).await.is_err() {
        let _ = process.kill().await;
    }
}
