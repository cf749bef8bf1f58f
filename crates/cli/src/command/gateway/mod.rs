//! `chancery gateway`: the reverse proxies that attach the secrets of connections to agents'
//! requests.

pub(super) mod directory;
pub(super) mod registration;
mod reseal;
pub(super) mod run;

use chancery_admin::Failure;
use clap::Subcommand;

use self::directory::DirectoryArgs;
use crate::{output::Output, read::ListArgs};

/// Gateways.
#[derive(Debug, Subcommand)]
pub enum GatewayCommand {
    /// Create a gateway's directory and keys (run this on the gateway's machine)
    ///
    /// The directory gets an identity key, the cluster's address and root certificate, and a
    /// sealing key, which opens the secrets of connections. The command calls no node.
    Init(directory::InitArgs),
    /// Register a gateway, or replace its keys and addresses
    #[command(visible_aliases = ["update"])]
    Add(registration::AddArgs),
    /// Run a gateway until a signal stops it
    ///
    /// The gateway only reads DIR. Run it as another user than the agents, who could otherwise read
    /// its keys. It reaches upstream servers through `HTTPS_PROXY` if that is set, except for those
    /// in `NO_PROXY`.
    Run(Box<run::RunArgs>),
    /// List the gateways, and ask each for its state
    List(ListArgs),
    /// Remove a gateway immediately
    Remove(registration::RemoveArgs),
    /// Print the public sealing keys in a gateway's directory
    Keys(DirectoryArgs),
    /// Add a sealing key to a gateway's directory, to rotate the key
    NewKey(DirectoryArgs),
    /// Seal every connection's secret to another key, without interrupting requests
    ///
    /// The command opens the secrets with the keys in DIR, and writes them back with your profile,
    /// which needs the admin role. If it is interrupted, run it again.
    Reseal(reseal::ResealArgs),
}

impl GatewayCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Init(args) => directory::init(args, output),
            Self::Add(args) => registration::add(args, output).await,
            Self::Run(args) => run::run(args, output).await,
            Self::List(args) => registration::list(args, output).await,
            Self::Remove(args) => registration::remove(args, output).await,
            Self::Keys(args) => directory::keys(args, output),
            Self::NewKey(args) => directory::new_key(args, output),
            Self::Reseal(args) => reseal::run(args, output).await,
        }
    }
}
