//! `chancery owner`: the owners, who are accountable for agents.

use chancery_admin::{Failure, agent, pages};
use chancery_client::{
    Client,
    reasons::{self, ReasonCode},
    v1::{self, subject::Subject},
};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::review::of_owner;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::ListArgs,
    write_args::{ReasonArgs, WriteArgs},
};

/// Owners.
#[derive(Debug, Subcommand)]
pub enum OwnerCommand {
    /// Register an owner
    Add(AddArgs),
    /// List the owners
    List(ListArgs),
    /// Transfer all of an owner's agents to another owner
    ///
    /// The agents' existing tokens normally stay valid, and a later suspension of the new owner
    /// revokes them. This applies to at most 1,024 transferred agents. The transfer revokes the
    /// tokens of agents beyond that limit. It revokes the tokens of all transferred agents if the
    /// new owner is suspended, is throttled or has a budget.
    ///
    /// If the command is interrupted, run it again to transfer the remaining agents. The previous
    /// owner stays registered, with no agents.
    #[command(visible_aliases = ["remove"])]
    Leave(LeaveArgs),
}

/// Arguments of `owner add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the owner: a person or a team, such as `payments`
    name: String,
    /// Description of the owner, at most 256 bytes
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    description: String,
    /// Make the owner a tenant, such as a customer. Tokens for a tenant have its name in the claim
    /// `tenant`. This cannot be changed later
    #[arg(long)]
    tenant: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `owner leave`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Name of the owner who is leaving
    name: String,
    /// Name of the owner who takes over the agents; must already be registered
    #[arg(long, value_name = "OWNER")]
    to: String,
    #[command(flatten)]
    reason: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// An agent that was given to another owner.
#[derive(Serialize)]
struct PassedView {
    agent: String,
    owners: Vec<String>,
}

const PASSED_COLUMNS: [Column; 2] = [("agent", "/agent"), ("owners", "/owners")];

#[derive(Serialize)]
struct OwnerView {
    name: String,
    tenant: bool,
    suspended: bool,
    description: String,
}

const COLUMNS: [Column; 4] = [
    ("name", "/name"),
    ("suspended", "/suspended"),
    ("tenant", "/tenant"),
    ("description", "/description"),
];

impl OwnerCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Add(args) => add(args, output).await,
            Self::List(args) => list(args, output).await,
            Self::Leave(args) => leave(args, output).await,
        }
    }
}

async fn add(args: &AddArgs, output: Output) -> Result<(), Failure> {
    let (client, write) = (args.cluster.client()?, args.write.request()?);
    let request = v1::AddOwnerRequest {
        tenant: args.tenant.then_some(true),
        name: args.name.clone(),
        description: args.description.clone(),
        ..Default::default()
    };
    let added = write.send(client.send(request)).await?;
    output.committed(&args.name, write.committed(added.committed).await?)
}

/// Checks that there is an owner of this name.
pub async fn check_is_known(client: &Client, name: &str) -> Result<(), Failure> {
    let owners = owners(client, String::new()).await?;
    if owners.iter().any(|owner| owner.name == name) {
        return Ok(());
    }
    Err(Failure::refused(format_args!("owner {name} is not known"))
        .with_reason(ReasonCode::OWNER_UNKNOWN)
        .next("check the name with `chancery owner list`"))
}

/// Fails if `name` is not a tenant. This keeps a command such as `suspend tenant NAME` from acting
/// on a misspelt name, or on an ordinary owner whose agents may serve every tenant.
///
/// If the owners cannot be listed, the check passes, so that a failed read cannot block a
/// suspension.
pub async fn check_is_tenant(client: &Client, name: &str) -> Result<(), Failure> {
    let owners = owners(client, String::new()).await;
    if owners.is_ok_and(|all| !all.iter().any(|it| it.name == name && it.tenant())) {
        return Err(
            Failure::usage(format_args!("`{}` is not a tenant", name.escape_debug())).next(
                "check the name with `chancery owner list`; for another owner, write `owner NAME`",
            ),
        );
    }
    Ok(())
}

/// Fetches all owners, reading every page of the list.
async fn owners(client: &Client, min_revision: String) -> Result<Vec<v1::Owner>, Failure> {
    let request = v1::ListOwnersRequest {
        min_revision,
        ..Default::default()
    };
    Ok(pages::all(client, request).await?)
}

async fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let owners = owners(&client, args.read.min_revision()).await?;
    let views = owners.into_iter().map(|owner| OwnerView {
        tenant: owner.tenant(),
        name: owner.name,
        suspended: owner.suspended,
        description: owner.description,
    });
    args.selection
        .print(output, &views.collect::<Vec<_>>(), &COLUMNS)
}

async fn leave(args: &LeaveArgs, output: Output) -> Result<(), Failure> {
    if args.name == args.to {
        return Err(Failure::usage(
            "--to must name a different owner than the owner who is leaving",
        ));
    }
    let client = args.cluster.client()?;
    check_is_known(&client, &args.name).await?;
    let is_tenant = |it: &v1::Owner| it.tenant() && [&args.name, &args.to].contains(&&it.name);
    if owners(&client, String::new()).await?.iter().any(is_tenant) {
        return Err(Failure::refused(
            "this transfer would change the tenant of the agents' tokens",
        )
        .next("if you mean that, move each agent with `chancery agent update --owner`"));
    }
    let agents = of_owner(&client, &args.name).await?;
    let is_suspended = |agent: &v1::Agent| {
        let mut causes = agent
            .suspensions
            .iter()
            .filter_map(|it| it.subject.as_ref());
        causes.any(|cause| matches!(cause, Subject::Owner(owner) if *owner == args.name))
    };
    // Transferring a suspended owner's agents would lift their suspension.
    if agents.iter().any(is_suspended) {
        return Err(Failure::refused(format_args!(
            "owner `{}` is suspended, and transferring its agents to another owner would let them \
             mint again",
            args.name
        ))
        .next(
            "suspend each agent that should stay suspended, run `chancery resume owner NAME`, \
         and try again",
        ));
    }
    let (mut passed, mut pending) = (Vec::new(), None);
    for agent in agents {
        let mut spec = (agent.spec).ok_or_else(|| Failure::unexpected("registration"))?;
        spec.owners
            .retain(|owner| *owner != args.name && *owner != args.to);
        spec.owners.push(args.to.clone());
        let view = PassedView {
            agent: spec.id.clone(),
            owners: spec.owners.clone(),
        };
        let write = args.reason.request()?;
        match agent::update(&client, &write, spec, agent.changed_at, true).await {
            Ok(_) => passed.push(view),
            Err(waits) if waits.reason == reasons::SECOND_PERSON_NEEDED => pending = Some(waits),
            Err(failure) => return Err(failure),
        }
    }
    output.list(&passed, &PASSED_COLUMNS)?;
    output.note(&format!(
        "\n{} took over {} of the agents; `chancery review {}` shows which grants they use.\n\
         {} stays registered, because records and tokens name it",
        args.to,
        passed.len(),
        args.to,
        args.name
    ));
    let next = "agents with access to a sensitive audience are transferred only after a second operator \
     approves; `chancery approve` lists the pending changes";
    pending.map_or(Ok(()), |waits| Err(waits.next(next)))
}
