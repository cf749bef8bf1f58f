//! Envoy's APIs on the workload agent's socket: secret discovery (SDS) for certificates, and
//! external authorization (`ext_authz`).

mod authorization;
mod protocol;
mod route;
mod secrets;
mod subscription;

use axum::Router;

use crate::{identities::Identities, spiffe::Credentials};

/// The routes for Envoy's secret discovery (SDS) and external authorization services.
pub(crate) fn routes(identities: &Identities, credentials: &Credentials) -> Router {
    Router::new()
        .merge(secrets::routes(credentials))
        .merge(authorization::routes(identities, credentials))
}
