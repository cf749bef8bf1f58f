//! The pages. Each is rendered per request, and works without JavaScript.

mod accounts;
mod agent;
mod agents;
mod approvals;
mod assets;
mod audit;
mod budgets;
mod calls;
mod changes;
mod connection;
mod connections;
mod frame;
mod held_calls;
mod nodes;
mod on_call;
mod ordering;
mod owners;
mod pending_changes;
mod people;
mod person;
mod runs;
mod services;
mod spending;
mod story;

use std::sync::Arc;

use askama::Template;
use axum::{
    Router, middleware,
    response::{Html, IntoResponse, Response},
    routing::get,
};
use http::StatusCode;

pub(crate) use self::{assets::is_asset, frame::Message};
use crate::{
    access::{self, Access},
    actions::Actions,
    calls::{Calls, story::Story},
    cluster::Cluster,
    grantees::Grantees,
    people::Suspensions,
    pulse::{Pulse, Sample},
    ranking::Ranking,
    scan::Scans,
    survey::Survey,
};

/// The state that all page handlers share.
pub(crate) struct Context {
    pub(crate) access: Access,
    pub(crate) cluster: Cluster,
    /// Identifies the cluster in this machine's history of runs.
    pub(crate) cluster_key: String,
    pub(crate) pulse: Pulse,
    pub(crate) surveys: Scans<Survey>,
    pub(crate) rankings: Scans<Ranking>,
    pub(crate) call_scans: Scans<Calls>,
    pub(crate) story_scans: Scans<Story>,
    pub(crate) mint_scans: Scans<Vec<Sample>>,
    pub(crate) suspension_scans: Scans<Suspensions>,
    pub(crate) grantee_scans: Scans<Grantees>,
    pub(crate) gateway_scans: Scans<connections::Statuses>,
    pub(crate) actions: Actions,
    pub(crate) confirm_approver: crate::ConfirmApprover,
}

pub(crate) fn routes(context: Arc<Context>) -> Router {
    Router::new()
        .route("/", get(on_call::show))
        .route("/owners", get(owners::all))
        .route("/owner", get(owners::one))
        .route("/agents", get(agents::show))
        .route("/agent", get(agent::show))
        .route("/people", get(people::show))
        .route("/services", get(services::show))
        .route("/connections", get(connections::show))
        .route("/connection", get(connection::show))
        .route("/budgets", get(budgets::show))
        .route("/calls", get(calls::show))
        .route("/nodes", get(nodes::show))
        .route("/approvals", get(approvals::show))
        .route("/audit", get(audit::show))
        .route("/order", get(ordering::ask).post(ordering::send))
        .route("/ordered", get(ordering::progress))
        .route(access::OPEN, get(access::open))
        .merge(assets::routes())
        .fallback(frame::nothing_there)
        .layer(middleware::from_fn_with_state(
            Arc::clone(&context),
            access::guard,
        ))
        .with_state(context)
}

/// Renders a template as an HTML response with this status.
fn page(status: StatusCode, template: &impl Template) -> Response {
    match template.render() {
        Ok(text) => (status, Html(text)).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
