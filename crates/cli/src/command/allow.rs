//! `chancery allow`: lets an agent mint tokens, and registers it if it is new.

use chancery_admin::{
    Failure,
    actions::allow::{add, granted, may_bypass_limits, warn_of_bypassed_approvals, wider},
    agent::{add_owner, get_agent, own_name},
    caller::agent_id,
    connection::grants,
    grant::{Grant, GrantView, audience},
};
use chancery_client::{Client, api, reasons};
use clap::Args;
use serde::Serialize;

use super::agent::registration::{AgentView, COLUMNS};
use crate::{cluster_args::ClusterArgs, output::Output, write_args::ReasonArgs};

/// Arguments of `allow`.
#[derive(Debug, Args)]
pub struct AllowArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    agent: String,
    /// Grant to add to the agent's existing grants, as one argument: `AUDIENCE SCOPE...
    /// [OPTION...]`
    ///
    /// A grant for a connection has rules in place of scopes. A rule names an operation or an MCP
    /// tool (`tool=generate(model=gpt-5-mini)`), a bundle of operations
    /// (`tool=@contribute(repo=acme/app)`), or methods and a path (`GET /repos/acme/`). `chancery
    /// connection operations NAME` lists a connection's operations and bundles.
    ///
    /// If the audience begins with `http://`, this command adds the `bearer` option automatically,
    /// because a service without TLS cannot check a client certificate. The agent may then mint
    /// bearer tokens, which anyone who holds them can use. `chancery agent register` and `chancery
    /// agent update` do not add `bearer`.
    ///
    /// See `chancery agent register --help` for the grant options.
    #[arg(value_name = "GRANT", required = true)]
    grants: Vec<Grant>,
    /// Name of the owner who is accountable for the agent; used only if the agent is new. The owner
    /// is created if necessary [default: your operator name]
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    #[command(flatten)]
    write: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct AllowView {
    #[serde(flatten)]
    agent: AgentView,
    /// Whether this command registered the agent.
    new: bool,
}

pub async fn run(args: &AllowArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let id = agent_id(&client, &args.agent).await?;
    let mut grants: Vec<api::Grant> = args.grants.iter().map(granted).collect();
    grants::resolve(&client, &mut grants, output.notes()).await?;
    let (agent, new) = match get_agent(&client, &id, String::new()).await {
        Ok(former) => {
            warn_of_bypassed_approvals(&client, &former, &grants, output.notes()).await;
            (extend(args, &client, former, &grants).await?, false)
        }
        Err(failure) if failure.reason == reasons::AGENT_UNKNOWN => (
            register(args, &client, &id, grants.clone(), output).await?,
            true,
        ),
        Err(failure) => return Err(failure),
    };
    let held = agent.spec.as_ref().map_or(&[][..], |spec| &spec.grants);
    let broader = held
        .iter()
        .flat_map(|held| {
            grants
                .iter()
                .flat_map(move |new| [(held, new), (new, held)])
        })
        .find(|(broad, limited)| may_bypass_limits(broad, limited))
        .map(|(it, _)| GrantView::from(it.clone()));
    let view = AllowView {
        agent: AgentView::from(agent),
        new,
    };
    output.record(&view, &COLUMNS)?;
    if let Some(broader) = broader {
        output.note_always(&format!(
            "rules only add access, so one rule's limits do not restrict what another in \
             `{broader}` allows; to remove a rule, use `chancery disallow`"
        ));
    }
    let scopes = args.grants.iter().flat_map(|grant| &grant.0.scopes);
    if let Some(scope) = scopes.into_iter().find(|scope| scope.contains(',')) {
        output.note(&format!(
            "`{scope}` is treated as one scope; separate several scopes with spaces, not commas"
        ));
    }
    let is_bare = |audience: &str| audience.contains('/') && !audience.contains("://");
    if let Some(grant) = args.grants.iter().find(|grant| is_bare(audience(&grant.0))) {
        let named = audience(&grant.0);
        output.note(&format!(
            "the audience `{named}` is not a URL, so this grant does not cover `https://{named}`"
        ));
    }
    if new {
        output.note(&format!(
            "\nnext: `chancery agent run {} -- COMMAND` runs a program as this agent",
            args.agent
        ));
    }
    Ok(())
}

async fn register(
    args: &AllowArgs,
    client: &Client,
    id: &str,
    grants: Vec<api::Grant>,
    output: Output,
) -> Result<api::Agent, Failure> {
    let owner = match &args.owner {
        Some(owner) => owner.clone(),
        None => own_name(client).await?,
    };
    let is_new = add_owner(&args.write.request()?, client, &owner).await?;
    if is_new && args.owner.is_some() {
        output.note_always(&format!(
            "created the new owner {owner}. If the name is misspelt, suspending the intended \
             owner will not suspend this agent"
        ));
    }
    let write = args.write.request()?;
    let request = api::RegisterRequest {
        meta: write.meta(),
        agent: Some(api::AgentSpec {
            id: id.to_owned(),
            owners: vec![owner],
            grants,
            ..api::AgentSpec::default()
        }),
    };
    let registered = write.send(client.send(request)).await?;
    registered.agent.ok_or_else(|| Failure::unexpected("agent"))
}

/// Adds the missing grants to an existing agent. No access is removed, so its tokens stay valid.
async fn extend(
    args: &AllowArgs,
    client: &Client,
    former: api::Agent,
    grants: &[api::Grant],
) -> Result<api::Agent, Failure> {
    let mut spec = former.spec.clone().unwrap_or_default();
    if let Some(wider) = grants.iter().find_map(|new| wider(&spec.grants, new)) {
        return Err(Failure::usage(format_args!(
            "`{}` already has a broader grant, so the conditions in this command would have no \
             effect. The existing grant is {}",
            args.agent,
            serde_json::to_string(&GrantView::from(wider.clone())).unwrap_or_default()
        ))
        .next(
            "`chancery allow` only adds access; to restrict the agent, remove that grant with \
             `chancery disallow`, or replace all with `chancery agent update --grant`",
        ));
    }
    grants.iter().for_each(|grant| add(&mut spec.grants, grant));
    if Some(&spec) == former.spec.as_ref() {
        return Ok(former);
    }
    let write = args.write.request()?;
    let request = api::UpdateRequest {
        meta: write.meta(),
        agent: Some(spec),
        keep_held: false,
        changed_at: former.changed_at,
        ..Default::default()
    };
    let updated = write.send(client.send(request)).await?;
    updated.agent.ok_or_else(|| Failure::unexpected("agent"))
}
