//! `chancery spending`: the usage and cost of model calls.

use std::time::{Duration, SystemTime};

use chancery_admin::{Failure, caller::agent_id, time::Moment};
use chancery_budget::Unit;
use chancery_client::v1;
use chancery_connection::digest::{Totals, cost};
use clap::Args;
use serde_json::{Value, json};

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output, print},
    read::person_filter,
};

const DAY_MS: u64 = 86_400_000;
const GROUPS: [Column; 6] = [
    ("day", "/day"),
    ("owner", "/owner"),
    ("agent", "/agent"),
    ("person", "/person"),
    ("connection", "/connection"),
    ("model", "/model"),
];
const AMOUNTS: [Column; 6] = [
    ("calls", "/calls"),
    ("input", "/input_tokens"),
    ("cached", "/cached_tokens"),
    ("cache write", "/cache_write_tokens"),
    ("output", "/output_tokens"),
    ("cost", "/cost"),
];

/// Arguments of `spending`.
#[derive(Debug, Args)]
#[command(after_help = "\
Nodes keep daily totals for 400 days, so a period is widened to whole days in UTC. A call counts for
the agent that made it, and for every owner in its delegation chain. The total counts it once. With
AGENT, a further line has what its delegates spent. Any operator may run this command. A person
sees their own spending.")]
pub struct SpendingArgs {
    /// Agent name (`billing`) or full SPIFFE ID [default: all agents]
    agent: Option<String>,
    /// Count only the calls of this owner's agents
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Count only the calls for this person: a name at the identity provider, or a SPIFFE ID
    #[arg(long, value_name = "NAME")]
    person: Option<String>,
    /// Count only the calls to this connection
    #[arg(long, value_name = "NAME")]
    connection: Option<String>,
    /// Group the calls by these fields, separated by commas
    #[arg(long, value_name = "FIELDS", value_delimiter = ',', default_value = "owner,model", value_parser = GROUPS.map(|it| it.0))]
    by: Vec<String>,
    /// Count calls since this time: a timestamp (2027-01-01T00:00:00Z) or an age (90d) [default: the
    /// start of this month in UTC]
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// Count only calls before this time: a timestamp (2027-02-01T00:00:00Z) or an age (1d)
    #[arg(long, value_name = "TIME", requires = "since")]
    until: Option<Moment>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &SpendingArgs, output: Output) -> Result<(), Failure> {
    let now = SystemTime::now();
    let now_ms = Moment::Ago(Duration::ZERO).milliseconds(now);
    let since_ms = args
        .since
        .map_or_else(|| start_of_month(now_ms), |it| it.milliseconds(now));
    let until_ms = args.until.map(|it| it.milliseconds(now));
    if until_ms.is_some_and(|it| it <= since_ms) {
        return Err(Failure::usage("--until must be later than --since"));
    }
    let client = args.cluster.client()?;
    let mut columns = Vec::from_iter(
        GROUPS
            .into_iter()
            .filter(|it| args.by.iter().any(|by| by == it.0)),
    );
    let mut request = v1::ListSpendingRequest::default();
    (request.since_ms, request.until_ms) = (since_ms, until_ms.unwrap_or(0));
    request.owner = args.owner.clone().unwrap_or_default();
    request.connection = args
        .connection
        .as_deref()
        .unwrap_or_default()
        .trim_start_matches("connection:")
        .to_owned();
    request.group_by = columns.iter().map(|it| it.0.to_owned()).collect();
    request.person = person_filter(&client, &args.cluster, args.person.as_deref()).await?;
    if let Some(agent) = &args.agent {
        request.agent = agent_id(&client, agent).await?;
    }
    let sums = client.send(request).await?;
    let (groups, total) = (
        Vec::from_iter(sums.groups.iter().map(|it| view(it, output))),
        sums.total.unwrap_or_default(),
    );
    let [counted_since, counted_until] =
        [sums.counted_since_ms, sums.counted_until_ms].map(Moment::format);
    if output.is_json() {
        let answer = json!({
            "groups": groups,
            "total": view(&total, output),
            "delegated": sums.delegated.as_ref().map(|it| view(it, output)),
            "truncated": sums.is_truncated,
            "has_gaps": sums.has_gaps,
            "counted_since": counted_since,
            "counted_until": counted_until,
        });
        return output.record(&answer, &[]);
    }
    columns.extend(AMOUNTS);
    output.list(&groups, &columns)?;
    print(&format!(
        "total since {}: {}",
        date(since_ms),
        cost(total.cost_nanodollars, total.unpriced_calls)
    ))?;
    if let Some(delegated) = &sums.delegated {
        let spent = cost(delegated.cost_nanodollars, delegated.unpriced_calls);
        print(&format!(
            "spent by its delegates, which also counts against its budgets: {spent}"
        ))?;
    }
    let unknown = Totals {
        unpriced: total.unpriced_calls,
        partly_priced: total.partly_priced_calls(),
        estimated: total.estimated_calls,
        ..Totals::default()
    };
    unknown
        .caveats()
        .iter()
        .for_each(|note| output.note_always(note));
    let is_filtered = args.agent.is_some()
        || args.owner.is_some()
        || args.person.is_some()
        || args.connection.is_some();
    for (applies, note) in [
        (is_filtered && total.calls == 0 && sums.delegated.is_none(), "no model calls match: names match exactly, and an owner needs --owner; `chancery spending --by owner,agent,connection` lists them".to_owned()),
        (
            unknown.unpriced + unknown.partly_priced > 0,
            "`chancery price import` adds missing prices, but endpoints such as batches and speech report no usage".to_owned(),
        ),
        (
            sums.has_gaps,
            "the call log had gaps, so the totals may be too low".to_owned(),
        ),
        (
            sums.is_truncated,
            "there are more groups: add a filter, or shorten --by".to_owned(),
        ),
        (
            sums.counted_since_ms > since_ms,
            format!("the totals begin at {counted_since}"),
        ),
        (
            now_ms.saturating_sub(sums.counted_until_ms) > 60_000,
            format!("the node has counted only up to {counted_until}"),
        ),
    ] {
        if applies {
            output.note_always(&note);
        }
    }
    Ok(())
}

