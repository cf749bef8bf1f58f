//! The entrances at which a service asks a node to decide a call: gRPC `Verify` and `Redeem`,
//! introspection, and `/v1/verify`. Each validates the token with what it knows of the request,
//! and leaves the rest to [`access::Access`].

mod access;
pub(crate) mod check_token;
mod checking_client;
pub(crate) mod direct;
mod grpc;
pub(crate) mod introspection;
mod lease;
mod single_use;
mod tags;
mod ticks;
