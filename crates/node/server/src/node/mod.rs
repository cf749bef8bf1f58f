//! The lifecycle of a node, from startup to shutdown.
//!
//! ```text
//! keys, join bundle ─► runtimes ─► consensus ─► bootstrap (the first node, once)
//!                                      └─► signing keys, maintenance, listener, admin
//! stop ─► not ready ─► single-use tokens are used ─► listener drains ─► issuance log closed
//!      ─► signing key wiped and retired ─► consensus
//! ```

mod migration;
pub(crate) mod peer_names;
mod pool;
mod raft_priority;
mod running;
mod sealing;
pub(crate) mod serve_error;
mod services_ahead;
pub(crate) mod start;

use std::{future::Future, pin::Pin, sync::Arc};

use chancery_admission::InstalledNode;
use chancery_authority::MAX_NODES;
use chancery_machine::SystemClock;
use chancery_server_api::LocalCalls;
use chancery_server_minting::{
    signing_keys::SeedSource, status_lists::StatusLists, tokens::SingleUse,
};
use chancery_server_replica::feed::recent::Recent;
use tokio::runtime::{Builder, Runtime};
use tracing::{error, info};

use self::{
    raft_priority::RaftPriority, running::Running, serve_error::ServeError, start::Followers,
};
use crate::config::Config;

/// Runs a node until `shutdown` resolves, then drains it. A pool replica also returns once the
/// cluster removes it. The seeds of signing keys are drawn from the system's entropy.
///
/// # Errors
/// Every [`ServeError`]. After [`ServeError::Fatal`] the process has to end.
pub async fn serve(
    config: Config,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    serve_with_seed_source(config, start::seeds(), shutdown).await
}

/// As [`serve`], with seeds of its signing keys that the caller draws: a test that knows them
/// can look for the keys wherever they must not be.
///
/// # Errors
/// As [`serve`].
pub async fn serve_with_seed_source(
    config: Config,
    draw_seed: SeedSource,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    serve_boxed(config, draw_seed, Box::pin(shutdown)).await
}

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Creates the runtimes and runs the node. It is not generic, so that the node's code is compiled
/// once, in this crate.
fn serve_boxed(
    config: Config,
    draw_seed: SeedSource,
    shutdown: Boxed<'_, ()>,
) -> Boxed<'_, Result<(), ServeError>> {
    Box::pin(async move {
        config.validate()?;
        let installed = InstalledNode::load(&config.data_dir)?;
        migration::migrate(&config.data_dir, &installed).await?;
        let threads = Threads::start(&config)?;
        let outcome = run(&config, installed, draw_seed, &threads, shutdown).await;
        threads.api.shutdown_background();
        threads.reports.shutdown_background();
        threads.raft.shutdown_background();
        outcome
    })
}

/// Threads of the API's runtime that may block on the disk or on the look-up of a name: up to four
/// of them at a time read the audit log.
const API_BLOCKING: usize = 16;
/// Threads of Raft's runtime that may block: a snapshot to each of [`MAX_NODES`] occupies one
/// for as long as it lasts, and must not delay the syncs of the log.
const RAFT_BLOCKING: usize = 2 * MAX_NODES;
/// Threads that search the call log.
const REPORTS_BLOCKING: usize = 2;

/// A node's Tokio runtimes. They are separate so that a fully loaded API never delays a Raft
/// heartbeat, and so that mints never queue behind reports to the call log.
///
/// `reports` has half as many threads as `api`, at the same priority. If its priority were lower, a
/// saturated node would mint tokens faster than it could record them.
pub(crate) struct Threads {
    pub(crate) raft: Runtime,
    pub(crate) api: Runtime,
    pub(crate) reports: Runtime,
}

impl Threads {
    fn start(config: &Config) -> Result<Self, ServeError> {
        let mut raft = builder("raft", config.raft_threads, RAFT_BLOCKING);
        let priority = RaftPriority::observe(&mut raft, config.raft_threads);
        let report_threads = config.api_threads.div_ceil(2);
        let threads = Self {
            raft: build(raft)?,
            api: build(builder("api", config.api_threads, API_BLOCKING))?,
            reports: build(builder("reports", report_threads, REPORTS_BLOCKING))?,
        };
        let api = threads.api.handle().clone();
        threads.reports.spawn(priority.run(api));
        Ok(threads)
    }
}

