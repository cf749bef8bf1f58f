//! The operator [`actions`], and their building blocks: profiles, idempotent write requests, the syntax
//! of grants, budgets and connections, and errors that carry a remedy.
//!
//! Nothing here parses a command line or prints. Messages for the user go to a [`Reporter`].

#![forbid(unsafe_code)]

pub mod actions;
pub mod agent;
pub mod audience;
pub mod audit_log;
pub mod budget;
pub mod caller;
mod cluster;
pub mod connection;
pub mod coverage;
pub mod credential_file;
pub mod directories;
pub mod evidence;
mod failure;
pub mod federated_status;
pub mod grant;
pub mod held_call;
pub mod http_rule;
pub mod introspection;
pub mod jwt;
pub mod key_file;
pub mod local_runs;
pub mod logins;
pub mod membership;
pub mod new_file;
#[cfg(feature = "node")]
mod node_failures;
mod notes;
pub mod other_clusters;
pub mod pages;
pub mod people;
pub mod person;
pub mod plain;
pub mod price;
pub mod profile;
pub mod redaction;
pub mod shell;
pub mod similar_names;
pub mod stop;
pub mod throttle;
pub mod time;
pub mod tool_calls;
pub mod write;

pub use self::{
    cluster::ClusterAccess,
    failure::{Failure, Kind, last_error},
    notes::{Notes, Reporter, Silent, Warning},
};
