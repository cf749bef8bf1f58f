//! The workload agent with clients that we did not write: SPIFFE's libraries for Python and Go,
//! Envoy and nginx.

mod authorization;
mod envoy;
mod federation;
mod nginx;
mod node;
mod secrets;
mod workload_api;
