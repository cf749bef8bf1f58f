//! The OAuth endpoints, for clients that do not use Chancery's gRPC API: metadata (RFC 8414),
//! tokens (RFC 6749, 7523, 8693, 8705, 8707, 9396, 9449), revocation (RFC 7009), status lists, and
//! suspension queries from federated clusters. Each request is translated to a gRPC API request and
//! authorized like one. Refusals are returned as OAuth errors. Introspection is in `verify`.

mod assertion;
pub(crate) mod authorization_details;
mod client;
mod defaults;
pub(crate) mod form;
mod metadata;
pub(crate) mod narrowing;
pub(crate) mod request;
mod revocation;
mod status_list;
mod suspensions;
mod token;
mod token_parameters;
pub(crate) mod used_assertions;

use std::sync::Arc;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    routing::{get, post},
};
use chancery_machine::SystemClock;
use chancery_server_federation::suspensions::FederatedClusters;
use chancery_server_listener::{
    caller::{
        Shedding,
        route::{
            CALLS_PATH, ENDED_PATH, INTROSPECTION_PATH, LEASE_PATH, METADATA_PATH, OPENID_PATH,
            REVOCATION_PATH, STATUS_LIST_PATH, SUSPENSIONS_PATH, THROTTLE_PATH, TOKEN_PATH,
            VERIFY_PATH,
        },
    },
    per_thread::ThreadCopies,
    scheduler::FairScheduler,
};
use chancery_server_minting::tokens::Minter;
use chancery_server_replica::{
    Replica,
    feed::{recent::Recent, subscriptions::Subscriptions},
};

use crate::{
    dispatch::Handlers,
    federation::provider_tokens::ProviderTokens,
    revocation::{Revocations, checker::Checker},
    tokens::Tokens,
    verify::{direct, introspection},
};

pub(crate) use assertion::{Assertions, unfit};
use used_assertions::UsedProofs;

/// The maximum size of a form. Our tokens have up to 8 KiB, and identity providers' tokens up to 16
/// KiB.
pub(crate) const MAX_FORM_BYTES: usize = 64 * 1024;

/// What the OAuth endpoints need. They call the gRPC services where those do the same.
#[derive(Clone)]
pub(crate) struct OauthContext {
    pub replica: Replica,
    pub tokens: Tokens,
    pub revocations: Revocations,
    pub(crate) checker: Arc<Checker>,
    pub(crate) provider_tokens: Arc<ProviderTokens>,
    pub minter: Arc<Minter<SystemClock>>,
    pub scheduler: FairScheduler,
    pub shedding: Arc<Shedding>,
    pub recent: Arc<Recent>,
    pub subscriptions: Arc<Subscriptions>,
    pub calls: Arc<crate::Calls>,
    pub(crate) assertions: Arc<Assertions>,
    pub(crate) used_proofs: Arc<UsedProofs>,
    pub federated_clusters: Arc<FederatedClusters>,
}

/// Adds the endpoints that mint and check tokens to `handlers`, and returns a router for the others.
pub(crate) fn routes(context: OauthContext, handlers: &mut Handlers) -> Router {
    let contexts = &Arc::new(ThreadCopies::new(move || Arc::new(context.clone())));
    handlers.add_endpoint(TOKEN_PATH, token::serve, contexts);
    handlers.add_endpoint(INTROSPECTION_PATH, introspection::serve, contexts);
    for path in [
        VERIFY_PATH,
        ENDED_PATH,
        CALLS_PATH,
        THROTTLE_PATH,
        LEASE_PATH,
    ] {
        handlers.add_endpoint(path, direct::serve, contexts);
    }
    Router::new()
        .route(METADATA_PATH, get(metadata::serve))
        .route(OPENID_PATH, get(metadata::serve))
        .route(REVOCATION_PATH, post(revocation::serve))
        .route(STATUS_LIST_PATH, get(status_list::serve))
        .route(SUSPENSIONS_PATH, post(suspensions::serve))
        .layer(DefaultBodyLimit::max(MAX_FORM_BYTES))
        .with_state(contexts.own().clone())
}

#[cfg(any(test, fuzzing))]
pub(crate) fn form_of(body: &[u8]) -> Option<form::Form> {
    let kind = http::HeaderValue::from_static("application/x-www-form-urlencoded");
    let headers = http::HeaderMap::from_iter([(http::header::CONTENT_TYPE, kind)]);
    form::Form::parse(&headers, body).ok()
}

#[cfg(any(test, fuzzing))]
pub(crate) fn is_assertion(text: &str) -> bool {
    assertion::read(text).is_ok()
}
