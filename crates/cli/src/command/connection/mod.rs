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
mod setup;
mod test_command;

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
    /// Add a connection: an outside API and its secret, or its provider of short-lived credentials
    ///
    /// The secret is sealed on this machine, so that only gateways can read it. After the stage
    /// of --until, the command also gives each reachable gateway 5 seconds to confirm that it has
    /// the connection. It needs the admin role.
    ///
    /// With a provider, gateways fetch a short-lived credential for each agent, and the command
    /// prints what to configure at the provider. To change a setting, repeat the command with
    /// --replace. Another kind of provider needs another name.
    #[command(after_help = options::settings_help())]
    Add(Box<put::AddArgs>),
    /// Check that every gateway can get a credential for an agent
    ///
    /// The command enrols a temporary instance of the agent, as `chancery agent run` does. Each
    /// gateway then fetches a new credential from the connection's provider, and sends nothing to
    /// the API. The exit code is 6 if a gateway fails.
    Test(test_command::TestArgs),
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
    /// run the command again instead of editing the entry. The entry of a connection without a
    /// secret may be edited.
    #[command(after_help = options::settings_help())]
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
            Self::Test(args) => test_command::run(args, output).await,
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
    output.note(
        "\nnext: revoke the secret at its provider; backups still contain its ciphertext. If the \
         connection had no secret, remove the provider's trust in its audience",
    );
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
            Err(error) if is_unsupported(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub fn find(&self, name: &str) -> Option<&v1::Connection> {
        self.connections.iter().find(|it| name_of(it) == name)
    }

    pub fn get(&self, name: &str) -> Result<&v1::Connection, Failure> {
        self.find(name).ok_or_else(|| {
            Failure::refused(format_args!("there is no connection `{name}`"))
                .next("`chancery connection list` shows the connections")
        })
    }

    /// The connections that have a secret.
    pub fn sealed(&self) -> impl Iterator<Item = &v1::Connection> {
        self.connections.iter().filter(|it| it.secret.is_some())
    }

    pub fn specs(&self) -> impl Iterator<Item = &v1::ConnectionSpec> {
        self.connections.iter().filter_map(|it| it.spec.as_ref())
    }
}

/// Whether the node runs a release without the method that was called.
pub fn is_unsupported(error: &Error) -> bool {
    matches!(error, Error::Refused(it) if it.code == Code::Unimplemented || it.reason == UNKNOWN_METHOD)
}

pub fn name_of(connection: &v1::Connection) -> &str {
    connection.spec.as_ref().map_or("", |spec| &spec.name)
}

/// The id of the key that a connection's secret is sealed to. Empty if it has no secret.
pub fn key_id_of(connection: &v1::Connection) -> &str {
    connection.secret.as_ref().map_or("", |it| &it.key_id)
}
