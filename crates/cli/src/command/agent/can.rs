//! `agent can`: checks whether a node would mint a token, without minting it.

use std::time::SystemTime;

use chancery_admin::{
    Failure, Kind,
    caller::agent_id,
    connection::{Registry, operations::Catalog},
    evidence::is_active,
    grant::{Grant, needs_approval, with_approval},
    http_rule, tool_calls,
};
use chancery_client::{Client, reasons, rule_needs_approval, set_rule_approval, v1};
use chancery_connection::{AUDIENCE_PREFIX, Denial};
use clap::Args;
use serde::Serialize;

use super::single_call::{SingleCall, grants_at};
use crate::{
    cluster_args::ClusterArgs,
    command::token::{extra_claims::ExtraClaimsView, request_options::TokenRequestArgs},
    output::{Column, Output},
    read::ReadArgs,
};

/// Arguments of `agent can`.
#[derive(Debug, Args)]
pub struct CanArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    id: String,
    /// Audience of the token, such as `https://ledger.example/v1`
    audience: String,
    /// Scopes of the token, separated by spaces [default: none]. For a connection, a rule as in a
    /// grant, such as `GET /repos/acme/app` or `tool=issues.read(repo=acme/app)`. A single call is
    /// decided as a gateway would decide it; a pattern, a range or a bundle must be covered by one grant
    #[arg(value_name = "SCOPE")]
    scopes: Vec<String>,
    #[command(flatten)]
    wanted: TokenRequestArgs,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct CanView {
    allowed: bool,
    /// The audience of the grant that allows the token.
    grant: Option<String>,
    /// The grant set that has the grant; absent for one of the agent's own.
    grant_set: Option<String>,
    #[serde(flatten)]
    extra: ExtraClaimsView,
    /// The scopes that the audience's onward rules list, but that this token could not be exchanged
    /// for. Each comes with the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    onward_omitted: Vec<String>,
    reason: Option<String>,
    message: Option<String>,
}

const COLUMNS: [Column; 9] = [
    ("allowed", "/allowed"),
    ("by the grant for", "/grant"),
    ("in the grant set", "/grant_set"),
    ("tenant", "/tenant"),
    ("custom claims", "/custom_claims"),
    ("passes on", "/onward"),
    ("does not pass on", "/onward_omitted"),
    ("reason", "/reason"),
    ("message", "/message"),
];

impl CanArgs {
    /// Parses the arguments after the audience as scopes or, for a connection, as rules.
    fn scopes_and_rules(&self) -> Result<(Vec<String>, Vec<v1::ToolCalls>), Failure> {
        if !self.audience.starts_with(AUDIENCE_PREFIX) || self.scopes.is_empty() {
            return Ok((self.scopes.clone(), Vec::new()));
        }
        let text = format!("{} {}", self.audience, self.scopes.join(" "));
        let Grant(grant) = text.parse().map_err(Failure::usage)?;
        let has_options = grant.bearer || grant.depth.is_some() || grant.max_ttl_seconds > 0;
        if has_options || (grant.from, grant.until) != (0, 0) {
            return Err(
                Failure::usage("give only rules after the audience, not grant options")
                    .next("use --ttl and --bearer to describe the token"),
            );
        }
        Ok((grant.scopes, grant.tool_calls))
    }

    /// Asks about a token for a connection.
    async fn ask_connection(
        &self,
        client: &Client,
        (agent, name): (&str, &str),
        mut wanted: v1::MintRequest,
        output: Output,
    ) -> Result<v1::CanResponse, Failure> {
        let typed = wanted.tool_calls.iter().map(|it| {
            http_rule::text(it).unwrap_or_else(|| format!("tool={}", tool_calls::text(it)))
        });
        let (audience, typed) = (&self.audience, typed.collect::<Vec<_>>().join(" "));
        // A caller who may not list connections gets the node's answer alone.
        let registry = Registry::read(client, self.read.min_revision()).await;
        if registry.as_ref().is_ok_and(|it| it.find(name).is_none()) {
            output.note_always(&format!(
                "there is no connection `{name}`, so no gateway accepts this token; `chancery \
                 connection list` shows the connections"
            ));
        }
        let registry = registry.unwrap_or_default();
        let mut expanded = v1::Grant {
            audience: audience.clone(),
            tool_calls: wanted.tool_calls,
            ..v1::Grant::default()
        };
        Catalog::of(&registry).expand(&mut expanded)?;
        wanted.tool_calls = expanded.tool_calls;
        let answer = ask(client, agent, wanted.clone()).await?;
        if answer
            .refusal
            .as_ref()
            .is_some_and(|it| it.reason != reasons::TOOL_CALLS_NOT_GRANTED)
        {
            return Ok(answer);
        }
        if wanted.tool_calls.iter().any(rule_needs_approval) {
            return Ok(answer);
        }
        let mut message = format!("no grant for {audience} allows the request `{typed}`");
        let quoted = typed.replace('\'', r"'\''");
        let mut remedy = format!(
            "to allow it, run: chancery allow {} '{audience} {quoted}'",
            self.id
        );
        if let Some(call) = SingleCall::of(&registry, name, &wanted.tool_calls)
            && let Ok(grants) = grants_at(client, agent, name, &answer.consistency_token).await
        {
            if let Some(answer) =
                ask_for_call(client, agent, &wanted, (&call, &grants), output).await?
            {
                return Ok(answer);
            }
            let now = SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_secs();
            let approved = |it: &v1::Grant| with_approval(it.clone(), false).tool_calls;
            let is_held = |it: &v1::Grant| {
                needs_approval(it) && is_active(it, now) && call.check(&approved(it)).is_ok()
            };
            if grants.iter().any(is_held) {
                return Ok(awaiting_approval(&typed));
            }
            let rules: Vec<_> = grants.iter().flat_map(approved).collect();
            let denial = call.check(&rules).err().filter(|it| *it != Denial::NoRule);
            // A rule for the path could allow far more than the operation.
            if denial.is_some() && !typed.starts_with("tool=") {
                let operation = denial
                    .as_ref()
                    .and_then(Denial::operation)
                    .unwrap_or("NAME");
                remedy = format!(
                    "ask about `tool={operation}(ARGUMENT=VALUE)`; `chancery connection operations \
                     {name}` lists the operations and their arguments"
                );
            }
            match denial {
                Some(Denial::Unclassified(_) | Denial::UnknownArgument { .. }) => {
                    message.push_str(" by its path alone")
                }
                Some(why) => message = format!("{message}: {why}"),
                None => {}
            }
        } else if answer.allowed {
            return Ok(answer);
        } else if has_approval_grant(client, agent, &wanted).await {
            return Ok(awaiting_approval(&typed));
        }
        let mut refusal = answer.refusal.unwrap_or_default();
        (refusal.reason, refusal.message) = (reasons::TOOL_CALLS_NOT_GRANTED.to_owned(), message);
        refusal.remedy = remedy;
        Ok(v1::CanResponse {
            refusal: Some(refusal),
            ..v1::CanResponse::default()
        })
    }
}