fn builder(name: &'static str, threads: usize, blocking: usize) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(threads)
        .max_blocking_threads(blocking)
        .thread_name(name)
        .enable_all();
    builder
}

fn build(mut builder: Builder) -> Result<Runtime, ServeError> {
    builder.build().map_err(|source| ServeError::System {
        what: "threads",
        source,
    })
}

async fn run(
    config: &Config,
    installed: InstalledNode,
    draw_seed: SeedSource,
    threads: &Threads,
    shutdown: Boxed<'_, ()>,
) -> Result<(), ServeError> {
    let process = start::draw_process()?;
    let recent = Arc::new(Recent::default());
    let activity = Arc::default();
    let followers = Followers {
        status_lists: Arc::new(StatusLists::new(recent.clone())),
        calls: Arc::new(LocalCalls::new(process, Arc::clone(&activity))),
        activity,
        recent,
        subscriptions: Arc::default(),
        single_use: Arc::new(SingleUse::new(SystemClock)),
        keyring: Arc::default(),
        forwarded: Arc::default(),
        handover_requests: Arc::default(),
        previews: Arc::default(),
    };
    let (data, cluster_id) = (
        installed.data_directory(),
        installed.join_bundle().cluster_id,
    );
    services_ahead::persist(&followers.subscriptions.ahead, &data, cluster_id);
    let starting = start::consensus(config, &installed, process, &threads.raft, &followers);
    let consensus = starting.await?;
    let starting = Running::start(
        config, &installed, process, draw_seed, &consensus, followers, threads,
    );
    let running = match starting.await {
        Ok(running) => running,
        Err(error) => {
            consensus.shutdown().await;
            return Err(error);
        }
    };
    let removed = tokio::select! {
        () = shutdown => {
            info!("stopping");
            None
        }
        () = pool::retired(&consensus), if config.is_pooled => {
            info!("stopping, because the cluster is removing this replica");
            None
        }
        () = pool::diverged(&consensus), if config.is_pooled => {
            // It has no read lease, so it has nothing to drain, and cannot ask to be removed.
            running.drain(false).await?;
            consensus.shutdown().await;
            return Err(ServeError::Diverged);
        }
        removed = consensus.removed() => {
            error!(%removed, "the node is stopping permanently: it was removed from the cluster");
            Some(removed)
        }
        reason = consensus.fatal() => {
            error!(%reason, "the node is stopping: its state can no longer be trusted");
            return Err(ServeError::Fatal(reason.to_string()));
        }
        () = running.task_ended.cancelled() => {
            error!("the node is stopping: an essential background task has exited");
            return Err(ServeError::Fatal("an essential background task has exited".to_owned()));
        }
    };
    let drained = running.drain(config.is_pooled && removed.is_none()).await;
    // Skip this for a pool replica, which releases its leases earlier, before it hands over its
    // logs.
    if !config.is_pooled {
        consensus.release_leadership_and_leases().await;
    }
    consensus.shutdown().await;
    info!("stopped");
    removed.map_or(drained, |removed| Err(ServeError::Removed(removed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::ConfigError, traces::TraceSettings};
    use chancery_calls::CallLimits;
    use chancery_records::RecordLimits;

    #[tokio::test]
    async fn serve_rejects_an_invalid_config_that_was_built_in_code() {
        let config = Config {
            connection_max_age_seconds: 0,
            is_pooled: false,
            data_dir: "/nonexistent".into(),
            api_listen: ([127, 0, 0, 1], 0).into(),
            peer_listen: ([127, 0, 0, 1], 0).into(),
            admin_listen: ([0, 0, 0, 0], 0).into(),
            bundle_listen: None,
            api_threads: 1,
            raft_threads: 1,
            snapshot_every: 100,
            history_mib: 1,
            history_days: 1,
            drain_seconds: 0,
            service_share_percent: 25,
            shared_addresses: chancery_server_listener::caller::SharedAddresses::default(),
            kubernetes_server: "https://kubernetes.invalid".to_owned(),
            assertions_for_endpoints: true,
            kubernetes_token: "/nonexistent".into(),
            sealing_key: None,
            records: RecordLimits::default(),
            calls: CallLimits::default(),
            traces: TraceSettings::default(),
        };
        let outcome = serve(config, std::future::pending()).await;
        assert!(
            matches!(
                outcome,
                Err(ServeError::Config(ConfigError::AdminNotLoopback(_)))
            ),
            "{outcome:?}"
        );
    }
}
