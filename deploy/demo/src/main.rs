//! `demo`: starts three nodes as an operator would, kills the leader under a load of mints, revokes
//! a token and suspends an agent. It then runs an isolated agent through a gateway. All figures
//! that it prints are measured, and its last line is `demo: ok` only if every check succeeded.
//!
//! Its arguments go to `chancery init`: `--key-token URI` keeps the root's key in an HSM.
//!
//! It uses the `chancery` binary in its own directory, and the SDK for the load. It stops all
//! processes that it started, and no others.

#![forbid(unsafe_code)]

mod agent;
mod chancery;
mod cluster;
mod failover;
mod load;
mod model;
mod refusals;
mod say;
mod story;

use std::{error::Error, process::ExitCode};

use tokio::signal::unix::{SignalKind, signal};

use crate::{chancery::Chancery, cluster::Cluster};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> ExitCode {
    let outcome = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(Into::into)
        .and_then(|runtime| runtime.block_on(demo()));
    match outcome {
        Ok(()) => {
            println!("demo: ok");
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("demo: failed: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo once in a temporary directory, which is kept on failure. A signal aborts it.
async fn demo() -> Outcome<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    let directory = tempfile::Builder::new()
        .prefix("chancery-demo-")
        .tempdir()?;
    let outcome = tokio::select! {
        outcome = run(directory.path()) => outcome,
        _ = terminate.recv() => Err("terminated".into()),
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = hang_up.recv() => Err("hung up".into()),
    };
    outcome.map_err(|error| {
        let kept = directory.keep();
        format!(
            "{error}\n  the nodes' logs are kept: {}/node-*/log",
            kept.display()
        )
        .into()
    })
}

async fn run(directory: &std::path::Path) -> Outcome<()> {
    let chancery = Chancery::beside_this(directory)?;
    say::title("Three nodes, each with its own keys");
    let mut cluster = Cluster::create(&chancery).await?;
    cluster.wait_until_settled().await?;
    say::result(
        "all nodes are ready: verifiers that cache the JWKS have had time to fetch every signing \
         key",
    );

    say::title("An agent's token: minted on one node, verified on the others");
    agent::register(&chancery).await?;
    agent::mint_and_verify(&chancery, &cluster).await?;

    say::title("The leader is killed under load");
    failover::run(&chancery, &mut cluster).await?;

    say::title("The killed node comes back");
    cluster.restart_killed().await?;

    say::title("A token is revoked: every node refuses it");
    refusals::after_revoking(&chancery, &cluster).await?;

    say::title("The agent is suspended: every node refuses its tokens, and mints no new ones");
    refusals::after_suspending(&chancery, &cluster).await?;

    story::run(&chancery).await
}
