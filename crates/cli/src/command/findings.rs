//! `chancery findings` and `chancery slow`: anomaly detection and throttling.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use chancery_admin::{
    Failure, Kind,
    caller::agent_id,
    coverage::{self, Guarantee, NotCovered},
    throttle,
    time::{DurationArg, Moment},
    write::CommittedView,
};
use chancery_client::{Client, v1};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    ocsf::detection_finding,
    output::{Column, Output, print},
    read::ReadArgs,
    webhook::WebhookArgs,
    write_args::WriteArgs,
};

/// The poll interval of `--follow`.
const FOLLOW_EVERY: Duration = Duration::from_secs(2);

/// Arguments of `findings`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Anomaly detection compares each agent's rates of mints and calls with that agent's busiest periods
in the last four weeks. It also reports many refused calls, and when an agent uses a service,
grant or network for the first time. A rate is evaluated only after a week of observation.

A finding is either an alert, which is rarely a false positive, or a notice, which is worth
checking. A closed finding is not raised again for an hour (a week with `close --safe`), unless
the activity doubles.

With `chancery settings set --slow-on-alert true`, an agent whose mint rate raises an alert is
automatically throttled to its usual rate for an hour. At most five agents an hour are throttled
this way. Their tokens stay valid. Findings about calls never throttle an agent.

A webhook receives each finding in the format of --ocsf."
)]
pub struct FindingsArgs {
    #[command(subcommand)]
    command: Option<FindingsCommand>,
    /// Include closed findings
    #[arg(long)]
    all: bool,
    /// Keep running, and print each finding when it is raised or changes. With --all, also print a
    /// finding when it is closed
    #[arg(long)]
    follow: bool,
    /// Print each finding as one line of JSON, in the Detection Finding format of the Open
    /// Cybersecurity Schema Framework (OCSF)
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
    /// Close a finding that you have reviewed, and lift any throttle that it caused
    Close(CloseArgs),
}

/// Arguments of `findings close`.
#[derive(Debug, Args)]
pub struct CloseArgs {
    /// Number of the finding, as listed by `chancery findings`
    number: u64,
    /// Mark the activity as harmless, so that the same finding is not raised again for a week, or
    /// for 400 days if it reports an idle agent
    #[arg(long)]
    safe: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `slow`.
#[derive(Debug, Args)]
#[command(after_help = "\
The limit applies twice: to the tokens that the agent mints at each node, and to the calls at each
enforcement point with tokens that name the agent as subject or actor. A call over the limit gets
429 with Retry-After. Introspection answers that the token is inactive.

The default limit is the agent's usual peak: its most tokens or calls in five minutes of the last
four weeks, and at least 10. Today and yesterday (UTC) are left out, so that a burst does not
count. For an agent without older activity, only this hour and the previous one are left out.

To lift the throttle early, run `chancery slow NAME --off`. `chancery findings` lists active
throttles.")]
pub struct SlowArgs {
    /// Agent name (`billing`) or full SPIFFE ID
    agent: String,
    /// How long to throttle the agent, from 1m to 7d
    #[arg(long = "for", value_name = "DURATION", default_value = "1h")]
    lasts: DurationArg,
    /// Limit per five minutes, for tokens at each node and for calls at each enforcement point, 1
    /// to 1000000 [default: the agent's usual peak]
    #[arg(long, visible_alias = "limit", alias = "tokens", value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    to: Option<u64>,
    /// Lift the agent's throttles, by closing their findings. A suspension stays
    #[arg(long, conflicts_with_all = ["lasts", "to"])]
    off: bool,
    #[command(flatten)]
    write: WriteArgs,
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
    ("throttled until", "/slowed_until"),
    ("closed", "/closed"),
];

#[derive(Serialize)]
struct SlowView {
    agent: String,
    tokens: u64,
    calls: u64,
    /// The verifiers that do not enforce the throttle's limit on calls.
    not_covered: Vec<NotCovered>,
    committed: CommittedView,
}

const SLOW_COLUMNS: [Column; 5] = [
    ("agent", "/agent"),
    ("tokens per five minutes, at each node", "/tokens"),
    (
        "calls per five minutes, at each enforcement point",
        "/calls",
    ),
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
        ..Default::default()
    };
    let listed = client.send(request).await?;
    Ok(listed.findings)
}

