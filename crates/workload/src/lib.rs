//! The workload agent (sidecar): serves tokens and certificates to the programs on one machine,
//! over a Unix socket. Programs need no Chancery library, and never see the agent's private key.
//!
//! ```text
//! program ──Unix socket──► Access (which user is it?) ─► routes ─┬─ http: tokens, checks, proxies
//!                                                                └─ gRPC: SPIFFE, Envoy
//! routes ─► Identities ─► the SDK ─► the cluster
//! ```

#![forbid(unsafe_code)]

mod access;
mod envoy;
mod http;
mod identities;
mod server;
mod socket_file;
mod spiffe;

/// A fuzz target for each parser of this crate (see `chancery-fuzzing`).
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets {
    pub use crate::{
        http::fuzz_targets::{local_calls, local_lease, local_parameters, local_question},
        spiffe::fuzz_targets::named_host,
    };
}

pub use access::{Access, Refused};
pub use identities::{Agent, Identities, VerifierSlot};
pub use server::serve;
pub use socket_file::{BindError, SocketFile};
