//! The first page: current problems, recent runs and spending.

use std::{cmp::Reverse, sync::Arc};

use askama::Template;
use axum::{
    extract::State,
    response::{IntoResponse, Redirect, Response},
};
use chancery_client::v1;
use futures::future::join_all;
use http::StatusCode;

use super::{Context, budgets, calls::RecentCalls, changes, frame::Frame, page, runs, story};
use crate::{
    chart::{Chart, whole},
    fields::Fields,
    mint_history,
    problem::Problem,
    pulse::{REACH_S, Sample},
    table::Table,
    text::{AgentLink, When, counted, grouped, sentence},
};

/// How many findings are shown unless the operator asks for all.
const FINDINGS: usize = 25;
/// How many audit log entries are fetched, and how many operators' changes are listed from them.
const READ: u32 = 50;
const CHANGES: usize = 20;

#[derive(Template)]
#[template(path = "on_call.html")]
struct OnCall {
    frame: Frame,
    sentence: String,
    findings: Result<Vec<Finding>, Problem>,
    /// How many more findings there are than are shown.
    more: usize,
    /// The number of changes that wait for approval.
    pending: usize,
    /// The number of calls that wait for approval.
    held: usize,
    /// The number of OAuth accounts that need a sign-in.
    signed_out: usize,
    runs: Table,
    /// What was spent today and in this month.
    spent: Result<Option<(String, String)>, Problem>,
    budgets: Table,
    latest: Table,
    calls: RecentCalls,
    chart: Option<Chart>,
    changes: Table,
}

/// A finding of anomaly detection, as the page shows it.
pub(super) struct Finding {
    pub(super) number: u64,
    /// The agent that the finding is about, or `None` if it is about many agents.
    pub(super) agent: Option<AgentLink>,
    pub(super) is_alert: bool,
    pub(super) what: String,
    pub(super) raised: When,
    pub(super) slowed_until: Option<When>,
    pub(super) closed: Option<When>,
    /// A denial message, if the finding's agent is outside the operator's permitted owners.
    outside_team: Option<String>,
}

impl Finding {
    pub(super) fn of(finding: v1::Finding, now: u64) -> Self {
        let throttled = finding.slowed_until_ms.map(|until| until / 1_000);
        Self {
            number: finding.number,
            agent: (!finding.agent.is_empty()).then_some(AgentLink(finding.agent)),
            is_alert: finding.alert,
            what: match finding.signal.as_str() {
                "budget" => budgets::finding(&finding.what),
                _ => crate::stored_findings::finding_with_credentials(&finding.what),
            },
            raised: When::at(finding.raised_ms / 1_000, now),
            slowed_until: throttled
                .filter(|until| *until > now)
                .map(|until| When::at(until, now)),
            closed: finding.closed_ms.map(|at| When::at(at / 1_000, now)),
            outside_team: None,
        }
    }
}

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let frame = context.frame("Overview").await;
    if frame.who.is_person() {
        return Redirect::to("/approvals").into_response();
    }
    let now = frame.now;
    let history = v1::ListHistoryRequest {
        since_ms: now.saturating_sub(REACH_S) * 1_000,
        page_size: READ,
        ..v1::ListHistoryRequest::default()
    };
    let history = async {
        match frame.may_audit() {
            true => Some(context.cluster.history(history).await),
            false => None,
        }
    };
    let (
        findings,
        history,
        pending,
        held,
        accounts,
        calls,
        connections,
        samples,
        week,
        local,
        spent,
        budgets,
    ) = tokio::join!(
        context.cluster.findings(false),
        history,
        context.cluster.pending(),
        context.cluster.held_calls(false),
        context.cluster.accounts(),
        context.calls(v1::ListCallsRequest::default()),
        context.cluster.registry(),
        samples(&context, &frame),
        context.story(""),
        context.local_runs(),
        context.spent(now),
        context.budget_summary(vec![(Default::default(), "/budgets".to_owned())], &frame),
    );
    let mut caveats = story::warnings(&week, now);
    caveats.extend(week.problem.as_ref().map(|it| it.what.clone()));
    let changes = history.map(|history| {
        let by_people = |it: &v1::HistoryEntry| it.done && it.actor.starts_with("operator:");
        history.map(|page| {
            page.entries
                .into_iter()
                .filter(by_people)
                .collect::<Vec<_>>()
        })
    });
    let marks = changes.iter().flatten().flatten();
    let marks = marks.map(|entry| (entry.log_time_ms / 1_000, changes::brief(entry)));
    let chart = Chart::of(&samples, &marks.collect::<Vec<_>>(), now);
    let load = context.pulse.beat().await.and_then(|beat| beat.load);
    let count = findings.as_ref().ok().map(Vec::len);
    let clauses = [
        count.map(|count| counted(count, "finding", "findings")),
        load.map(|load| format!("{} mints a second", grouped(whole(load.minted)))),
        Some(frame.nodes.what.clone()),
    ];
    let shown = if fields.get("all").is_empty() {
        FINDINGS
    } else {
        usize::MAX
    };
    let mut findings = findings.map(|findings| by_severity(findings, shown, now));
    if let Ok(findings) = &mut findings {
        check_team(&context, &frame, findings).await;
    }
    let view = OnCall {
        sentence: sentence(clauses.into_iter().flatten()),
        findings,
        more: count.unwrap_or(0).saturating_sub(shown),
        pending: pending.map_or(0, |pending| pending.len()),
        held: held.map_or(0, |held| held.len()),
        signed_out: accounts
            .iter()
            .flatten()
            .filter(|it| it.state() == v1::AccountState::SignInNeeded)
            .count(),
        runs: runs::table(&week.value, &local, &fields, now)
            .if_empty("No recent runs. Start one with “chancery run claude”.")
            .note((!caveats.is_empty()).then(|| caveats.join(" "))),
        spent,
        budgets,
        latest: story::latest(&calls.value, &connections, now),
        calls: RecentCalls::of(&calls, Table::default(), now),
        chart,
        changes: match changes {
            Some(Ok(mut entries)) => {
                entries.truncate(CHANGES);
                changes::table(&entries, now)
                    .next(Some("/audit".to_owned()), "Search the audit log")
            }
            Some(Err(problem)) => problem.into(),
            None => Table::message(frame.lacks("read the audit log", "auditor")),
        },
        frame,
    };
    page(StatusCode::OK, &view)
}

