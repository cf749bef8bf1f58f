//! The page that lists both held calls and pending changes.

use std::sync::Arc;

use askama::Template;
use axum::{extract::State, response::Response};
use http::StatusCode;

use super::{Context, frame::Frame, held_calls::HeldCall, page, pending_changes::PendingChange};
use crate::problem::Problem;

/// The number of held calls that the page shows.
const CALLS: usize = 100;

#[derive(Template)]
#[template(path = "approvals.html")]
struct ApprovalsPage {
    frame: Frame,
    pending: Result<Vec<PendingChange>, Problem>,
    /// The oldest held calls that can be answered. Pending ones come first.
    calls: Result<Vec<HeldCall>, Problem>,
    more_calls: usize,
}

pub(super) async fn show(State(context): State<Arc<Context>>) -> Response {
    let (frame, pending, calls) = tokio::join!(
        context.frame("Approvals"),
        context.cluster.pending(),
        context.cluster.held_calls(true)
    );
    let pending = pending.map(|all| {
        all.iter()
            .map(|change| PendingChange::of(change, &frame))
            .collect()
    });
    let mut more_calls = 0;
    let calls = calls.map(|all| {
        let all = all.into_iter().map(|it| HeldCall::of(it, frame.now));
        let mut open: Vec<_> = all.filter(HeldCall::is_open).collect();
        open.sort_by_key(|it| (!it.is_pending(), !it.call.cannot_approve.is_empty()));
        more_calls = open.len().saturating_sub(CALLS);
        open.truncate(CALLS);
        open
    });
    page(
        StatusCode::OK,
        &ApprovalsPage {
            frame,
            pending,
            calls,
            more_calls,
        },
    )
}
