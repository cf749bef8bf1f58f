//! `agent can`: checks whether a node would mint a token, without minting it.

use chancery_admin::{
    Failure, Kind, caller::agent_id, connection::Registry, grant::Grant, http_rule,
};
use chancery_client::{Client, v1};
use chancery_connection::AUDIENCE_PREFIX;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    command::token::request_options::TokenRequestArgs,
    output::{Column, Output},
    read::ReadArgs,
};

/// The reason code for rules that no grant covers.
const RULES_NOT_GRANTED: &str = "TOOL_CALLS_NOT_GRANTED";

/// Arguments of `agent can`.
#[derive(Debug, Args)]
pub struct CanArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    id: String,
    /// Audience of the token, such as `https://ledger.example/v1`
    audience: String,
    /// Scopes of the token, separated by spaces [default: none]. For a connection, a rule as in a
    /// grant, such as `GET /repos/acme/app` or `tool=search`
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
    reason: Option<String>,
    message: Option<String>,
}

const COLUMNS: [Column; 5] = [
    ("allowed", "/allowed"),
    ("by the grant for", "/grant"),
    ("in the grant set", "/grant_set"),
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

    /// Warns if the audience names an unknown connection, because a node would still mint for it.
    /// Callers who may not list connections get no warning.
    async fn warn_of_unknown_connection(&self, client: &Client, output: Output) {
        if let Some(name) = self.audience.strip_prefix(AUDIENCE_PREFIX)
            && let Ok(registry) = Registry::read(client, self.read.min_revision()).await
            && registry.find(name).is_none()
        {
            output.note_always(&format!(
                "there is no connection `{name}`, so no gateway accepts this token; `chancery \
                 connection list` shows the connections"
            ));
        }
    }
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
    let requests: Option<Vec<_>> = wanted.tool_calls.iter().map(http_rule::text).collect();
    let requests =
        requests.filter(|it| !it.is_empty() && args.audience.starts_with(AUDIENCE_PREFIX));
    wanted.min_revision = args.read.min_revision();
    let request = v1::CanRequest {
        agent,
        request: Some(wanted),
    };
    let answer = client.can_mint(request).await?;
    let mut refusal = answer.refusal.filter(|_| !answer.allowed);
    // The node's refusal describes HTTP rules as tool calls, so reword it.
    if let (Some(refusal), Some(requests)) = (&mut refusal, requests)
        && refusal.reason == RULES_NOT_GRANTED
    {
        let (agent, audience, requests) = (&args.id, &args.audience, requests.join(" "));
        refusal.message = format!("no grant for {audience} allows the request `{requests}`");
        refusal.remedy =
            format!("to allow it, run: chancery allow {agent} '{audience} {requests}'");
    }
    let text = |text: String| Some(text).filter(|text| !text.is_empty());
    let view = CanView {
        allowed: answer.allowed,
        grant: text(answer.grant),
        grant_set: text(answer.grant_set),
        reason: refusal.as_ref().map(|refusal| refusal.reason.clone()),
        message: refusal.as_ref().map(|refusal| refusal.message.clone()),
    };
    output.record(&view, &COLUMNS)?;
    args.warn_of_unknown_connection(&client, output).await;
    match refusal {
        None => Ok(()),
        Some(refusal) => Err(Failure {
            kind: Kind::Refused,
            reason: refusal.reason,
            message: format!("the token would be refused: {}", refusal.message),
            next: refusal.remedy,
        }),
    }
}