fn view(sum: &v1::Spending, output: Output) -> Value {
    let is_priced = sum.calls == 0 || sum.unpriced_calls < sum.calls;
    let mut view = json!({
        "day": (sum.day_ms != 0).then(|| date(sum.day_ms)),
        "owner": sum.owner,
        "agent": sum.agent,
        "person": sum.person(),
        "connection": sum.connection,
        "model": sum.model,
        "calls": sum.calls,
        "input_tokens": sum.input_tokens,
        "cached_tokens": sum.cached_tokens,
        "cache_write_tokens": sum.cache_write_tokens,
        "output_tokens": sum.output_tokens,
        "cost_nanodollars": sum.cost_nanodollars,
        "unpriced_calls": sum.unpriced_calls,
        "partly_priced_calls": sum.partly_priced_calls(),
        "estimated_calls": sum.estimated_calls,
        "cost_usd": is_priced.then(|| Unit::Nanodollars.amount(sum.cost_nanodollars)),
    });
    if let Some(members) = view.as_object_mut().filter(|_| !output.is_json()) {
        members.insert(
            "cost".to_owned(),
            cost(sum.cost_nanodollars, sum.unpriced_calls).into(),
        );
    }
    view
}

fn date(time_ms: u64) -> String {
    Moment::format(time_ms).chars().take(10).collect()
}

fn start_of_month(now_ms: u64) -> u64 {
    let mut days = (0..=now_ms / DAY_MS).rev().map(|day| day * DAY_MS);
    days.find(|it| date(*it).ends_with("-01")).unwrap_or(0)
}
