//! The confirmation page of an action, which asks for a reason, and its result page.

use std::{sync::Arc, time::Duration};

use askama::Template;
use axum::{
    body::Bytes,
    extract::State,
    response::{IntoResponse, Redirect, Response},
};
use chancery_admin::budget::syntax::{self, Measure};
use chancery_budget::ALL_CONNECTIONS;
use chancery_client::v1::{self, Role};
use http::StatusCode;
use tokio::time::timeout;

use super::{
    Context, budgets,
    frame::{Frame, Nothing},
    held_calls::HeldCall,
    on_call::Finding,
    page,
    pending_changes::PendingChange,
};
use crate::{
    actions::{APPROVAL_DURATIONS_S, OperatorAction, Progress, THROTTLE_DURATIONS_S, budget_of},
    fields::Fields,
    problem::Problem,
    pulse::role_name,
    text::{AgentLink, When, grouped, href, sentence},
};

/// The timeout for looking up the agent's activity. It is short, because a suspension is urgent.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Template)]
#[template(path = "order.html")]
struct Asked {
    frame: Frame,
    order: OperatorAction,
    agent: Option<AgentLink>,
    /// The number of tokens that the agent has minted this hour.
    pace: Option<String>,
    last: Option<When>,
    /// The description of the finding or the budget; empty for an action on an agent.
    finding: String,
    /// The change to approve or decline.
    pending: Option<PendingChange>,
    /// The call to approve or decline.
    held: Option<HeldCall>,
    /// Why the operator may not submit this action; `None` if they may.
    denied: Option<String>,
    /// The URL of the Cancel link.
    back: String,
    /// What was wrong with the form.
    problem: Option<Problem>,
}

#[derive(Template)]
#[template(path = "ordered.html")]
struct Sent {
    frame: Frame,
    agent: Option<AgentLink>,
    progress: Progress,
}

pub(super) async fn ask(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    match OperatorAction::of(&fields) {
        Some(order) => form(&context, order, None).await,
        None => unknown(&context).await,
    }
}

pub(super) async fn send(State(context): State<Arc<Context>>, body: Bytes) -> Response {
    let fields = Fields::of(&body);
    let Some(order) = OperatorAction::of(&fields) else {
        return unknown(&context).await;
    };
    let reason = fields.get("reason");
    if reason.is_empty() && !matches!(order, OperatorAction::ApproveCall { .. }) {
        let problem = Problem::new(
            "Nothing was done: the reason is missing.",
            "Enter a reason for the audit log.",
        );
        return form(&context, order, Some(problem)).await;
    }
    if let OperatorAction::Raise { key, limit } = &order
        && let Err(why) = Measure::of(key).limit(limit)
    {
        let problem = Problem::new("Nothing was done.", sentence([why]));
        return form(&context, order, Some(problem)).await;
    }
    if let OperatorAction::ApproveCall { call, .. } = order
        && let Err(problem) = prepare_approval(&context, call, &fields).await
    {
        return form(&context, order, Some(problem)).await;
    }
    let number = context
        .actions
        .send(&context.cluster.commands, order, reason.to_owned());
    // Redirect, so that reloading the page does not resubmit the action.
    Redirect::to(&format!("/ordered?number={number}")).into_response()
}

/// Runs the checks before an approval. If the preview is incomplete, the approver must have ticked
/// the box that acknowledges this. The approver must also still be active at their identity
/// provider.
async fn prepare_approval(context: &Context, number: u64, fields: &Fields) -> Result<(), Problem> {
    let (call, preview) = context.cluster.held_call(number).await?;
    let is_open = call.state() == v1::HeldCallState::Pending && call.cannot_approve.is_empty();
    if let Some(gap) = preview
        .gap()
        .filter(|_| is_open && fields.get("unread").is_empty())
    {
        return Err(Problem::new(
            format!("Nothing was done: {gap}."),
            "Tick the box to approve the call anyway.",
        ));
    }
    let confirmed = (context.confirm_approver)().await;
    confirmed.map_err(|it| Problem::new(sentence([it.message]), sentence([it.next])))
}

pub(super) async fn progress(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let number = fields.get("number").parse().ok();
    let Some(ordered) = number.and_then(|number| context.actions.get(number)) else {
        return unknown(&context).await;
    };
    let progress = ordered.progress().await;
    let mut frame = context.frame(ordered.order.title()).await;
    // Omit this action from the banner, because the page itself shows its progress.
    frame
        .waiting
        .retain(|(waiting, _)| Some(*waiting) != number);
    let sent = Sent {
        agent: link(&ordered.order),
        progress,
        frame,
    };
    page(StatusCode::OK, &sent)
}

