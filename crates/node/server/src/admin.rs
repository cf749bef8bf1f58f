//! `/livez`, `/readyz`, `/metrics`: in plain HTTP on loopback, and on the public listener,
//! where a probe needs no key and the metrics need that of a service or an operator.

use std::io;

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use chancery_server_api::health::NodeStatus;
use chancery_server_listener::caller::route::{LIVE_PATH, METRICS_PATH, READY_PATH};
use chancery_wire::headers::LEAVING;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::metrics::Gauges;

/// The state that the routes read.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) status: NodeStatus,
    pub(crate) prometheus: PrometheusHandle,
    pub(crate) gauges: Gauges,
}

/// The HTTP routes for `/livez`, `/readyz` and `/metrics`.
pub(crate) fn routes(admin: Admin) -> Router {
    Router::new()
        .route(LIVE_PATH, get(|| async { "ok\n" }))
        .route(READY_PATH, get(ready))
        .route(METRICS_PATH, get(metrics))
        .with_state(admin)
}

/// Serves on loopback until `stop`.
///
/// # Errors
/// When the listener fails.
pub(crate) async fn serve(
    listener: TcpListener,
    admin: Admin,
    stop: CancellationToken,
) -> io::Result<()> {
    axum::serve(listener, routes(admin))
        .with_graceful_shutdown(stop.cancelled_owned())
        .await
}

/// 200 while the node is ready for new callers; else 503, with what is missing.
async fn ready(State(admin): State<Admin>) -> Response {
    let health = admin.status.health();
    let missing: Vec<&str> = [
        (
            !health.fresh,
            "no read lease: the node's state may be stale",
        ),
        (health.lacks_issuer(), "no active signing key"),
        (
            health.is_avoidable(),
            "settling: verifiers that cache the JWKS may not have this node's new signing key yet",
        ),
        (
            health.refuses_es256,
            "refusing ES256 tokens: no peer has supplied the shared signing key yet",
        ),
        (
            health.records_behind,
            "records behind: the latest mints are not in the issuance log yet",
        ),
        (health.draining, "draining"),
        (health.leaving, "being removed"),
    ]
    .into_iter()
    .filter_map(|(is_missing, what)| is_missing.then_some(what))
    .collect();
    if health.ready() {
        (StatusCode::OK, "ready\n".to_owned()).into_response()
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            health.leaving.then_some([(LEAVING, "true")]),
            format!("not ready: {}\n", missing.join("; ")),
        )
            .into_response()
    }
}

async fn metrics(State(admin): State<Admin>) -> Response {
    let text = crate::metrics::render(&admin.prometheus, &admin.gauges);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}
