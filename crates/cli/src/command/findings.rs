//! `chancery findings` and `chancery slow`: what agents never did before.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use chancery_client::{Client, v1};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    caller::agent_id,
    cluster::ClusterArgs,
    failure::Failure,
    ocsf::detection_finding,
    order::{CommittedView, OrderArgs},
    output::{Column, Output, print},
    read::ReadArgs,
    span::{Moment, Span},
    webhook::WebhookArgs,
};

/// How often `--follow` asks.
const FOLLOW_EVERY: Duration = Duration::from_secs(2);

/// Arguments of `findings`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
The nodes compare each agent with its own busiest moments of four weeks, and notice what it uses for the
first time. An agent has to be known for a week before its pace says something. An alert is hardly ever
wrong; a notice is worth a look. What is closed is quiet for an hour, and with --safe for a week, unless
there is twice as much of it.

With `chancery settings set --slow-on-alert true` the nodes slow an agent to its usual pace for an hour
when that is what they are alerted of, at most five agents within an hour. Its tokens stay valid.

Examples:
  chancery findings --follow
  chancery findings close 4711 --safe --reason 'month end'
  chancery findings --follow --all --ocsf | your-siem-forwarder
  chancery findings --follow --all --webhook https://alerts.example/hook --webhook-key hook.key"
)]
pub struct FindingsArgs {
    #[command(subcommand)]
    command: Option<FindingsCommand>,
    /// Closed ones, too
    #[arg(long)]
    all: bool,
    /// Go on, and show each as it is raised or changes; with --all as it is closed, too
    #[arg(long)]
    follow: bool,
    /// Print each as a Detection Finding of the Open Cybersecurity Schema Framework, one line each
    #[arg(long)]
    ocsf: bool,
    #[command(flatten)]
    webhook: WebhookArgs,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// What can be done with findings.
#[derive(Debug, Subcommand)]
pub enum FindingsCommand {
    /// Say that you have looked at a finding; an agent that is slowed for it is so no more
    Close(CloseArgs),
}

/// Arguments of `findings close`.
#[derive(Debug, Args)]
pub struct CloseArgs {
    /// The finding
    number: u64,
    /// It was nothing to worry about: the same is not raised again for a week
    #[arg(long)]
    safe: bool,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `slow`.
#[derive(Debug, Args)]
#[command(after_help = "\
`chancery resume agent NAME` ends it before its time, and `chancery findings` shows it meanwhile.")]
pub struct SlowArgs {
    /// Name of the agent: `billing`, or its whole SPIFFE ID
    agent: String,
    /// For how long: a minute to a week
    #[arg(long = "for", value_name = "SPAN", default_value = "1h")]
    lasts: Span,
    /// The most tokens within five minutes, at each node [default: as many as in its busiest five
    /// minutes of four weeks]
    #[arg(long, value_name = "TOKENS", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    to: Option<u64>,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct FindingView {
    number: u64,
    raised: String,
    level: &'static str,
    agent: String,
    signal: String,
    what: String,
    slowed_until: Option<String>,
    closed: Option<String>,
    safe: bool,
}

const COLUMNS: [Column; 7] = [
    ("number", "/number"),
    ("raised", "/raised"),
    ("level", "/level"),
    ("agent", "/agent"),
    ("what", "/what"),
    ("slowed until", "/slowed_until"),
    ("closed", "/closed"),
];

#[derive(Serialize)]
struct SlowView {
    agent: String,
    tokens: u64,
    committed: CommittedView,
}

const SLOW_COLUMNS: [Column; 4] = [
    ("agent", "/agent"),
    ("tokens within five minutes", "/tokens"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

impl FindingView {
    fn of(finding: &v1::Finding) -> Self {
        Self {
            number: finding.number,
            raised: Moment::format(finding.raised_ms),
            level: if finding.alert { "alert" } else { "notice" },
            agent: match finding.agent.as_str() {
                "" => "many".to_owned(),
                agent => agent.to_owned(),
            },
            signal: finding.signal.clone(),
            what: finding.what.clone(),
            slowed_until: finding.slowed_until_ms.map(Moment::format),
            closed: finding.closed_ms.map(Moment::format),
            safe: finding.safe,
        }
    }
}

async fn list(args: &FindingsArgs, client: &Client) -> Result<Vec<v1::Finding>, Failure> {
    let request = v1::ListFindingsRequest {
        min_revision: args.read.min_revision(),
        closed: args.all,
    };
    let listed = client.list_findings(request).await?;
    Ok(listed.findings)
}

pub async fn run(args: &FindingsArgs, output: Output) -> Result<(), Failure> {
    if let Some(FindingsCommand::Close(close)) = &args.command {
        return close_finding(close, output).await;
    }
    let client = args.cluster.client()?;
    let webhook = args.webhook.open()?;
    let findings = list(args, &client).await?;
    if !args.follow && !args.ocsf && webhook.is_none() {
        let views: Vec<_> = findings.iter().map(FindingView::of).collect();
        output.list(&views, &COLUMNS)?;
        if views.is_empty() {
            output.note("nothing is open");
        }
        return Ok(());
    }
    let mut shown = BTreeMap::new();
    let mut findings = findings;
    loop {
        // The oldest first, as they come.
        for finding in findings.iter().rev() {
            let known = shown.insert(finding.number, finding.clone());
            if known.as_ref() == Some(finding) {
                continue;
            }
            let event = detection_finding(finding, known.map(|_| SystemTime::now()));
            match args.ocsf {
                true => print(&event.to_string())?,
                false => output.event(&FindingView::of(finding), &COLUMNS)?,
            }
            if let Some(webhook) = &webhook {
                webhook.post(&event).await;
            }
        }
        if !args.follow {
            return Ok(());
        }
        tokio::time::sleep(FOLLOW_EVERY).await;
        findings = list(args, &client).await?;
    }
}

async fn close_finding(args: &CloseArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.order()?;
    let request = v1::CloseFindingRequest {
        meta: order.meta(),
        number: args.number,
        safe: args.safe,
    };
    let closed = order
        .send(args.cluster.client()?.close_finding(request))
        .await?;
    let committed = order.committed(closed.committed).await?;
    committed.print(&format!("finding {}", args.number), output)
}

pub async fn slow(args: &SlowArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let order = args.order.order()?;
    let request = v1::SlowAgentRequest {
        meta: order.meta(),
        agent: agent_id(&client, &args.agent).await?,
        tokens: args.to.unwrap_or(0),
        lasts: args.lasts.0.try_into().ok(),
    };
    let slowed = order.send(client.slow_agent(request.clone())).await?;
    let view = SlowView {
        agent: request.agent,
        tokens: slowed.tokens,
        committed: order.committed(slowed.committed).await?,
    };
    output.record(&view, &SLOW_COLUMNS)?;
    output.note(&format!(
        "\nnext: `chancery resume agent {} --reason TEXT` ends it before its time",
        view.agent
    ));
    Ok(())
}
