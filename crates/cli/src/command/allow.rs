//! `chancery allow`: lets an agent mint tokens, and registers it if it is new.

use chancery_admin::{
    Failure,
    agent::get_agent,
    caller::{agent_id, who_am_i},
    connection::{
        bypassed_approvals,
        grants::{self, connection_of},
    },
    grant::{Grant, GrantView, audience, needs_approval},
    write::WriteRequest,
};
use chancery_client::{Client, api, reasons};
use chancery_connection::rule_from_message;
use chancery_credential::{ToolCalls, is_provider_operation};
use clap::Args;
use serde::Serialize;

use super::agent::registration::{AgentView, COLUMNS};
use crate::{cluster_args::ClusterArgs, output::Output, write_args::ReasonArgs};

/// The reason code for an owner that is there already.
const OWNER_EXISTS: &str = "OWNER_EXISTS";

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
            warn_of_bypassed_approvals(&client, &former, &grants, output).await;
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

/// Compares the added grants with the agent's others, including those of its grant sets.
async fn warn_of_bypassed_approvals(
    client: &Client,
    agent: &api::Agent,
    added: &[api::Grant],
    output: Output,
) {
    let Some(spec) = agent
        .spec
        .as_ref()
        .filter(|_| added.iter().any(|it| connection_of(it).is_some()))
    else {
        return;
    };
    let mut others = spec.grants.clone();
    others.retain(|it| added.iter().all(|new| new.tool_calls != it.tool_calls));
    for (old, new) in others
        .iter()
        .flat_map(|old| added.iter().map(move |new| (old, new)))
    {
        bypassed_approvals::warn_within(&[old.clone(), new.clone()], output.notes());
    }
    let with_added = api::AgentSpec {
        grants: added.to_vec(),
        ..spec.clone()
    };
    bypassed_approvals::warn_across_sets(client, &[&with_added], &[], output.notes()).await;
}

/// Adds `bearer` to a grant for an `http://` audience, because a service without TLS cannot check
/// certificate-bound tokens.
fn granted(grant: &Grant) -> api::Grant {
    let mut grant = grant.0.clone();
    grant.bearer |= audience(&grant).starts_with("http://");
    grant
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

/// Finds an existing grant that covers `new` with fewer conditions, which would make the new
/// conditions ineffective.
fn wider<'a>(grants: &'a [api::Grant], new: &api::Grant) -> Option<&'a api::Grant> {
    let end = |until: u64| if until == 0 { u64::MAX } else { until };
    let depth = |grant: &api::Grant| grant.depth.unwrap_or(u32::MAX);
    // A grant without rules allows nothing at a connection.
    let allows_all = |grant: &api::Grant| {
        grant.tool_calls.is_empty() && (connection_of(new).is_none() || !new.scopes.is_empty())
    };
    let covers = |grant: &&api::Grant| {
        audience(grant) == audience(new)
            && new.scopes.iter().all(|scope| grant.scopes.contains(scope))
            && grant.from <= new.from
            && end(grant.until) >= end(new.until)
            && depth(grant) >= depth(new)
            && (allows_all(grant) || grant.tool_calls == new.tool_calls)
    };
    let has_fewer = |grant: &&api::Grant| {
        (
            grant.from,
            end(grant.until),
            depth(grant),
            &grant.tool_calls,
        ) != (new.from, end(new.until), depth(new), &new.tool_calls)
    };
    grants
        .iter()
        .find(|grant| covers(grant) && has_fewer(grant))
}

/// Whether `broad` has a path rule, or a wider rule, beside which the argument limits of `limited`
/// may have no effect.
fn may_bypass_limits(broad: &api::Grant, limited: &api::Grant) -> bool {
    let [wide, narrow] = [broad, limited]
        .map(|it| Vec::from_iter(it.tool_calls.iter().filter_map(rule_from_message)));
    let is_bypassed = |narrow: &ToolCalls| {
        let is_hosted = is_provider_operation(&narrow.tool.to_string());
        let mut rules = wide
            .iter()
            .filter(|wide| !is_hosted || wide.tool == narrow.tool);
        rules.any(|wide| wide.is_path_rule() || wide.covers(narrow) && !narrow.covers(wide))
    };
    connection_of(limited).is_some()
        && !needs_approval(broad)
        && !needs_approval(limited)
        && audience(broad) == audience(limited)
        && narrow
            .iter()
            .filter(|rule| !rule.arguments.is_empty())
            .any(is_bypassed)
}

