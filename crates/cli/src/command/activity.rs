//! `chancery activity`: agents' recent tokens and calls.

use chancery_admin::{
    Failure,
    caller::agent_id,
    time::{DurationArg, instant, now},
};
use chancery_client::v1;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::ReadArgs,
};

const PAGE: u32 = 500;
/// The output warns about a node whose last activity report is older than this.
const LATE_MS: u64 = 15_000;

/// Arguments of `activity`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without AGENT, this lists every agent with the time of its last token and call, its counts for the
current hour and day, and its busiest hour and day of minting in the last four weeks. With AGENT,
it shows what that agent has used, and which of the agent's grants and keys were never used.

Calls are counted if a service accepted and reported them. Where CALLS REPORTED is `no`, only the
tokens show whether a grant is in use.

Nodes share their counts with each other every few seconds. For exact token counts over 400 days,
run `chancery records sums` on each node's issuance log.")]
pub struct ActivityArgs {
    /// Agent name (`billing`) or full SPIFFE ID [default: all agents]
    agent: Option<String>,
    /// Show only the agents of this owner
    #[arg(long, conflicts_with = "agent")]
    owner: Option<String>,
    /// Show only agents that have had no token and no accepted call for this long, such as 90d
    #[arg(long, value_name = "DURATION", conflicts_with = "agent")]
    unused: Option<DurationArg>,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct AgentView {
    agent: String,
    owners: Vec<String>,
    last: Option<String>,
    known_since: Option<String>,
    hour: u64,
    day: u64,
    busiest_hour: u64,
    busiest_day: u64,
    refused: u64,
    calls: Option<CallsView>,
    uses: Vec<UseView>,
}

#[derive(Serialize)]
struct CallsView {
    last: Option<String>,
    hour: u64,
    day: u64,
    busiest_hour: u64,
    busiest_day: u64,
    refused: u64,
}

#[derive(Serialize)]
struct UseView {
    kind: String,
    name: String,
    first: Option<String>,
    last: Option<String>,
    minted: u64,
    held: bool,
    /// The number of calls, or `None` if none is known and no service reports them.
    calls: Option<u64>,
    last_call: Option<String>,
    /// Whether calls are reported. `None` for keys, networks and delegators, which receive no
    /// calls.
    calls_reported: Option<bool>,
}

const COLUMNS: [Column; 11] = [
    ("agent", "/agent"),
    ("owners", "/owners"),
    ("last token", "/last"),
    ("this hour", "/hour"),
    ("today", "/day"),
    ("busiest hour", "/busiest_hour"),
    ("busiest day", "/busiest_day"),
    ("refused", "/refused"),
    ("last call", "/calls/last"),
    ("calls this hour", "/calls/hour"),
    ("calls today", "/calls/day"),
];
/// The further columns for a single agent.
const CALL_COLUMNS: [Column; 3] = [
    ("calls in busiest hour", "/calls/busiest_hour"),
    ("calls on busiest day", "/calls/busiest_day"),
    ("calls refused", "/calls/refused"),
];
const USE_COLUMNS: [Column; 8] = [
    ("kind", "/kind"),
    ("name", "/name"),
    ("last used", "/last"),
    ("first used", "/first"),
    ("tokens", "/minted"),
    ("calls", "/calls"),
    ("last call", "/last_call"),
    ("calls reported", "/calls_reported"),
];

pub async fn run(args: &ActivityArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let agent = match &args.agent {
        Some(agent) => agent_id(&client, agent).await?,
        None => String::new(),
    };
    let mut request = v1::ListActivityRequest {
        min_revision: args.read.min_revision(),
        agent,
        owner: args.owner.clone().unwrap_or_default(),
        unused_for: args.unused.and_then(|duration| duration.0.try_into().ok()),
        page_size: PAGE,
        ..Default::default()
    };
    let mut agents: Vec<AgentView> = Vec::new();
    let (nodes, known_since) = loop {
        let page = client.send(request.clone()).await?;
        agents.extend(page.agents.into_iter().map(AgentView::of));
        if page.next_page_token.is_empty() {
            break (page.nodes, page.known_since);
        }
        request.page_token = page.next_page_token;
    };
    show(args, &agents, output)?;
    if let Some(unused) = args.unused {
        let known_for = now().saturating_sub(known_since);
        if known_for < unused.0.as_secs() {
            output.note_always(&format!(
                "activity data starts at {}; tokens minted before then are not counted",
                instant(known_since).unwrap_or_default()
            ));
        }
    }
    let late = |node: &&v1::ReportingNode| node.reported_ms.is_none_or(|ms| ms > LATE_MS);
    let late: Vec<_> = nodes
        .iter()
        .filter(late)
        .map(|it| it.name.as_str())
        .collect();
    if !late.is_empty() {
        output.note_always(&format!(
            "recent tokens and calls from these nodes are not counted, because they have not reported: {}",
            late.join(", ")
        ));
    }
    Ok(())
}

fn show(args: &ActivityArgs, agents: &[AgentView], output: Output) -> Result<(), Failure> {
    let Some(name) = &args.agent else {
        output.list(agents, &COLUMNS)?;
        if agents.is_empty() {
            output.note("no agents match");
        }
        return Ok(());
    };
    let [agent] = agents else {
        return Err(
            Failure::local(format_args!("no agent `{name}` is registered"))
                .next("run `chancery agent list` to see the registered agents"),
        );
    };
    output.record(agent, &[&COLUMNS[..], &CALL_COLUMNS].concat())?;
    if output.is_json() {
        return Ok(());
    }
    output.list(&agent.uses, &USE_COLUMNS)?;
    if agent.calls.is_none() {
        output.note("\nno service has reported a call by this agent");
    }
    Ok(())
}

impl AgentView {
    fn of(agent: v1::AgentActivity) -> Self {
        Self {
            agent: agent.agent,
            owners: agent.owners,
            last: agent.last_at.and_then(instant),
            known_since: agent.known_since.and_then(instant),
            hour: agent.minted_hour,
            day: agent.minted_day,
            busiest_hour: agent.busiest_hour,
            busiest_day: agent.busiest_day,
            refused: agent.refused,
            calls: agent.calls.map(|calls| CallsView {
                last: instant(calls.last_at),
                hour: calls.hour,
                day: calls.day,
                busiest_hour: calls.busiest_hour,
                busiest_day: calls.busiest_day,
                refused: calls.refused,
            }),
            uses: (agent.uses.into_iter())
                .filter(|used| used.kind != "reporting")
                .map(UseView::of)
                .collect(),
        }
    }
}

impl UseView {
    fn of(used: v1::AgentUse) -> Self {
        let is_called = matches!(used.kind.as_str(), "audience" | "grant");
        Self {
            kind: used.kind,
            name: used.name,
            first: used.first_at.and_then(instant),
            last: used.last_at.and_then(instant),
            minted: used.minted,
            held: used.held,
            calls: (used.calls > 0 || used.calls_reported).then_some(used.calls),
            last_call: used.last_call_at.and_then(instant),
            calls_reported: is_called.then_some(used.calls_reported),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn zero_calls_are_distinguished_from_unreported_calls() {
        let entry = |kind: &str, calls_reported| v1::AgentUse {
            kind: kind.to_owned(),
            calls_reported,
            ..v1::AgentUse::default()
        };
        let shown = json!(AgentView::of(v1::AgentActivity {
            calls: Some(v1::CallActivity::default()),
            uses: vec![
                entry("grant", true),
                entry("grant", false),
                entry("key", false),
                entry("reporting", true),
            ],
            ..v1::AgentActivity::default()
        }));
        for (_, pointer) in COLUMNS.iter().chain(&CALL_COLUMNS) {
            assert!(shown.pointer(pointer).is_some(), "{pointer}");
        }
        let uses = shown["uses"].as_array().unwrap().iter();
        let calls: Vec<_> = uses
            .map(|it| [&it["calls"], &it["calls_reported"]])
            .collect();
        assert_eq!(
            json!(calls),
            json!([[0, true], [null, false], [null, null]])
        );
    }
}
