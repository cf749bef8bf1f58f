//! The lists of the people on whose behalf agents act, and of the operators.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{extract::State, response::Response};
use chancery_client::v1::{self, principal::Kind};
use futures::future::join_all;

use super::{
    Context, calls,
    frame::{Frame, Tables},
};
use crate::{
    agent_state,
    cluster::Cluster,
    fields::Fields,
    grant,
    people::{self, Rule, Suspensions},
    problem::Problem,
    pulse::{Level, Who, role_name},
    scan::Scanned,
    table::{Badge, Cell, Table},
    text::short,
};

const INTRODUCTION: &str = "People are not registered. This page lists those who are suspended, \
    those who appear in the last hour's calls, and those for whom the agents named in a rule have \
    acted.";
/// The most agents whose activity is fetched to find the people on whose behalf they acted.
const MAX_AGENTS: usize = 50;

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let frame = context.frame("People").await;
    let (rules, operators) = tokio::join!(
        people::rules(&context.cluster),
        operators(&context.cluster, &frame, &fields),
    );
    let mut tables = match rules {
        Ok(rules) => vec![
            ("", known(&context, &frame, &fields, &rules).await),
            ("Identity provider rules", rules_table(&rules)),
        ],
        Err(problem) => vec![("", problem.into())],
    };
    tables.push(("Operators", operators.unwrap_or_else(Table::from)));
    Tables::page(frame, INTRODUCTION, tables)
}

impl Context {
    /// The active suspensions, and a sentence if some may be missing.
    pub(super) async fn suspensions(
        &self,
        frame: &Frame,
    ) -> (Arc<Scanned<Suspensions>>, Option<String>) {
        if !frame.may_audit() {
            let why = frame.lacks("see whether people are suspended", "auditor");
            return (Arc::default(), Some(why));
        }
        let scan = |_| people::suspensions(self.cluster.clone());
        let scanned = self.suspension_scans.get(String::new(), scan).await;
        let caveat = match &scanned.problem {
            Some(problem) => Some(format!("Suspensions are not shown. {}", problem.what)),
            None if !scanned.is_complete => Some("Reading the suspensions…".to_owned()),
            None if scanned.value.is_cut => Some("Only recent suspensions are shown.".to_owned()),
            None => scanned.age(frame.now),
        };
        (scanned, caveat)
    }
}

async fn known(context: &Context, frame: &Frame, fields: &Fields, rules: &[Rule]) -> Table {
    if rules.is_empty() {
        let text = "No identity provider has a rule for people. Add one with “chancery platform \
                    people”.";
        return Table::message(text.to_owned());
    }
    let (last_tokens, (suspensions, caveat), scanned) = tokio::join!(
        last_tokens(&context.cluster, rules),
        context.suspensions(frame),
        context.calls(v1::ListCallsRequest::default()),
    );
    let (suspended, totals) = (&suspensions.value.by_id, &scanned.value.delegators);
    let ids = (last_tokens.keys().chain(suspended.keys())).chain(totals.keys());
    let row = |id: &String| {
        let rule = rules.iter().find(|rule| rule.covers(id))?;
        let state = match suspended.get(id) {
            Some(entry) => Cell::badge(Level::Fault, "suspended").line(&entry.reason),
            None if suspensions.is_complete => Cell::badge(Level::Well, "no suspension found"),
            None => Cell::faint("unknown"),
        };
        Some(vec![
            Cell::principal(id),
            state,
            Cell::text(&rule.provider),
            Cell::time_or(last_tokens.get(id).copied(), frame.now, "none known"),
            Cell::number_or(totals.get(id).map(|total| total.calls), "none seen"),
        ])
    };
    let headings = [
        "Person",
        "State",
        "Identity provider",
        "Last token",
        "Calls in the last hour",
    ];
    let rows = ids.collect::<BTreeSet<_>>().into_iter().filter_map(row);
    Table::new("People", &headings, rows)
        .if_empty("No people were found.")
        .paged(fields, "sort")
        .note(caveat)
        .note(calls::caveats(&scanned, frame.now))
}

/// Maps each subject to when an agent named in `rules` last minted a token on its behalf.
async fn last_tokens(cluster: &Cluster, rules: &[Rule]) -> BTreeMap<String, u64> {
    let agents: BTreeSet<_> = rules.iter().flat_map(|it| &it.people.agents).collect();
    let agents: Vec<_> = agents.into_iter().take(MAX_AGENTS).collect();
    let activities = join_all(agents.into_iter().map(|id| cluster.activity_of(id))).await;
    // A rule may name an agent that is not registered.
    let uses = activities.into_iter().flatten().flat_map(|it| it.uses);
    let mut last = BTreeMap::new();
    for used in uses.filter(|used| used.kind == "delegator") {
        let at = last.entry(used.name).or_insert(0);
        *at = used.last_at.unwrap_or(0).max(*at);
    }
    last
}

pub(super) fn rules_table<'a>(rules: impl IntoIterator<Item = &'a Rule>) -> Table {
    let row = |rule: &Rule| {
        vec![
            Cell::text(&rule.provider),
            Cell::text(short(&rule.rule.agent)).line(grant::claims(&rule.rule)),
            Cell::text(&rule.people.grant_set),
            Cell::list(rule.people.agents.iter().map(|id| Cell::principal(id))),
        ]
    };
    let headings = ["Identity provider", "People", "Grant set", "Agents"];
    Table::new("Rules", &headings, rules.into_iter().map(row))
}

async fn operators(cluster: &Cluster, frame: &Frame, fields: &Fields) -> Result<Table, Problem> {
    if let Some(why) = frame.cannot_list("operators") {
        return Ok(Table::message(why));
    }
    let (principals, cut) = cluster.principals().await?;
    let row = |principal: &v1::Principal| {
        let Some(Kind::Operator(operator)) = &principal.kind else {
            return None;
        };
        let state = agent_state::expiry(operator.expires_at, frame.now);
        let state = state.unwrap_or_else(|| Badge::new(Level::Well, "active"));
        let role = |role| match Who::team_of(operator, role) {
            [] => Cell::text(role_name(role)),
            team => Cell::text(format!("{} (for {})", role_name(role), team.join(", "))),
        };
        Some(vec![
            Cell::text(&operator.name),
            Cell::badges(vec![state]),
            Cell::list(operator.roles().map(role)),
            Cell::text(match operator.platform.as_str() {
                "" => "registered key".to_owned(),
                provider => format!("SSO at {provider}"),
            }),
        ])
    };
    let headings = ["Operator", "State", "Roles", "Authentication"];
    let table = Table::new("Operators", &headings, principals.iter().filter_map(row));
    Ok(table.paged(fields, "sort-operators").note(cut))
}
