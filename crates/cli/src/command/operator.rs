//! `chancery operator`: operators and their roles.

use std::time::SystemTime;

use chancery_admin::{
    Failure,
    time::{Ending, Expiry, instant},
};
use chancery_client::v1::{self, principal::Kind, remove_principal_request::Principal as Removed};
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use super::principal::{RemoveArgs, principals, remove};
use crate::{
    cluster_args::ClusterArgs,
    key_files::{self, KeyArgs, KeyChangeArgs, PublicKeyArgs},
    output::{Column, Output},
    read::ListArgs,
    write_args::WriteArgs,
};

/// Operators.
#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Create an operator's key pair (run this on the operator's machine)
    Key(KeyArgs),
    /// Register an operator
    Add(AddArgs),
    /// Change an operator's roles, keys, owners or expiry
    ///
    /// Settings that you leave out stay unchanged.
    ///
    /// To rotate a key without being locked out, add the new key with `--add-key`, use it once, and
    /// then remove the old key with `--remove-key`. A removed key stops working immediately.
    Update(UpdateArgs),
    /// List the operators
    List(ListArgs),
    /// Remove an operator immediately
    ///
    /// The last admin cannot be removed. Removing the last responder requires --leave-no-responder.
    Remove(RemoveOperatorArgs),
}