/// Adds a grant, merging its scopes into a grant with the same audience and conditions, so that one
/// token can carry them all. A grant that differs only by a later expiry extends the existing one.
fn add(grants: &mut Vec<api::Grant>, new: &api::Grant) {
    let prolonged = grants.iter_mut().find(|grant| {
        let until = grant.until;
        **grant
            == api::Grant {
                until,
                ..new.clone()
            }
    });
    if let Some(grant) = prolonged {
        grant.until = match (grant.until, new.until) {
            (0, _) | (_, 0) => 0,
            (former, new) => former.max(new),
        };
        return;
    }
    let of_same = |grant: &&mut api::Grant| {
        let scopes = grant.scopes.clone();
        **grant
            == api::Grant {
                scopes,
                ..new.clone()
            }
    };
    let Some(grant) = grants.iter_mut().find(of_same) else {
        grants.push(new.clone());
        return;
    };
    for scope in &new.scopes {
        if !grant.scopes.contains(scope) {
            grant.scopes.push(scope.clone());
        }
    }
}

/// The name of the operator who is calling.
pub async fn own_name(client: &Client) -> Result<String, Failure> {
    let who = who_am_i(client).await?;
    let name = who.principal.strip_prefix("operator:");
    name.map(ToOwned::to_owned).ok_or_else(|| {
        Failure::usage(format_args!("{} is not an operator", who.principal))
            .next("use the profile of an operator who has the registrar role")
    })
}

/// Registers the owner if it is missing. Returns true if it was created.
pub async fn add_owner(write: &WriteRequest, client: &Client, name: &str) -> Result<bool, Failure> {
    let request = api::AddOwnerRequest {
        meta: write.meta(),
        name: name.to_owned(),
        description: String::new(),
        ..Default::default()
    };
    let added = write.send(client.send(request)).await;
    match added {
        Err(failure) if failure.reason != OWNER_EXISTS => Err(failure),
        added => Ok(added.is_ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_for_the_same_audience_and_conditions_are_merged_into_one_grant() {
        let grant = |text: &str| text.parse::<Grant>().unwrap().0;
        let mut grants = vec![grant("mail send")];
        add(&mut grants, &grant("mail read send"));
        add(&mut grants, &grant("mail list bearer"));
        assert_eq!(grants, [grant("mail send read"), grant("mail list bearer")]);
    }

    #[test]
    fn a_conditional_grant_that_an_existing_wider_grant_covers_is_detected() {
        let grant = |text: &str| text.parse::<Grant>().unwrap().0;
        let grants = [
            grant("pay send read"),
            grant("connection:api read"),
            grant("mail send until=2030-01-01T00:00:00Z"),
        ];
        for (new, is_idle) in [
            ("pay send tool=pay.send(amount<=100)", true),
            ("pay send depth=0", true),
            ("pay send", false),
            ("connection:api GET /", false),
            ("pay refund depth=0", false),
            ("mail send until=2029-01-01T00:00:00Z", true),
            ("mail send until=2031-01-01T00:00:00Z", false),
        ] {
            assert_eq!(wider(&grants, &grant(new)).is_some(), is_idle, "{new}");
        }
    }

    #[test]
    fn bearer_is_added_automatically_only_for_plain_http_audiences() {
        let granted = |text: &str| granted(&text.parse().unwrap()).bearer;
        assert!(granted("http://localhost:8000/mcp tools:call"));
        assert!(!granted("https://ledger.example/v1 ledger:read"));
        assert!(!granted("connection:github GET /repos/acme/"));
        assert!(granted("https://ledger.example/v1 ledger:read bearer"));
    }
}
