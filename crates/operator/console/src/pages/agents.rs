//! The list of agents with their states, which can be searched by name and sorted.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use chancery_client::v1;
use futures::future::try_join_all;

use super::{Context, frame::Tables};
use crate::{
    agent_state,
    cluster::Cluster,
    fields::Fields,
    problem::Problem,
    ranking::{self, Column, Query, RANKED},
    search::{self, SHOWN},
    table::{Cell, Sort, Table, page_of},
    text::{counted, grouped},
};

/// The headings, and what each sorts by.
const COLUMNS: [(&str, Option<Column>); 8] = [
    ("Agent", Some(Column::Name)),
    ("State", Some(Column::State)),
    ("Owners", None),
    ("Last token", Some(Column::LastToken)),
    ("Calls this hour", Some(Column::Calls)),
    ("Tokens this hour", Some(Column::Tokens)),
    ("Busiest hour", Some(Column::BusiestHour)),
    ("Grants used", None),
];

/// The agents on one page of a list.
struct Selection {
    ids: Vec<String>,
    note: Option<String>,
    next: Option<String>,
    /// Whether there may be more matches than were found so far.
    is_cut: bool,
}

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let title = match fields.get("find") {
        "" => "Agents".to_owned(),
        text => format!("Agents matching “{text}”"),
    };
    let frame = context.frame(title).await;
    let table = list(&context, &fields, "", frame.now).await;
    let table = table.map(|table| table.without("Busiest hour").without("Grants used"));
    Tables::one(frame, "", table)
}

/// One page of the agents of `owner`, or of all agents if it is empty.
pub(super) async fn list(
    context: &Context,
    fields: &Fields,
    owner: &str,
    now: u64,
) -> Result<Table, Problem> {
    let cluster = &context.cluster;
    let sort = Sort::of(fields.get("sort"));
    let column = COLUMNS.iter().find(|(heading, _)| sort.is_by(heading));
    let column = column.and_then(|(_, column)| *column);
    let selection = match column.filter(|it| *it != Column::Name || sort.is_descending) {
        Some(column) => {
            let query = Query {
                owner: owner.to_owned(),
                text: fields.get("find").to_lowercase(),
                column,
                is_descending: sort.is_descending,
            };
            ranked(context, fields, query, now).await?
        }
        None => by_name(cluster, fields, owner).await?,
    };
    let findings = cluster.findings(false).await?;
    let rows = selection.ids.iter();
    let rows = try_join_all(rows.map(|id| row(cluster, id, &findings, now))).await?;
    let (empty, more) = match selection.is_cut {
        true => ("", "Continue searching"),
        false => ("No agents found.", "More agents"),
    };
    let headings = COLUMNS.map(|(heading, _)| heading);
    let table = Table::new("Agents", &headings, rows.into_iter().flatten());
    let table = table.sorted(fields, "sort").if_empty(empty);
    Ok(table.note(selection.note).next(selection.next, more))
}

async fn by_name(cluster: &Cluster, fields: &Fields, owner: &str) -> Result<Selection, Problem> {
    let found = search::agents(cluster, owner, fields.get("find"), fields.get("after")).await?;
    let note = "The search is incomplete, because there are too many agents to search at once.";
    Ok(Selection {
        ids: found
            .agents
            .into_iter()
            .map(|activity| activity.agent)
            .collect(),
        note: found.is_cut.then(|| note.to_owned()),
        next: (!found.next.is_empty()).then(|| fields.with(&[("after", &found.next)])),
        is_cut: found.is_cut,
    })
}

async fn ranked(
    context: &Context,
    fields: &Fields,
    query: Query,
    now: u64,
) -> Result<Selection, Problem> {
    let key = format!("{query:?}");
    let scan = |partial| ranking::scan(context.cluster.clone(), query, partial);
    let scanned = context.rankings.get(key, scan).await;
    if let Some(problem) = &scanned.problem {
        return Err(problem.clone());
    }
    let compared = scanned.value.compared;
    let agents = counted(compared, "agent", "agents");
    let mut notes = Vec::new();
    if !scanned.is_complete {
        notes.push(format!(
            "Sorting is not finished: {agents} compared so far, so this order may change."
        ));
    } else if compared > RANKED {
        let listed = grouped(RANKED as u64);
        notes.push(format!(
            "All {agents} were sorted. The list ends after the first {listed}."
        ));
    }
    notes.extend(scanned.age(now));
    let (ids, next) = page_of(scanned.value.ids(), SHOWN, fields, "sort");
    Ok(Selection {
        is_cut: !scanned.is_complete && next.is_none(),
        note: (!notes.is_empty()).then(|| notes.join(" ")),
        ids,
        next,
    })
}

/// Fetches an agent and builds its table row. Returns `None` if the agent was removed since it was
/// listed.
async fn row(
    cluster: &Cluster,
    id: &str,
    findings: &[v1::Finding],
    now: u64,
) -> Result<Option<Vec<Cell>>, Problem> {
    let read = async { Ok((cluster.agent(id).await?, cluster.activity_of(id).await?)) };
    let read: Result<_, Problem> = read.await;
    let (agent, activity) = match read {
        Err(problem) if problem.is_unknown() => return Ok(None),
        read => read?,
    };
    let grants = (activity.uses.iter()).filter(|used| used.held && used.kind == "grant");
    let used = grants.clone().filter(|used| used.last_at.is_some()).count();
    Ok(Some(vec![
        Cell::principal(id),
        Cell::badges(agent_state::badges(&agent, findings, now)),
        Cell::list(activity.owners.iter().map(|it| Cell::owner(it))).unsorted(),
        Cell::time_or(activity.last_at, now, "none known"),
        Cell::number_or(activity.calls.map(|calls| calls.hour), "none reported"),
        Cell::number(activity.minted_hour),
        Cell::number(activity.busiest_hour),
        Cell::text(format!("{used} of {}", grants.count())).unsorted(),
    ]))
}
