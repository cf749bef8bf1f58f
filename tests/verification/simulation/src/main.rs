//! Simulates a whole cluster on one thread and in simulated time, from a seed: the real consensus,
//! authority, maintenance, signing keys and token validation, on a network, disks and clocks that
//! fail. `docs/internals/simulation.md` says what is simulated, what is not, and how to replay a
//! run.
//!
//! Only a build with `--cfg simulation`, which `make suite NAME=sim` makes, has any of this.

#![cfg_attr(
    simulation,
    allow(
        missing_docs,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::indexing_slicing,
        reason = "a simulator that is wrong has to stop"
    )
)]

#[cfg(simulation)]
mod accounts;
#[cfg(simulation)]
mod board;
#[cfg(simulation)]
mod budgets;
#[cfg(simulation)]
mod client;
#[cfg(simulation)]
mod clock;
#[cfg(simulation)]
mod cluster;
#[cfg(simulation)]
mod command;
#[cfg(simulation)]
mod entropy;
#[cfg(simulation)]
mod faults;
#[cfg(simulation)]
mod gateway;
#[cfg(simulation)]
mod held_calls;
#[cfg(simulation)]
mod instances;
#[cfg(simulation)]
mod machine;
#[cfg(simulation)]
mod membership;
#[cfg(simulation)]
mod network;
#[cfg(simulation)]
mod node;
#[cfg(simulation)]
mod operators;
#[cfg(simulation)]
mod oracle;
#[cfg(simulation)]
mod plan;
#[cfg(simulation)]
mod pools;
#[cfg(simulation)]
mod process_pool;
#[cfg(simulation)]
mod redeeming;
#[cfg(simulation)]
mod responder;
#[cfg(simulation)]
mod scenarios;
#[cfg(simulation)]
mod service;
#[cfg(simulation)]
mod shared_keys;
#[cfg(simulation)]
mod trace;
#[cfg(simulation)]
mod truth;
#[cfg(simulation)]
mod unreliable;
#[cfg(simulation)]
mod verifier;
#[cfg(simulation)]
mod watching;
#[cfg(simulation)]
mod world;

/// Uses mimalloc for speed, because the simulation is allocation-heavy.
#[cfg(simulation)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(simulation)]
fn main() -> std::process::ExitCode {
    command::run()
}

#[cfg(not(simulation))]
fn main() -> std::process::ExitCode {
    eprintln!(
        "this build cannot simulate: run `make suite NAME=sim`, which makes the build that can"
    );
    std::process::ExitCode::from(2)
}
