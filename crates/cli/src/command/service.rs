//! `chancery service`: the services that verify tokens, and their audiences.

use chancery_client::v1::{self, principal::Kind, remove_principal_request::Principal as Removed};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::principal::{ListArgs, RemoveArgs, principals, remove};
use crate::{
    cluster::ClusterArgs,
    failure::Failure,
    key_files::{self, KeyArgs, KeyChangeArgs, PublicKeyArgs},
    order::OrderArgs,
    output::{Column, Output},
};

/// Services.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// On the service's machine: make a key
    Key(KeyArgs),
    /// Register a service, which may then verify tokens for its audiences
    ///
    /// It can ask any node (`chancery token verify`), follow all revocations (`chancery watch`), or
    /// poll them over HTTPS: `curl --cacert root.pem --cert identity.pem --key identity.key
    /// https://HOST:PORT/v1/revocations`, with the files that `chancery service key` made.
    Add(AddArgs),
    /// Change a service's audiences or keys; what is not given stays
    ///
    /// To replace a key: add the new one with `--add-key`, let the service use it, and then remove
    /// the old one with `--remove-key`. A removal takes effect at once.
    Update(UpdateArgs),
    /// List the services
    List(ListArgs),
    /// Remove a service at once
    Remove(RemoveArgs),
}

/// Arguments of `service add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the service
    name: String,
    /// Audience of the service; repeat the option for more
    #[arg(long = "audience", value_name = "AUDIENCE", required = true)]
    audiences: Vec<String>,
    #[command(flatten)]
    keys: PublicKeyArgs,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `service update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Name of the service
    name: String,
    /// Audience of the service; replaces all present audiences; repeat the option for more
    #[arg(long = "audience", value_name = "AUDIENCE")]
    audiences: Vec<String>,
    #[command(flatten)]
    keys: KeyChangeArgs,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ServiceView {
    name: String,
    audiences: Vec<String>,
    key_thumbprints: Vec<String>,
}

const COLUMNS: [Column; 3] = [
    ("name", "/name"),
    ("audiences", "/audiences"),
    ("keys", "/key_thumbprints"),
];

impl ServiceCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Key(args) => key_files::make(args, output),
            Self::Add(args) => add(args, output).await,
            Self::Update(args) => update(args, output).await,
            Self::List(args) => list(args, output).await,
            Self::Remove(args) => {
                let service = Removed::Service(args.name.clone());
                remove(args, service, false, output).await
            }
        }
    }
}

async fn add(args: &AddArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.order()?;
    let request = v1::AddServiceRequest {
        meta: order.meta(),
        name: args.name.clone(),
        audiences: args.audiences.clone(),
        public_keys: args.keys.read()?,
    };
    let added = order
        .send(args.cluster.client()?.add_service(request))
        .await?;
    order
        .committed(added.committed)
        .await?
        .print(&args.name, output)?;
    output.note(
        "\nnext: with the profile of its key, the service can verify tokens (`chancery token \
         verify`),\nfollow revocations (`chancery watch`), or poll them over HTTPS:\n  \
         curl --cacert root.pem --cert identity.pem --key identity.key \
         https://HOST:PORT/v1/revocations",
    );
    Ok(())
}

async fn update(args: &UpdateArgs, output: Output) -> Result<(), Failure> {
    if args.audiences.is_empty() && args.keys.is_empty() {
        return Err(Failure::usage("no change is given")
            .next("give one: --audience, --add-key or --remove-key"));
    }
    let order = args.order.order()?;
    let request = v1::UpdateServiceRequest {
        meta: order.meta(),
        name: args.name.clone(),
        audiences: args.audiences.clone(),
        added_public_keys: args.keys.added()?,
        removed_key_thumbprints: args.keys.removed(),
    };
    let updated = order
        .send(args.cluster.client()?.update_service(request))
        .await?;
    order
        .committed(updated.committed)
        .await?
        .print(&args.name, output)
}

async fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let mut views = Vec::new();
    for principal in principals(args).await? {
        if let Some(Kind::Service(service)) = principal.kind {
            views.push(ServiceView {
                name: service.name,
                audiences: service.audiences,
                key_thumbprints: principal.key_thumbprints,
            });
        }
    }
    output.list(&views, &COLUMNS)
}