fn link(order: &OperatorAction) -> Option<AgentLink> {
    (!order.agent().is_empty()).then(|| AgentLink(order.agent().to_owned()))
}

async fn form(context: &Context, order: OperatorAction, problem: Option<Problem>) -> Response {
    let frame = context.frame(order.title()).await.still();
    let (mut pace, mut last, mut finding, mut pending) = (None, None, String::new(), None);
    let mut held = None;
    let (denied, back) = if let Some(number) = order.call() {
        let approves = matches!(order, OperatorAction::ApproveCall { .. });
        let denied = match context.cluster.held_call(number).await {
            Ok((call, preview)) => {
                let call = HeldCall::of(call, frame.now).with_preview(preview);
                held.insert(call).denial(approves)
            }
            Err(problem) => Some(problem.what),
        };
        (denied, "/approvals".to_owned())
    } else if let Some(number) = order.pending() {
        let found = pending_change(context, &frame, number).await;
        let denied = match &found {
            _ if !frame.may_approve() => Some(frame.lacks("do this", "registrar or admin")),
            // Nobody may approve a change without seeing it.
            Err(problem) => Some(problem.what.clone()),
            Ok(change) => (change.is_own && matches!(order, OperatorAction::Approve { .. }))
                .then(|| "You sent this change, so another operator must approve it.".to_owned()),
        };
        pending = found.ok();
        (denied, "/approvals".to_owned())
    } else if let OperatorAction::Raise { key, .. } = &order {
        let denied = match budget_of(&context.cluster.commands, key).await {
            _ if !frame.may_register() => Some(frame.lacks("do this", "registrar")),
            _ if !frame.who.team(Role::Registrar).is_empty() => Some(
                "Your registrar role is limited to a team, so you cannot raise budgets.".to_owned(),
            ),
            Err(problem) => Some(problem.what),
            Ok(budget) => {
                let (unit, spent) = (
                    Measure::of(key).unit(),
                    budget.usage.unwrap_or_default().spent,
                );
                let (spent, limit) = (budgets::text(unit, spent), unit.quantity(budget.limit));
                let subject = syntax::subject_of(key).replacen(':', " ", 1);
                let place = key.connection.replace(ALL_CONNECTIONS, "all model APIs");
                finding = format!("At {place}, {subject} has spent {spent} of {limit}.");
                None
            }
        };
        (denied, "/".to_owned())
    } else {
        let role = match order {
            OperatorAction::Allow { .. } => Role::Registrar,
            _ => Role::Responder,
        };
        let mut denied = (!frame.who.is(role)).then(|| frame.lacks("do this", role_name(role)));
        if let OperatorAction::Safe { finding: number } = order {
            let findings = context.cluster.findings(false).await.unwrap_or_default();
            let found = findings.into_iter().find(|it| it.number == number);
            finding = found
                .map(|it| Finding::of(it, frame.now).what)
                .unwrap_or_default();
            (denied, "/".to_owned())
        } else {
            let agent = timeout(LOOKUP_TIMEOUT, context.cluster.activity_of(order.agent())).await;
            if let Ok(Ok(agent)) = agent {
                last = agent.last_at.map(|at| When::at(at, frame.now));
                pace = (role == Role::Responder).then(|| grouped(agent.minted_hour));
                denied = denied.or_else(|| frame.outside_team(role, &agent.owners));
            }
            (denied, href("/agent", "id", order.agent()))
        }
    };
    let status = match problem {
        None => StatusCode::OK,
        Some(_) => StatusCode::UNPROCESSABLE_ENTITY,
    };
    let asked = Asked {
        agent: link(&order),
        frame,
        order,
        pace,
        last,
        finding,
        pending,
        held,
        denied,
        back,
        problem,
    };
    page(status, &asked)
}

async fn pending_change(
    context: &Context,
    frame: &Frame,
    number: u64,
) -> Result<PendingChange, Problem> {
    let all = context.cluster.pending().await?;
    let found = all.iter().find(|pending| pending.number == number);
    found.map(|it| PendingChange::of(it, frame)).ok_or_else(|| {
        let what = "This change is not pending. It may have been approved, declined or dropped.";
        Problem::new(what, "")
    })
}

async fn unknown(context: &Context) -> Response {
    let nothing = Nothing {
        frame: context.frame("Action not found").await.still(),
        problem: Problem::new(
            "The link does not name a known action.",
            "Go back and choose the action again.",
        ),
    };
    page(StatusCode::NOT_FOUND, &nothing)
}
