//! The local endpoint with clients that we did not write: SPIFFE's libraries for Python and Go, and Envoy.

mod authorization;
mod envoy;
mod federation;
mod node;
mod secrets;
mod workload_api;
