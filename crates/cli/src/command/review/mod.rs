//! `chancery review`: finds and removes the unused grants of an owner's agents.

mod onward;
mod propose;
mod verdict;

use std::time::SystemTime;

use chancery_admin::{
    Failure,
    agent::{self, get_agent},
    grant::{GrantView, audience},
    pages,
    time::{DurationArg, Moment, instant, now},
};
use chancery_client::{Client, v1};
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use self::{
    onward::OnwardRules,
    verdict::{Basis, Verdict},
};
use super::owner::check_is_known;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::ReasonArgs,
};

/// How many agents are looked up at a time.
const LOOKUPS: usize = 16;
const PAGE: u32 = 1_000;
const DEFAULT_UNUSED: &str = "90d";

/// Arguments of `review`.
#[derive(Debug, Args)]
#[command(after_help = "\
Lists the owner's agents that have not used one of their grants, or have had no token and no
accepted call, within the --unused period.

If a grant's services have reported their calls throughout the period, only an accepted call
counts as use. Otherwise, minting a token does. BASIS says which the review rests on.

--narrow removes exactly those unused grants, and existing tokens stay valid. Grants that come
from a grant set are not removed: use `chancery grant-set` to change the set for all its agents.

An agent is skipped if its registration changed during the period. All agents are skipped if the
nodes' activity data does not cover the whole period.

