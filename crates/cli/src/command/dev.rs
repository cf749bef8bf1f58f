//! `chancery dev`: runs a node on loopback, for trials. It uses the code of `node request`,
//! `init`, `join` and `serve`.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admission::{ADMISSION_FILE, host_of};
use chancery_credential::PrincipalName;
use chancery_server::Config;
use clap::Args;

use super::{
    init::{self, InitArgs, SettingsArgs},
    join::{self, JoinArgs},
    node::{
        self,
        request::{self, CONFIG_FILE, REQUEST_FILE, RequestArgs},
    },
    serve::{self, LogArgs},
    signals,
    workload_root::certify_nodes,
};
use crate::{
    caller::who_am_i, cluster::ClusterArgs, failure::Failure, keeping::KeepingArgs, order::Order,
    output::Output, shell::shell_word, span::Span,
};

const TRUST_DOMAIN: &str = "dev.internal";
const ADMISSION: &str = "node.admission.json";

/// Arguments of `dev`.
#[derive(Debug, Clone, Args)]
pub struct DevArgs {
    /// Directory that keeps the cluster, to continue with it the next time [default: a temporary
    /// one, removed at the end]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Port for clients [default: 7411, or the port that DIR was made with]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    api_port: Option<u16>,
    /// Port for other nodes [default: 7412, or the port that DIR was made with]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    peer_port: Option<u16>,
    /// Port for health and metrics [default: 7413, or the port that DIR was made with]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    admin_port: Option<u16>,
    #[command(flatten)]
    log: LogArgs,
}

pub async fn run(args: &DevArgs, output: Output) -> Result<(), Failure> {
    serve::harden()?;
    args.log.start()?;
    // Before any file is made, so that a temporary directory is removed whichever signal ends the
    // process.
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    let directory = DevDirectory::of(args.dir.as_deref())?;
    if !directory.node().join(ADMISSION_FILE).exists() {
        let ports = args.ports();
        ports.must_be_free()?;
        directory.create()?;
        create_cluster(&ports, &directory)?;
    }
    let file = directory.node().join(CONFIG_FILE);
    // A copy of a development directory uses its own files, not those of the original.
    let config =
        Config::from_file_in_place(&file).map_err(|error| serve::unusable(&file, error))?;
    args.must_fit(&config, &file)?;
    let guide = tokio::spawn(guide(directory.path.clone(), output));
    let served = serve::serve_until(config, stopped).await;
    guide.abort();
    served
}

/// The ports of a new node. Its certificate and its files name them.
struct Ports {
    api: u16,
    peer: u16,
    admin: u16,
}

impl DevArgs {
    fn ports(&self) -> Ports {
        Ports {
            api: self.api_port.unwrap_or(7411),
            peer: self.peer_port.unwrap_or(7412),
            admin: self.admin_port.unwrap_or(7413),
        }
    }

    /// Checks that the given ports are those that the directory was made with.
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
                "{option} is {given}, and `{}` was made with {}",
                file.display(),
                made_with.port()
            ))
            .next("leave the option out, or give another directory: its files contain the port"));
        }
        Ok(())
    }
}