/// Whether a node would mint the token if its rules needed approval.
async fn has_approval_grant(client: &Client, agent: &str, wanted: &v1::MintRequest) -> bool {
    let mut wanted = wanted.clone();
    for rule in &mut wanted.tool_calls {
        set_rule_approval(rule, true);
    }
    ask(client, agent, wanted).await.is_ok_and(|it| it.allowed)
}

fn awaiting_approval(typed: &str) -> v1::CanResponse {
    let mut answer = v1::CanResponse::default();
    let refusal = answer.refusal.insert(Default::default());
    reasons::CALL_NEEDS_APPROVAL.clone_into(&mut refusal.reason);
    refusal.message = format!("the request `{typed}` needs approval");
    refusal.remedy =
        "a gateway holds such a call until a person approves it; `chancery held` lists those calls"
            .to_owned();
    answer
}

async fn ask(
    client: &Client,
    agent: &str,
    wanted: v1::MintRequest,
) -> Result<v1::CanResponse, Failure> {
    if wanted.tenant.is_some() {
        client.check_cluster_version().await?;
    }
    let request = v1::CanRequest {
        agent: agent.to_owned(),
        request: Some(wanted),
        ..Default::default()
    };
    Ok(client.send(request).await?)
}

/// Asks for the token of each grant that allows the call, until a node would mint one. `None` if no
/// grant allows the call.
async fn ask_for_call(
    client: &Client,
    agent: &str,
    wanted: &v1::MintRequest,
    (call, grants): (&SingleCall, &[v1::Grant]),
    output: Output,
) -> Result<Option<v1::CanResponse>, Failure> {
    let mut refused = None;
    for has_credential in [true, false] {
        for grant in grants
            .iter()
            .filter(|it| call.check(&it.tool_calls) == Ok(has_credential))
        {
            let request = v1::MintRequest {
                tool_calls: grant.tool_calls.clone(),
                ..wanted.clone()
            };
            let answer = ask(client, agent, request).await?;
            if answer.allowed {
                if !has_credential {
                    output.note_always("the call is sent without the connection's credential");
                }
                return Ok(Some(answer));
            }
            refused = Some(answer);
        }
    }
    Ok(refused)
}

pub async fn run(args: &CanArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let agent = agent_id(&client, &args.id).await?;
    let (scopes, rules) = args.scopes_and_rules()?;
    let mut wanted = args
        .wanted
        .request(&client, &args.audience, &scopes)
        .await?;
    wanted.tool_calls.extend(rules);
    wanted.min_revision = args.read.min_revision();
    let answer = match args.audience.strip_prefix(AUDIENCE_PREFIX) {
        Some(name) => {
            args.ask_connection(&client, (&agent, name), wanted, output)
                .await?
        }
        None => ask(&client, &agent, wanted).await?,
    };
    let refusal = answer.refusal.filter(|_| !answer.allowed);
    let text = |text: String| Some(text).filter(|text| !text.is_empty());
    let view = CanView {
        allowed: answer.allowed,
        grant: text(answer.grant),
        grant_set: text(answer.grant_set),
        extra: ExtraClaimsView::of_json(answer.extra_claims.as_deref()),
        onward_omitted: answer.onward_omitted,
        reason: refusal.as_ref().map(|refusal| refusal.reason.clone()),
        message: refusal.as_ref().map(|refusal| refusal.message.clone()),
    };
    output.record(&view, &COLUMNS)?;
    match refusal {
        None => Ok(()),
        Some(refusal) => Err(Failure {
            kind: Kind::Refused,
            message: match refusal.reason.as_str() {
                reasons::CALL_NEEDS_APPROVAL => refusal.message,
                _ => format!("the token would be refused: {}", refusal.message),
            },
            reason: refusal.reason,
            next: refusal.remedy,
        }),
    }
}
