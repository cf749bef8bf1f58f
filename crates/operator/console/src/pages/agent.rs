//! The page of one agent: what it did and spent, and what it may do.
//!
//! On this page, tokens are model tokens. Those that the agent mints are called credentials.

use std::{sync::Arc, time::Duration};

use askama::Template;
use axum::{extract::State, response::Response};
use chancery_admin::grant::audience;
use chancery_client::v1;
use futures::future::try_join_all;
use http::StatusCode;

use super::{
    Context,
    calls::RecentCalls,
    frame::{Frame, Nothing},
    on_call::Finding,
    page, person, runs,
    spending::Spending,
    story::StoryView,
};
use crate::{
    agent_state,
    cluster::Cluster,
    delegation::{self, Delegator},
    fields::Fields,
    grant,
    problem::Problem,
    table::{Badge, Cell, Table},
    text::{When, grouped, short, span},
};

/// How many findings are listed.
const LISTED: usize = 20;

#[derive(Template)]
#[template(path = "agent.html")]
struct Agent {
    frame: Frame,
    id: String,
    description: String,
    owners: Vec<String>,
    any_tenant: bool,
    badges: Vec<Badge>,
    /// Why the operator may not throttle, suspend or resume this agent; `None` if they may.
    denied: Option<String>,
    /// The suspended subjects that affect the agent, such as `its owner payments`.
    suspended: Vec<String>,
    is_suspended: bool,
    ends: Option<When>,
    has_ended: bool,
    story: StoryView,
    spending: Option<Spending>,
    /// Why parts of the page are missing.
    problems: Vec<Problem>,
    calls: RecentCalls,
    budgets: Table,
    pace: Pace,
    grants: Table,
    audiences: Table,
    keys: Table,
    networks: Table,
    acts_for: Vec<Delegator>,
    instances: Vec<Instance>,
    findings: Vec<Finding>,
    slowed_until: Option<When>,
    changes: Table,
}

/// The agent's mint statistics, formatted for display.
struct Pace {
    last: Option<When>,
    hour: String,
    day: String,
    busiest_hour: String,
    busiest_day: String,
    refused: u64,
}

struct Instance {
    number: u64,
    description: String,
    is_suspended: bool,
    ends_in: String,
    has_lapsed: bool,
    /// For whom an interactive run acts, or who has started it.
    origin: String,
}

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let id = fields.get("id");
    let (frame, agent, activity) = tokio::join!(
        context.frame(short(id)),
        context.cluster.agent(id),
        context.cluster.activity_of(id),
    );
    match (agent, activity) {
        (Ok(agent), Ok(activity)) => {
            let spec = agent.spec.clone().unwrap_or_default();
            let grants = grants_of(&context.cluster, &spec).await;
            let held = Vec::from_iter(grants.iter().flatten().map(|it| it.1.clone()));
            let story = context.story_of(id, &held, &fields, &frame).await;
            if let Ok(number) = fields.get("run").parse() {
                return runs::show(&context, frame, &spec, number, story).await;
            }
            let view = read(&context, frame, agent, activity, story, grants).await;
            page(StatusCode::OK, &view)
        }
        (Err(problem), _) | (_, Err(problem)) if problem.is_unknown() => {
            person::show(&context, frame, id).await
        }
        (Err(problem), _) | (_, Err(problem)) => {
            page(StatusCode::BAD_GATEWAY, &Nothing { frame, problem })
        }
    }
}

