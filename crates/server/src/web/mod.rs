//! Plain HTTP beside gRPC: health, metrics, the key set, the bundle for other trust domains, the list of what
//! is revoked, the description of all that; and which service answers which path.

pub(crate) mod admin;
pub(crate) mod bundle;
mod dispatch;
pub(crate) mod health;
pub(crate) mod jwks;
pub(crate) mod openapi;
pub(crate) mod polling;
pub(crate) mod revocation_list;
pub(crate) mod routes;
