//! `chancery grant-set`: grants that many agents share.

use chancery_admin::{
    Failure,
    connection::{bypassed_approvals, grants},
    grant::{Grant, GrantView},
    pages, stop,
    write::CommittedView,
};
use chancery_client::{Client, reasons, v1};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::{QueryArgs, ReadArgs},
    verb::Verb,
    write_args::{COMMITTED, StopWriteArgs, WriteArgs},
};

/// Grant sets. `chancery suspend grant-set NAME` revokes the tokens that were minted under a
/// set, and refuses new ones until `chancery resume grant-set NAME`.
#[derive(Debug, Subcommand)]
pub enum GrantSetCommand {
    /// Create a grant set, or replace all of its grants
    #[command(visible_aliases = ["add", "update"])]
    Put(PutArgs),
    /// Choose which owners' teams may give a grant set to their agents
    ///
    /// An operator who is limited to certain owners can assign only the grant sets that are shared
    /// with those owners.
    Share(ShareArgs),
    /// Show a grant set's grants and the number of agents that use it
    #[command(visible_alias = "show")]
    Get(GetArgs),
    /// List the grant sets
    List(QueryArgs),
    /// Remove a grant set that no agent uses, and revoke the tokens minted under it
    Remove(RemoveArgs),
}

/// Arguments of `grant-set put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// Name of the grant set; give it to agents with `--grant-set NAME`
    name: String,
    /// Tokens that the set's agents may mint, as one argument: `AUDIENCE SCOPE... [OPTION...]`;
    /// repeat for more grants
    ///
    /// The grants that you give replace all of the set's grants. Without --grant, the set allows
    /// nothing. See `chancery agent register --help` for the grant options. For an `http://`
    /// audience, add `bearer` yourself: only `chancery allow` adds it automatically.
    #[arg(long = "grant", value_name = "GRANT")]
    grants: Vec<Grant>,
    /// Keep the tokens minted under the set valid, even if this change removes access
    #[arg(long)]
    keep_tokens: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `grant-set share`.
#[derive(Debug, Args)]
pub struct ShareArgs {
    /// Name of the grant set
    name: String,
    /// Name of an owner whose agents may be given the set; repeat for more
    ///
    /// The owners that you give replace the current list. Without --with, the set is shared with
    /// nobody. Agents that already have the set keep it.
    #[arg(long = "with", value_name = "OWNER")]
    owners: Vec<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `grant-set get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// Name of the grant set
    name: String,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `grant-set remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the grant set
    name: String,
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct GrantSetView {
    name: String,
    suspended: bool,
    grants: Vec<GrantView>,
    /// The number of agents that refer to the set.
    agents: u64,
    /// The owners whose teams may assign this grant set to their agents.
    shared_with: Vec<String>,
    changed_at: u64,
}

#[derive(Serialize)]
struct PutView {
    grant_set: Option<GrantSetView>,
    held_killed: bool,
    committed: CommittedView,
}

const COLUMNS: [Column; 6] = [
    ("name", "/name"),
    ("suspended", "/suspended"),
    ("grants", "/grants"),
    ("agents", "/agents"),
    ("shared with", "/shared_with"),
    ("changed at", "/changed_at"),
];

const PUT_COLUMNS: [Column; 5] = [
    ("name", "/grant_set/name"),
    ("grants", "/grant_set/grants"),
    ("tokens revoked", "/held_killed"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

impl From<v1::GrantSet> for GrantSetView {
    fn from(set: v1::GrantSet) -> Self {
        Self {
            name: set.name,
            suspended: set.suspended,
            grants: set.grants.into_iter().map(GrantView::from).collect(),
            shared_with: set.shared_with,
            agents: set.agents,
            changed_at: set.changed_at,
        }
    }
}

impl GrantSetCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Put(args) => put(args, output).await,
            Self::Share(args) => share(args, output).await,
            Self::Get(args) => get(args, output).await,
            Self::List(args) => list(args, output).await,
            Self::Remove(args) => remove(args, output).await,
        }
    }
}

async fn check(verb: Verb, args: &PutArgs) -> Result<(), Failure> {
    let request = v1::GetGrantSetRequest {
        name: args.name.clone(),
        ..Default::default()
    };
    let exists = match args.cluster.client()?.send(request).await {
        Err(error) if error.reason() == Some(reasons::GRANT_SET_UNKNOWN) => false,
        found => found?.grant_set.is_some(),
    };
    verb.check("grant-set", &args.name, exists, &args.write)?;
    if verb == Verb::Update && args.grants.is_empty() {
        return Err(
            Failure::usage("`grant-set update` replaces all grants, and none was given")
                .next("give each with --grant; `chancery grant-set put NAME` empties the set"),
        );
    }
    Ok(())
}

async fn put(args: &PutArgs, output: Output) -> Result<(), Failure> {
    if let Some(verb) = Verb::typed("grant-set") {
        check(verb, args).await?;
    }
    let write = args.write.request()?;
    let mut request = v1::PutGrantSetRequest {
        name: args.name.clone(),
        grants: args.grants.iter().map(|grant| grant.0.clone()).collect(),
        keep_held: args.keep_tokens,
        ..Default::default()
    };
    let client = args.cluster.client()?;
    grants::resolve(&client, &mut request.grants, output.notes()).await?;
    let written = [(&*args.name, &*request.grants)];
    bypassed_approvals::check(&client, &[], &written, output.notes()).await?;
    let put = write.send(client.send(request)).await?;
    let view = PutView {
        grant_set: put.grant_set.map(GrantSetView::from),
        held_killed: put.held_killed,
        committed: write.committed(put.committed).await?,
    };
    output.record(&view, &PUT_COLUMNS)
}

async fn share(args: &ShareArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::ShareGrantSetRequest {
        name: args.name.clone(),
        owners: args.owners.clone(),
        ..Default::default()
    };
    let shared = write.send(args.cluster.client()?.send(request)).await?;
    let committed = write.committed(shared.committed).await?;
    output.committed(&format!("grant set {}", args.name), committed)
}

async fn get(args: &GetArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let set = grant_set(&client, &args.name, args.read.min_revision()).await?;
    output.record(&GrantSetView::from(set), &COLUMNS)
}

async fn grant_set(
    client: &Client,
    name: &str,
    min_revision: String,
) -> Result<v1::GrantSet, Failure> {
    let request = v1::GetGrantSetRequest {
        name: name.to_owned(),
        min_revision,
        ..Default::default()
    };
    let answer = client.send(request).await?;
    answer
        .grant_set
        .ok_or_else(|| Failure::unexpected("grant set"))
}

async fn list(args: &QueryArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let mut views = Vec::new();
    let request = v1::ListGrantSetsRequest {
        min_revision: args.read.min_revision(),
        ..Default::default()
    };
    pages::for_each(&client, request, |set| views.push(GrantSetView::from(set))).await?;
    output.list(&views, &COLUMNS)
}

async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let begin = || args.write.stop(&args.cluster, output);
    let request = v1::RemoveGrantSetRequest {
        name: args.name.clone(),
        ..Default::default()
    };
    let is_gone = async || match grant_set(&client, &args.name, String::new()).await {
        Err(failure) if failure.reason == reasons::GRANT_SET_UNKNOWN => Ok(true),
        found => found.map(|_| false),
    };
    let (committed, _) = stop::remove(&client, begin, request, is_gone).await?;
    output.record(&json!({ "committed": committed }), &COMMITTED)
}
