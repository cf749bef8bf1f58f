//! `chancery connection`: the outside APIs whose keys gateways hold for agents.

pub(super) mod confirmed;
pub(super) mod definition;
pub(super) mod delivery;
pub(super) mod grants;
mod options;
mod put;
mod read;
pub(super) mod sealing_key;
mod secret;

use chancery_client::{Client, Error, v1};
use clap::{Args, Subcommand};
use tonic::Code;

use crate::{
    cluster::ClusterArgs,
    failure::Failure,
    order::StopWriteArgs,
    output::Output,
    stop::{self, Stop},
};

/// The reason with which a node refuses a method that its release lacks.
const UNKNOWN_METHOD: &str = "METHOD_NOT_IN_TABLE";

/// Connections.
#[derive(Debug, Subcommand)]
pub enum ConnectionCommand {
    /// Add a connection: an outside API and its secret
    ///
    /// The secret is sealed on this machine, so that only gateways can read it. After the stage
    /// of --until, the command also gives each reachable gateway 5 seconds to confirm that it has
    /// the connection. It needs the admin role.
    Add(Box<put::AddArgs>),
    /// Replace a connection's secret, without interrupting requests
    ///
    /// Every host of the connection receives the secret. If your profile has not supplied or
    /// confirmed the connection's current settings, the command shows them and asks for --confirm.
    ///
    /// If `chancery apply` manages the connection, use `chancery connection seal` and its file
    /// instead: the next `apply` would put the file's secret back.
    Rotate(put::RotateArgs),
    /// List the connections
    List(read::ListArgs),
    /// Show a connection, without its secret
    #[command(alias = "get")]
    Show(read::ShowArgs),
    /// Remove a connection and revoke its tokens; its name cannot be used again
    Remove(RemoveArgs),
    /// List the presets for well-known APIs
    Presets,
    /// Seal a secret, and print the connection's entry for `chancery apply`
    ///
    /// The command changes nothing in the cluster. The secret is sealed for exactly this entry, so
    /// run the command again instead of editing the entry.
    Seal(Box<put::SealArgs>),
}

/// Arguments of `connection remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the connection
    name: String,
    #[command(flatten)]
    order: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ConnectionCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Add(args) => put::add(args, output).await,
            Self::Rotate(args) => put::rotate(args, output).await,
            Self::List(args) => read::list(args, output).await,
            Self::Show(args) => read::show(args, output).await,
            Self::Remove(args) => remove(args, output).await,
            Self::Presets => read::presets(output),
            Self::Seal(args) => put::seal(args, output).await,
        }
    }
}

async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let begin = || args.order.stop(&args.cluster, output);
    let send = async |order: &Stop| {
        let request = v1::RemoveConnectionRequest {
            meta: order.meta(),
            name: args.name.clone(),
        };
        let removed = order.send(client.remove_connection(request)).await?;
        Ok::<_, Failure>((removed.committed, ()))
    };
    let is_gone = async || {
        let registry = Registry::read(&client, String::new()).await?;
        Ok::<_, Failure>(registry.find(&args.name).is_none())
    };
    let (committed, _) = stop::remove(&client, begin, send, is_gone).await?;
    committed.print(&args.name, output)?;
    output.note("\nnext: revoke the secret at its provider; backups still contain its ciphertext");
    Ok(())
}

/// A cluster's connections and gateways.
#[derive(Debug, Default)]
pub struct Registry {
    pub connections: Vec<v1::Connection>,
    pub gateways: Vec<v1::Gateway>,
    pub trust_domain: String,
}

impl Registry {
    /// Reads a state that is at least as fresh as the consistency token, which may be empty.
    pub async fn read(client: &Client, min_revision: String) -> Result<Self, Failure> {
        let registry = Self::read_if_supported(client, min_revision).await?;
        registry.ok_or_else(|| {
            Failure::refused("the node runs a release without gateways and connections")
                .next("upgrade every node, and then run `chancery cluster upgrade`")
        })
    }

    /// As [`Self::read`], but `None` from a node of a release without gateways.
    pub async fn read_if_supported(
        client: &Client,
        min_revision: String,
    ) -> Result<Option<Self>, Failure> {
        let request = v1::ListConnectionsRequest { min_revision };
        match client.list_connections(request).await {
            Ok(listed) => Ok(Some(Self {
                connections: listed.connections,
                gateways: listed.gateways,
                trust_domain: listed.trust_domain,
            })),
            Err(Error::Refused(refusal))
                if refusal.code == Code::Unimplemented || refusal.reason == UNKNOWN_METHOD =>
            {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    pub fn find(&self, name: &str) -> Option<&v1::Connection> {
        self.connections.iter().find(|it| name_of(it) == name)
    }

    fn get(&self, name: &str) -> Result<&v1::Connection, Failure> {
        self.find(name).ok_or_else(|| {
            Failure::refused(format_args!("there is no connection `{name}`"))
                .next("`chancery connection list` shows the connections")
        })
    }

    pub fn specs(&self) -> impl Iterator<Item = &v1::ConnectionSpec> {
        self.connections.iter().filter_map(|it| it.spec.as_ref())
    }
}

pub fn name_of(connection: &v1::Connection) -> &str {
    connection.spec.as_ref().map_or("", |spec| &spec.name)
}

/// The id of the key that a connection's secret is sealed to.
pub fn key_id_of(connection: &v1::Connection) -> &str {
    connection.secret.as_ref().map_or("", |it| &it.key_id)
}