async fn read(
    context: &Context,
    frame: Frame,
    agent: v1::Agent,
    activity: v1::AgentActivity,
    story: StoryView,
    grants: Result<Grants, Problem>,
) -> Agent {
    let (cluster, now, id) = (&context.cluster, frame.now, activity.agent.as_str());
    let spec = agent.spec.clone().unwrap_or_default();
    let (spending, findings, instances, calls, budgets, changes) = tokio::join!(
        context.spending_of(id, now),
        cluster.findings(true),
        cluster.instances(id, 0, 1_000),
        context.calls_of(id, now),
        context.budgets_of(id, &spec.owners, &frame),
        context.changes_of(&frame, id),
    );
    let uses_of = |id: String| async move {
        // An agent that is no longer registered has no delegators.
        let found = cluster.activity_of(&id).await;
        found.map(|found| found.uses).unwrap_or_default()
    };
    let acts_for = delegation::tree(id, &activity.uses, now, uses_of).await;
    let all_findings = findings.as_deref().unwrap_or_default();
    let badges = agent_state::badges(&agent, all_findings, now);
    let throttled_until = agent_state::throttled_until(id, all_findings, now);
    let findings = findings.map(|findings| {
        let findings = findings.into_iter().filter(|finding| finding.agent == id);
        let findings = findings.map(|finding| Finding::of(finding, now));
        findings.take(LISTED).collect::<Vec<_>>()
    });
    let errors = [
        story.problem.as_ref(),
        spending.as_ref().err(),
        findings.as_ref().err(),
        instances.as_ref().err(),
    ];
    let mut problems = Vec::from_iter(errors.into_iter().flatten().cloned());
    problems.dedup();
    let used = |label, grants: &Grants| used(&activity.uses, label, grants, now);
    Agent {
        id: id.to_owned(),
        badges,
        denied: match frame.may_respond() {
            true => frame.outside_team(v1::Role::Responder, &spec.owners),
            false => Some(frame.lacks("throttle, suspend and resume agents", "responder")),
        },
        any_tenant: spec.limits.is_some_and(|it| it.any_tenant()),
        description: spec.description,
        owners: spec.owners,
        suspended: agent_state::suspensions(&agent),
        is_suspended: agent.suspended,
        ends: (spec.expires_at != 0).then(|| When::at(spec.expires_at, now)),
        has_ended: spec.expires_at <= now,
        story,
        spending: spending.unwrap_or_default(),
        problems,
        calls,
        budgets,
        pace: Pace {
            last: activity.last_at.map(|at| When::at(at, now)),
            hour: grouped(activity.minted_hour),
            day: grouped(activity.minted_day),
            busiest_hour: grouped(activity.busiest_hour.max(activity.minted_hour)),
            busiest_day: grouped(activity.busiest_day.max(activity.minted_day)),
            refused: activity.refused,
        },
        grants: grants.map_or_else(Table::from, |grants| used("Grant", &grants)),
        audiences: used("Audience", &Vec::new()),
        keys: used("Key", &Vec::new()).without("Calls"),
        networks: used("Network", &Vec::new()).without("Calls"),
        acts_for,
        instances: instances
            .unwrap_or_default()
            .instances
            .into_iter()
            .take(20)
            .map(Instance::of)
            .collect(),
        slowed_until: throttled_until.map(|until| When::at(until, now)),
        findings: findings.unwrap_or_default(),
        changes,
        frame,
    }
}

/// Each grant with its name in activity records: `AUDIENCE` or `GRANT-SET: AUDIENCE`.
type Grants = Vec<(String, v1::Grant)>;

/// An agent's own grants, and those in its grant sets.
async fn grants_of(cluster: &Cluster, spec: &v1::AgentSpec) -> Result<Grants, Problem> {
    let sets = try_join_all(spec.grant_sets.iter().map(|name| cluster.grant_set(name))).await?;
    let shared = sets
        .iter()
        .map(|set| (format!("{}: ", set.name), &set.grants));
    let mut named = Grants::new();
    for (prefix, grants) in shared.chain([(String::new(), &spec.grants)]) {
        named.extend(
            grants
                .iter()
                .map(|it| (format!("{prefix}{}", audience(it)), it.clone())),
        );
    }
    Ok(named)
}

/// Builds the table of the agent's grants, audiences, keys or networks (`label`), last used first.
fn used(uses: &[v1::AgentUse], label: &'static str, grants: &Grants, now: u64) -> Table {
    let kind = label.to_lowercase();
    let last = |used: &v1::AgentUse| used.last_at.max(used.last_call_at);
    let mut uses: Vec<_> = uses.iter().filter(|used| used.kind == kind).collect();
    uses.sort_by_key(|used| std::cmp::Reverse(last(used)));
    let row = |used: &v1::AgentUse| {
        let mut name = Cell::text(&used.name);
        if matches!(kind.as_str(), "grant" | "key") && !used.held {
            name = name.and(Cell::faint("(removed)"));
        }
        let grants = Vec::from_iter(grants.iter().filter(|it| it.0 == used.name));
        if !grants.is_empty() {
            let set = used
                .name
                .split_once(": ")
                .map(|(set, _)| format!("from the grant set {set}"));
            name = grants
                .iter()
                .map(|it| Cell::code(&grant::typed(&it.1)))
                .fold(Cell::default(), Cell::and)
                .line(set.unwrap_or_default());
        }
        let is_reported = used.calls_reported || used.calls > 0;
        vec![
            name,
            Cell::time_or(last(used), now, "no recorded use"),
            Cell::number(used.minted),
            Cell::number_or(is_reported.then_some(used.calls), "not reported"),
        ]
    };
    let headings = [label, "Last used", "Credentials", "Calls"];
    Table::new(label, &headings, uses.into_iter().map(row))
}

impl Instance {
    fn of(instance: v1::Instance) -> Self {
        let ends_in = instance
            .ends_in
            .and_then(|span| Duration::try_from(span).ok());
        let origin = match (&instance.person, &instance.started_by) {
            (Some(person), _) => format!("for {}", crate::text::short(&person.id)),
            (None, Some(actor)) => format!("started by {}", actor.trim_start_matches("operator:")),
            (None, None) => String::new(),
        };
        Self {
            number: instance.number,
            has_lapsed: chancery_admin::people::has_lapsed(&instance),
            origin,
            description: instance.description,
            is_suspended: instance.suspended,
            ends_in: span(ends_in.unwrap_or_default().as_secs()),
        }
    }
}