--propose instead prints the narrowest grants that cover the calls in the call log, as a file for
`chancery apply`. It changes nothing, skips no agent, and never proposes more than an agent has.")]
pub struct ReviewArgs {
    /// Name of the owner whose agents to review
    #[arg(required_unless_present = "agent")]
    owner: Option<String>,
    /// Review one agent instead of an owner's agents
    #[arg(long, value_name = "NAME", conflicts_with = "owner")]
    agent: Option<String>,
    /// Print the narrowest grants that cover the recorded calls, as input for `chancery apply`
    #[arg(long, conflicts_with_all = ["narrow", "unused"])]
    propose: bool,
    /// With --propose, cover the calls since this time: a timestamp, or a duration before now
    /// [default: 90d, or as much as the nodes keep]
    #[arg(long, value_name = "TIME", requires = "propose")]
    since: Option<Moment>,
    /// Treat a grant or an agent as unused after this long without use, such as 30d
    #[arg(long, value_name = "DURATION", default_value = DEFAULT_UNUSED)]
    unused: DurationArg,
    /// Remove the unused grants from the agents
    #[arg(long)]
    narrow: bool,
    #[command(flatten)]
    reason: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// An agent and its unused grants.
#[derive(Serialize)]
struct ReviewView {
    agent: String,
    last: Option<String>,
    grants: usize,
    /// The unused grants, in command-line syntax.
    unused: Vec<String>,
    narrowed: bool,
    last_call: Option<String>,
    /// What the verdicts rest on: `calls`, `mints` or `calls and mints`.
    basis: &'static str,
    verdicts: Vec<GrantVerdict>,
    #[serde(skip)]
    is_idle: bool,
    #[serde(skip)]
    registered: v1::Agent,
}

#[derive(Serialize)]
struct GrantVerdict {
    /// The grant, in command-line syntax.
    grant: String,
    #[serde(flatten)]
    verdict: Verdict,
}

const COLUMNS: [Column; 7] = [
    ("agent", "/agent"),
    ("last token", "/last"),
    ("last call", "/last_call"),
    ("own grants", "/grants"),
    ("unused", "/unused"),
    ("basis", "/basis"),
    ("removed", "/narrowed"),
];

pub async fn run(args: &ReviewArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let since = now().saturating_sub(args.unused.0.as_secs());
    let agents = selected(&client, args).await?;
    let onward = OnwardRules::read(&client).await?;
    if args.propose {
        let since = args.since.unwrap_or(Moment::Ago(args.unused.0));
        return propose::run(
            &client,
            &onward,
            agents,
            since.milliseconds(SystemTime::now()),
            output,
        )
        .await;
    }
    let all = agents.len();
    let looking = stream::iter(agents).map(|agent| review(&client, &onward, agent, since));
    let reviewed: Vec<_> = looking.buffered(LOOKUPS).try_collect().await?;
    let known_since = reviewed.iter().map(|(_, known)| *known).max().unwrap_or(0);
    let mut views: Vec<ReviewView> = reviewed.into_iter().filter_map(|(view, _)| view).collect();
    let notes = basis_notes(&views);
    views.retain(|view| view.is_idle || !view.unused.is_empty());
    if args.narrow {
        for view in views.iter_mut().filter(|view| !view.unused.is_empty()) {
            narrow(&client, &onward, args, view, since).await?;
        }
    }
    output.list(&views, &COLUMNS)?;
    if all > 0 && known_since > since {
        output.note_always(&format!(
            "activity data starts at {}, which does not cover the whole period; try a shorter \
             --unused, or --propose",
            instant(known_since).unwrap_or_default()
        ));
        return Ok(());
    }
    for note in &notes {
        output.note_always(note);
    }
    output.note(&format!(
        "\n{} of {all} agents{} need review",
        views.len(),
        args.owner
            .as_ref()
            .map(|it| format!(" of {it}"))
            .unwrap_or_default()
    ));
    if !args.narrow && views.iter().any(|view| !view.unused.is_empty()) {
        output.note("next: add --narrow to remove the unused grants");
    }
    Ok(())
}

async fn selected(client: &Client, args: &ReviewArgs) -> Result<Vec<v1::Agent>, Failure> {
    if let Some(agent) = &args.agent {
        return Ok(vec![get_agent(client, agent, String::new()).await?]);
    }
    let owner = args.owner.as_deref().unwrap_or_default();
    match check_is_known(client, owner).await {
        Ok(()) => of_owner(client, owner).await,
        Err(failure) => Err(match get_agent(client, owner, String::new()).await {
            Ok(_) => failure.next(format_args!(
                "to review the agent of that name, pass --agent {owner}"
            )),
            Err(_) => failure,
        }),
    }
}

/// Notes that list the grants that were minted but never called, and count those whose only
/// evidence of use is a mint.
fn basis_notes(views: &[ReviewView]) -> Vec<String> {
    let (mut notes, mut by_mints) = (Vec::new(), 0);
    for view in views {
        for GrantVerdict { grant, verdict } in &view.verdicts {
            match (verdict.used, verdict.basis) {
                (false, Basis::Calls) => notes.push(format!(
                    "{} minted tokens under `{grant}`, but no call with them was accepted",
                    view.agent
                )),
                (true, Basis::Mints) => by_mints += 1,
                (true, Basis::Calls) | (false, Basis::Mints) => {}
            }
        }
    }
    if by_mints > 0 {
        notes.push(format!(
            "grants that count as used on the basis of mints alone, because reported calls do not \
             cover the period: {by_mints}"
        ));
    }
    notes
}

/// All agents of an owner.
pub async fn of_owner(client: &Client, owner: &str) -> Result<Vec<v1::Agent>, Failure> {
    let request = v1::ListRequest {
        owner: owner.to_owned(),
        page_size: PAGE,
        ..v1::ListRequest::default()
    };
    Ok(pages::all(client, request).await?)
}

/// Reviews which grants an agent has used since `since`, if there is enough data. Also returns when
/// the activity data begins.
async fn review(
    client: &Client,
    onward: &OnwardRules,
    agent: v1::Agent,
    since: u64,
) -> Result<(Option<ReviewView>, u64), Failure> {
    let request = v1::ListActivityRequest {
        agent: (agent.spec.as_ref()).map_or_else(String::new, |spec| spec.id.clone()),
        ..v1::ListActivityRequest::default()
    };
    let answer = client.send(request).await?;
    let known_since = answer.known_since;
    let Some(mut activity) = answer.agents.into_iter().next() else {
        return Ok((None, known_since));
    };
    let is_settled = activity.changed_by.is_some_and(|changed| changed <= since);
    if known_since > since || !is_settled {
        return Ok((None, known_since));
    }
    let grants = agent.spec.as_ref().map_or(&[][..], |it| &it.grants);
    onward.add_uses(grants, &mut activity.uses, since, now());
    let view = ReviewView::of(agent, &activity, since, now());
    Ok((Some(view), known_since))
}

impl ReviewView {
    fn of(agent: v1::Agent, activity: &v1::AgentActivity, since: u64, now: u64) -> Self {
        let grants = agent.spec.iter().flat_map(|spec| &spec.grants);
        let verdicts = grants.map(|grant| GrantVerdict {
            grant: as_typed(grant),
            verdict: Verdict::of(audience(grant), &activity.uses, since, now),
        });
        let verdicts: Vec<_> = verdicts.collect();
        let unused = verdicts.iter().filter(|it| !it.verdict.used);
        let rests_on = |basis| verdicts.iter().any(|it| it.verdict.basis == basis);
        // The uses include the calls with tokens that the agent delegated.
        let last_calls = activity.uses.iter().filter_map(|used| used.last_call_at);
        let own_call = activity.calls.as_ref().map(|calls| calls.last_at);
        let last_call = last_calls.chain(own_call).max();
        Self {
            agent: activity.agent.clone(),
            last: activity.last_at.and_then(instant),
            grants: verdicts.len(),
            unused: unused.map(|it| it.grant.clone()).collect(),
            narrowed: false,
            last_call: last_call.and_then(instant),
            basis: match (rests_on(Basis::Calls), rests_on(Basis::Mints)) {
                (true, true) => "calls and mints",
                (true, false) => "calls",
                (false, _) => "mints",
            },
            verdicts,
            is_idle: (activity.last_at.max(last_call)).is_none_or(|last| last < since),
            registered: agent,
        }
    }
}

fn as_typed(grant: &v1::Grant) -> String {
    GrantView::from(grant.clone()).to_string()
}

/// Removes an agent's unused grants, after checking again that they are still unused.
async fn narrow(
    client: &Client,
    onward: &OnwardRules,
    args: &ReviewArgs,
    view: &mut ReviewView,
    since: u64,
) -> Result<(), Failure> {
    let (current, _) = review(client, onward, view.registered.clone(), since).await?;
    let is_same = current.is_some_and(|current| current.unused == view.unused);
    let Some(mut spec) = view.registered.spec.clone().filter(|_| is_same) else {
        return Ok(());
    };
    spec.grants
        .retain(|grant| !view.unused.contains(&as_typed(grant)));
    let write = args.reason.request()?;
    agent::update(client, &write, spec, view.registered.changed_at, true).await?;
    view.narrowed = true;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_review_shows_whether_each_verdict_is_based_on_calls_or_mints() {
        let grant = |audience: &str| v1::Grant {
            audience: audience.to_owned(),
            ..v1::Grant::default()
        };
        let agent = v1::Agent {
            spec: Some(v1::AgentSpec {
                grants: vec![grant("ledger"), grant("mail")],
                ..v1::AgentSpec::default()
            }),
            ..v1::Agent::default()
        };
        let entry = |kind: &str, name: &str| v1::AgentUse {
            kind: kind.to_owned(),
            name: name.to_owned(),
            first_at: Some(1),
            last_at: Some(90),
            ..v1::AgentUse::default()
        };
        let activity = v1::AgentActivity {
            agent: "billing".to_owned(),
            calls: Some(v1::CallActivity {
                last_at: 60,
                ..v1::CallActivity::default()
            }),
            uses: vec![
                entry("grant", "ledger"),
                entry("grant", "mail"),
                entry("reporting", "ledger"),
            ],
            ..v1::AgentActivity::default()
        };
        let view = ReviewView::of(agent, &activity, 50, 100);
        assert!(!view.is_idle, "it made a call");
        let shown = json!(view);
        assert_eq!(shown["unused"], json!(["ledger"]));
        assert_eq!(shown["basis"], "calls and mints");
        let mail = json!({ "grant": "mail", "used": true, "basis": "mints" });
        assert_eq!(shown["verdicts"][1], mail);
        let notes = basis_notes(&[view]);
        assert!(notes[0].starts_with("billing minted tokens under `ledger`, but no call"));
        assert!(notes[1].contains("mints alone") && notes[1].ends_with(": 1"));
    }
}