/// The load that the console has observed, preceded by what the audit log says about earlier mints.
async fn samples(context: &Context, frame: &Frame) -> Vec<Sample> {
    let observed = context.pulse.samples();
    let begin = frame.now.saturating_sub(mint_history::REACH_S);
    let end = observed.first().map_or(frame.now, |sample| sample.at);
    if !frame.may_audit() || end <= begin {
        return observed;
    }
    let scan = |_| mint_history::scan(context.cluster.clone());
    let earlier = context.mint_scans.get(String::new(), scan).await;
    let earlier = earlier.value.iter().copied();
    let earlier = earlier.filter(|sample| (begin..end).contains(&sample.at));
    earlier.chain(observed).collect()
}

/// Sets `outside_team` on the findings whose agents the operator's responder role does not cover.
async fn check_team(context: &Context, frame: &Frame, findings: &mut [Finding]) {
    if frame.who.team(v1::Role::Responder).is_empty() {
        return;
    }
    let mut checks = Vec::new();
    for finding in findings {
        checks.push(async move {
            let Some(id) = &finding.agent else { return };
            // If the lookup fails, the node decides.
            if let Ok(agent) = context.cluster.agent(&id.0).await {
                let owners = agent.spec.unwrap_or_default().owners;
                finding.outside_team = frame.outside_team(v1::Role::Responder, &owners);
            }
        });
    }
    join_all(checks).await;
}

/// Sorts findings with alerts first, then newest first, and keeps the first `shown`.
fn by_severity(mut findings: Vec<v1::Finding>, shown: usize, now: u64) -> Vec<Finding> {
    findings.sort_by_key(|finding| (!finding.alert, Reverse(finding.raised_ms)));
    let findings = findings.into_iter().take(shown);
    findings.map(|finding| Finding::of(finding, now)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_comes_before_a_newer_notice() {
        let finding = |number, alert, raised_ms| v1::Finding {
            number,
            alert,
            raised_ms,
            ..v1::Finding::default()
        };
        let findings = vec![
            finding(1, false, 9_000),
            finding(2, true, 1_000),
            finding(3, true, 2_000),
        ];
        let shown = by_severity(findings, 2, 10);
        let numbers: Vec<_> = shown.iter().map(|finding| finding.number).collect();
        assert_eq!(numbers, [3, 2]);
    }
}