impl Ports {
    /// Checks that the ports differ and are free, before any file names them.
    fn must_be_free(&self) -> Result<(), Failure> {
        if self.api == self.peer || self.api == self.admin || self.peer == self.admin {
            return Err(Failure::usage(format_args!(
                "the ports are {}, {} and {}, and each has to be another",
                self.api, self.peer, self.admin
            ))
            .next("give other ports with --api-port, --peer-port and --admin-port"));
        }
        for (port, option) in [
            (self.api, "--api-port"),
            (self.peer, "--peer-port"),
            (self.admin, "--admin-port"),
        ] {
            TcpListener::bind(loopback(port)).map_err(|error| {
                Failure::local(format_args!(
                    "cannot listen on `{}`: {error}",
                    loopback(port)
                ))
                .next(format_args!(
                    "is `chancery dev` running already? If not, give other ports: {option} PORT"
                ))
            })?;
        }
        Ok(())
    }
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

/// Creates a cluster: the steps of the node and of the operator, one after the other.
fn create_cluster(ports: &Ports, directory: &DevDirectory) -> Result<(), Failure> {
    let name = |name: &str| name.parse::<PrincipalName>().map_err(Failure::local);
    let api = loopback(ports.api).to_string();
    request::make(&RequestArgs {
        dir: directory.node(),
        name: name("node-1")?,
        api: api.clone(),
        peer: loopback(ports.peer).to_string(),
        api_listen: None,
        peer_listen: None,
        admin_listen: loopback(ports.admin),
        keeping: KeepingArgs::default(),
    })?;
    let now = SystemTime::now();
    let admission = directory.path.join(ADMISSION);
    init::create_cluster(
        &InitArgs {
            request: directory.node().join(REQUEST_FILE),
            names: vec![host_of(&api)?, "localhost".parse()?],
            trust_domain: TRUST_DOMAIN.to_owned(),
            issuer_url: format!("https://{api}"),
            operator: name("developer")?,
            ca: directory.path.join("ca"),
            profile: directory.profile(),
            admission: Some(admission.clone()),
            keeping: KeepingArgs::default(),
            settings: SettingsArgs::default(),
        },
        now,
    )?;
    join::join(
        &JoinArgs {
            dir: directory.node(),
            admission,
        },
        now,
    )?;
    Ok(())
}

/// The directory of a development cluster. A temporary one is removed when the process ends.
struct DevDirectory {
    path: PathBuf,
    temporary: bool,
}

impl DevDirectory {
    fn of(given: Option<&Path>) -> Result<Self, Failure> {
        if let Some(given) = given {
            let path = std::path::absolute(given).map_err(Failure::local)?;
            return Ok(Self {
                path,
                temporary: false,
            });
        }
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(Failure::local)?;
        let mut home = std::env::temp_dir();
        if home.as_os_str().is_empty() {
            home.push("/tmp");
        }
        let path = home.join(format!("chancery-dev-{}", hex::encode(random)));
        Ok(Self {
            path,
            temporary: true,
        })
    }

    fn create(&self) -> Result<(), Failure> {
        Ok(chancery_admission::create_private_directory(&self.path)?)
    }

    fn node(&self) -> PathBuf {
        self.path.join("node")
    }

    fn profile(&self) -> PathBuf {
        self.path.join("profile")
    }
}

impl Drop for DevDirectory {
    fn drop(&mut self) {
        if self.temporary {
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// Has the node certify agents, and prints the next commands, once it answers its operator.
async fn guide(directory: PathBuf, output: Output) {
    let profile = directory.join("profile");
    let timeout = Span(Duration::from_secs(60));
    let Ok(client) = ClusterArgs::for_profile(&profile, timeout).client() else {
        return;
    };
    if who_am_i(&client).await.is_err() {
        return;
    }
    // A cluster of an older release certifies nobody, and serves well without.
    if let Ok(order) = Order::step("chancery dev") {
        let _ = certify_nodes(&client, &directory.join("ca"), false, &order).await;
    }
    let what = match node::members(&client).await {
        Ok(count) if count > 1 => format!("one of {count} nodes, this one on loopback"),
        _ => "one node on loopback".to_owned(),
    };
    let profile = shell_word(&profile);
    output.note(&format!(
        "
chancery runs {what}. In another terminal:

  export CHANCERY_PROFILE={profile}
  chancery allow helper 'http://localhost:8000/mcp tools:call'
  chancery agent run helper -- sh -c 'cat $CHANCERY_TOKEN_FILE'
  chancery stop helper

  # With a key of its own, to which its tokens are bound:
  chancery owner add payments
  chancery agent key ./billing
  chancery agent register spiffe://{TRUST_DOMAIN}/billing --owner payments \\
      --public-key ./billing/identity.pub \\
      --grant 'https://ledger.example/* ledger:read ledger:write'
  chancery token mint --profile ./billing --audience https://ledger.example/v1 \\
      --scope ledger:read --out ./token
  chancery token verify ./token --audience https://ledger.example/v1 \\
      --certificate ./billing/identity.pem
  chancery suspend agent spiffe://{TRUST_DOMAIN}/billing --reason 'trying it'

Ctrl-C ends it."
    ));
}
