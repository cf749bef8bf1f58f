//! The process supervisor behind `chancery agent run`.
//!
//! [`run()`] enrols an instance of an agent, starts a program, and renews the program's tokens and
//! certificate until it exits. The supervisor re-executes the current binary as `agent helper …`,
//! which must dispatch to [`program::exec`], [`program::run_watchdog`], [`program::raise`] and
//! [`finish_journal`].

#![forbid(unsafe_code)]

mod alerts;
mod certificate_files;
mod command_line;
mod control;
mod daemons;
mod egress;
pub mod enrolment;
mod exposure;
mod identity;
mod instance_dir;
mod isolation;
mod last_run;
mod local_run;
mod network_changes;
mod person;
pub mod program;
mod proxy;
mod published_port;
pub mod recipe;
mod recovery;
mod renewer;
mod replaced_keys;
mod retries;
mod root_copy;
mod run;
mod run_record;
mod session;
mod summary;
mod suspension;
pub mod svid;
mod terminal;
mod token_command;
mod token_files;
mod token_use;
mod tools;
pub mod writable;

pub use chancery_proxy::{HostPattern, REGISTRIES, is_key, rejected_key};
pub use chancery_sandbox::{SandboxSpec, outside, visible_secrets};

pub use self::{
    control::{IsolatedRun, NetworkStatus, RunChange, isolated_runs},
    identity::{EnrolmentOptions, describe},
    instance_dir::{Instance, InstanceDir},
    isolation::{IsolationOptions, check_isolation},
    person::logged_in,
    published_port::PublishedPort,
    recovery::{finish_journal, recover_killed_runs},
    run::{RunError, RunOptions, as_instance, run},
    session::InstanceSession,
    tools::{Questions, Tools},
};
