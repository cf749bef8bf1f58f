//! `GET /v1/crl.pem`: the certificate revocation lists (RFC 5280 §5) of this node's issuing CA and
//! of the workload root, for standard X.509 verifiers.

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use chancery_server_listener::caller::route::REVOCATION_LIST_PATH;
use chancery_server_minting::certificates::{Certificates, CrlError};
use tracing::debug;

/// The HTTP route that serves this node's certificate revocation lists.
pub(crate) fn routes(shared: Arc<Certificates>) -> Router {
    Router::new()
        .route(REVOCATION_LIST_PATH, get(serve))
        .with_state(shared)
}

async fn serve(State(shared): State<Arc<Certificates>>) -> Response {
    let certificates = shared.clone();
    let own = tokio::task::spawn_blocking(move || certificates.list.der()).await;
    let own = match own.unwrap_or(Err(CrlError::NotCertifying)) {
        Ok(own) => own,
        Err(why) => return unavailable(&why),
    };
    let Some(ca) = shared.ca() else {
        return unavailable(&CrlError::NotCertifying);
    };
    let lists = [own.to_vec(), ca.root.crl.to_vec()];
    let lists = lists.map(|der| pem::encode(&pem::Pem::new("X509 CRL", der)));
    let mut response = lists.concat().into_response();
    let plain = HeaderValue::from_static("application/x-pem-file");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}

/// The 503 response when no CRL can be served. Verifiers then keep their previous list.
fn unavailable(why: &CrlError) -> Response {
    debug!(%why, "could not serve the certificate revocation list");
    (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response()
}