pub async fn run(args: &FindingsArgs, output: Output) -> Result<(), Failure> {
    if let Some(FindingsCommand::Close(close)) = &args.command {
        return close_finding(close, output).await;
    }
    let client = args.cluster.client()?;
    let mut webhook = args.webhook.open("finding", args.follow, output)?;
    let findings = list(args, &client).await?;
    if !args.follow && !args.ocsf && webhook.is_none() {
        let views: Vec<_> = findings.iter().map(FindingView::of).collect();
        output.list(&views, &COLUMNS)?;
        if views.is_empty() {
            output.note("no open findings");
        }
        return Ok(());
    }
    let mut shown = BTreeMap::new();
    let (mut findings, mut is_down) = (findings, false);
    loop {
        // Print findings in chronological order.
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
            if let Some(webhook) = &mut webhook {
                webhook.push(finding.number, &event);
            }
        }
        if !args.follow {
            return match webhook {
                Some(webhook) => webhook.finish().await,
                None => Ok(()),
            };
        }
        if let Some(webhook) = &mut webhook {
            webhook.deliver().await;
        }
        tokio::time::sleep(FOLLOW_EVERY).await;
        match list(args, &client).await {
            Ok(listed) => (findings, is_down) = (listed, false),
            Err(failure) if failure.kind == Kind::Outage => {
                if !std::mem::replace(&mut is_down, true) {
                    output.note_always("no node answers; trying again");
                }
            }
            Err(failure) => return Err(failure),
        }
    }
}

async fn close_finding(args: &CloseArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::CloseFindingRequest {
        number: args.number,
        safe: args.safe,
        ..Default::default()
    };
    let closed = write.send(args.cluster.client()?.send(request)).await?;
    let committed = write.committed(closed.committed).await?;
    output.committed(&format!("finding {}", args.number), committed)
}

async fn lift_throttles(args: &SlowArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let agent = agent_id(client, &args.agent).await?;
    let (closed, committed) = throttle::lift(client, &agent, || args.write.request()).await?;
    let closed = Vec::from_iter(closed.iter().map(u64::to_string)).join(", ");
    output.note(&format!(
        "lifted the throttle, and closed finding {closed}\n"
    ));
    output.committed(&agent, committed)
}

pub async fn slow(args: &SlowArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    if args.off {
        return lift_throttles(args, &client, output).await;
    }
    let write = args.write.request()?;
    let request = v1::SlowAgentRequest {
        agent: agent_id(&client, &args.agent).await?,
        tokens: args.to.unwrap_or(0),
        lasts: args.lasts.0.try_into().ok(),
        ..Default::default()
    };
    let throttled = write.send(client.send(request.clone())).await?;
    let committed = write.committed(throttled.committed).await?;
    let subject = v1::subject::Subject::Agent(request.agent.clone());
    let view = SlowView {
        agent: request.agent,
        not_covered: coverage::not_covered(&client, subject, None, Guarantee::Throttling).await,
        tokens: throttled.tokens,
        calls: throttled.tokens,
        committed,
    };
    output.record(&view, &SLOW_COLUMNS)?;
    for verifiers in &view.not_covered {
        output.note(&verifiers.sentence());
    }
    if args.to.is_none() {
        output.note(
            "\nthe limit is the agent's usual peak, or 10 if none is known yet; to change it, run \
             the command again with --to N",
        );
    }
    output.note(&format!(
        "\nnext: to lift the throttle early, run `chancery slow {} --off --reason TEXT`",
        view.agent
    ));
    Ok(())
}