/// Arguments of `operator add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the operator, such as `bob`
    name: String,
    /// Role to give the operator; repeat for more
    #[arg(long = "role", value_enum, required = true)]
    roles: Vec<RoleName>,
    #[command(flatten)]
    keys: PublicKeyArgs,
    /// When the operator's access expires: a timestamp such as `2030-01-31T00:00:00Z`, or a
    /// duration from now such as `90d` [default: never]
    #[arg(long, value_name = "WHEN")]
    expires: Option<Expiry>,
    /// Limit the operator to this owner's agents; repeat for more owners [default: all agents]
    ///
    /// A limited operator can give agents only the grant sets that are shared with the owner
    /// (`chancery grant-set share`).
    #[arg(long = "owner", value_name = "NAME")]
    owners: Vec<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `operator update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Name of the operator
    name: String,
    /// Role that the operator should have; repeat for more. The roles that you give replace all
    /// current roles
    #[arg(long = "role", value_enum)]
    roles: Vec<RoleName>,
    #[command(flatten)]
    keys: KeyChangeArgs,
    /// When the operator's access expires: a timestamp such as `2030-01-31T00:00:00Z`, a duration
    /// from now such as `90d`, or `never`
    #[arg(long, value_name = "WHEN")]
    expires: Option<Ending>,
    /// Limit the operator to this owner's agents; repeat for more. The owners that you give replace
    /// the current list
    #[arg(long = "owner", value_name = "NAME")]
    owners: Vec<String>,
    /// Let the operator manage the agents of all owners
    #[arg(long, conflicts_with = "owners")]
    all_owners: bool,
    /// Apply the change even if it leaves no responder without an expiry date. Only responders can
    /// suspend and revoke
    #[arg(long)]
    leave_no_responder: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `operator remove`.
#[derive(Debug, Args)]
pub struct RemoveOperatorArgs {
    #[command(flatten)]
    remove: RemoveArgs,
    /// Remove the operator even if that leaves no responder without an expiry date. Only responders
    /// can suspend and revoke
    #[arg(long)]
    leave_no_responder: bool,
}

/// A role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleName {
    /// Registers agents, owners and services
    Registrar,
    /// Suspends, resumes and revokes
    Responder,
    /// Manages keys, nodes, settings and operators
    Admin,
    /// Reads everything, changes nothing
    Auditor,
}

impl RoleName {
    pub fn role(self) -> i32 {
        let role = match self {
            Self::Registrar => v1::Role::Registrar,
            Self::Responder => v1::Role::Responder,
            Self::Admin => v1::Role::Keeper,
            Self::Auditor => v1::Role::Auditor,
        };
        role.into()
    }
}

/// The name of a role on the command line.
pub fn role_name(role: i32) -> &'static str {
    match v1::Role::try_from(role) {
        Ok(v1::Role::Keeper) => "admin",
        _ => api_role_name(role),
    }
}

/// The name of a role in the API, which JSON output shows.
pub fn api_role_name(role: i32) -> &'static str {
    match v1::Role::try_from(role) {
        Ok(v1::Role::Registrar) => "registrar",
        Ok(v1::Role::Responder) => "responder",
        Ok(v1::Role::Keeper) => "keeper",
        Ok(v1::Role::Auditor) => "auditor",
        _ => "?",
    }
}

#[derive(Serialize)]
struct OperatorView {
    name: String,
    roles: Vec<&'static str>,
    role_names: Vec<&'static str>,
    /// The owners whose agents the operator may manage; empty means all owners.
    owners: Vec<String>,
    /// The identity provider with which the operator signed in; empty if an admin registered the
    /// operator.
    platform: String,
    expires_at: Option<String>,
    key_thumbprints: Vec<String>,
}

const COLUMNS: [Column; 5] = [
    ("name", "/name"),
    ("roles", "/role_names"),
    ("owners", "/owners"),
    ("expires", "/expires_at"),
    ("keys", "/key_thumbprints"),
];

impl OperatorCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Key(args) => key_files::make_for_operator(args, output),
            Self::Add(args) => add(args, output).await,
            Self::Update(args) => update(args, output).await,
            Self::List(args) => list(args, output).await,
            Self::Remove(args) => {
                let operator = Removed::Operator(args.remove.name.clone());
                remove(&args.remove, operator, args.leave_no_responder, output).await
            }
        }
    }
}

async fn add(args: &AddArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::AddOperatorRequest {
        name: args.name.clone(),
        roles: args.roles.iter().map(|role| role.role()).collect(),
        public_keys: args.keys.read()?,
        expires_at: args
            .expires
            .map_or(0, |expires| expires.seconds(SystemTime::now())),
        owners: args.owners.clone(),
        ..Default::default()
    };
    let added = write.send(args.cluster.client()?.send(request)).await?;
    output.committed(&args.name, write.committed(added.committed).await?)
}

async fn update(args: &UpdateArgs, output: Output) -> Result<(), Failure> {
    let limit = (args.all_owners || !args.owners.is_empty()).then(|| v1::OwnerLimit {
        owners: args.owners.clone(),
    });
    let is_unchanged = args.roles.is_empty() && args.keys.is_empty() && args.expires.is_none();
    if is_unchanged && limit.is_none() {
        return Err(Failure::usage("no change was given for the operator").next(
            "give at least one of --role, --add-key, --remove-key, --expires, --owner or \
             --all-owners",
        ));
    }
    let write = args.write.request()?;
    let request = v1::UpdateOperatorRequest {
        name: args.name.clone(),
        roles: args.roles.iter().map(|role| role.role()).collect(),
        added_public_keys: args.keys.added()?,
        removed_key_thumbprints: args.keys.removed(),
        expires_at: args.expires.map(|end| end.seconds(SystemTime::now())),
        leave_no_responder: args.leave_no_responder,
        owners: limit,
        ..Default::default()
    };
    let updated = write.send(args.cluster.client()?.send(request)).await?;
    output.committed(&args.name, write.committed(updated.committed).await?)?;
    args.keys.note_restart(output);
    Ok(())
}

async fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let mut views = Vec::new();
    for principal in principals(args).await? {
        if let Some(Kind::Operator(operator)) = principal.kind {
            views.push(OperatorView {
                name: operator.name,
                role_names: operator.roles.iter().copied().map(role_name).collect(),
                roles: operator.roles.into_iter().map(api_role_name).collect(),
                expires_at: instant(operator.expires_at),
                owners: operator.owners,
                platform: operator.platform,
                key_thumbprints: principal.key_thumbprints,
            });
        }
    }
    args.selection.print(output, &views, &COLUMNS)
}
