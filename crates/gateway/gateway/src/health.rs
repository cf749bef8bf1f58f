//! The plain HTTP listener for probes and Prometheus.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, task::JoinSet, time::timeout};

use crate::{listener::accept, shared::Shared};

const MAX_CONNECTIONS: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        let tcp = accept(&listener).await;
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            continue;
        }
        let shared = shared.clone();
        let service = service_fn(move |request| {
            std::future::ready(Ok::<_, Infallible>(respond(&shared, &request)))
        });
        let mut builder = http1::Builder::new();
        builder.keep_alive(false).max_buf_size(16 << 10);
        connections.spawn(timeout(
            TIMEOUT,
            builder.serve_connection(TokioIo::new(tcp), service),
        ));
    }
}

fn respond(shared: &Shared, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    let (status, text) = match request.uri().path() {
        "/healthz" => (StatusCode::OK, "ok\n".into()),
        "/readyz" => match why_not_ready(shared) {
            None => (StatusCode::OK, "ready\n".into()),
            Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why.into()),
        },
        "/metrics" => (StatusCode::OK, shared.metrics()),
        _ => (
            StatusCode::NOT_FOUND,
            "use /healthz, /readyz or /metrics\n".into(),
        ),
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}

fn why_not_ready(shared: &Shared) -> Option<&'static str> {
    if shared.draining.is_cancelled() {
        Some("shutting down\n")
    } else if !shared.connections.status().ready {
        Some("no node has sent the connections: the gateway's log says why\n")
    } else if shared.connections.has_no_usable_secret() {
        Some("the gateway cannot decrypt any connection's secret: copy the sealing keys to it\n")
    } else if shared.verifier.age().is_none() {
        Some("the revocation data is stale\n")
    } else {
        None
    }
}
