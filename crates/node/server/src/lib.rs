//! A node of a cluster: its configuration, its threads, the wiring of its parts, its metrics, and an orderly stop.
//!
//! The parts are the `chancery-server-*` crates; `ARCHITECTURE.md` says what each does. None of them decides whether a
//! credential is valid: `chancery-revocation` does, from the state that `chancery-consensus` has applied.
//!
//! - [`serve`] with a [`Config`]: run a node.
//! - [`forbid_dumps`]: to be called first in the process that runs the node.
//! - [`serve_with_seed_source`]: as [`serve`], but the caller supplies the seeds of signing keys.

#![forbid(unsafe_code)]

mod admin;
mod config;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;
mod metrics;
mod node;
mod process;
mod registry;
mod traces;

pub use chancery_authority::{CLUSTER_VERSION, MAX_ES256_KEYS, MIN_CLUSTER_VERSION};
pub use chancery_machine::{cpu_time, resident_bytes};
pub use chancery_server_api::ReflectionError;

pub use chancery_server_federation::identity_providers::escape_address;
pub use chancery_server_listener::request_log::request_span;
pub use chancery_server_minting::{shared_key::KeySchedule, signing_keys::SeedSource};
pub use config::{Config, ConfigError, made_in};
pub use metrics::{MetricsError, set_build_commit};
pub use node::{serve, serve_error::ServeError, serve_with_seed_source};
pub use process::{
    hardening::{HardeningError, forbid_dumps},
    open_files::raise_open_files,
};
pub use traces::TraceSettings;
