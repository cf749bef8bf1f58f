//! The tasks of a node besides consensus, which are started in order and stopped in an order in
//! which nothing is lost.

use std::{future::Future, path::PathBuf, sync::Arc, time::Duration};

use chancery_admission::{AdmissionError, InstalledNode};
use chancery_authority::WhenBehind;
use chancery_calls::CALLS_DIRECTORY;
use chancery_consensus::Consensus;
use chancery_machine::SystemClock;
use chancery_records::{BootId, RECORDS_DIRECTORY, Records, RecordsError, WriterIdentity};
use chancery_server_activity::AgentsActivity;
use chancery_server_api::{
    Calls, Components, Handover, LogStore, bundle_routes,
    health::{self, Draining, EstablishedSigningKeys, NodeStatus},
    router,
};
use chancery_server_federation::{
    identity_providers::{KubernetesAccess, ProviderKeys, TokenReviewer},
    suspensions::{FederatedClusters, propagate_suspensions},
    trust_domains::{EndpointIdentity, refresh_bundles},
};
use chancery_server_listener::{
    caller::{Callers, OauthDrain, Quotas},
    listener::{Limits, Listener},
    rate_limit::Rates,
    scheduler::FairScheduler,
    tls,
};
use chancery_server_minting::{
    certificates::Certificates,
    checkpoint_key::CheckpointKey,
    log_heads::{LogHeads, Urgency},
    shared_key::{KeySchedule, SharedKeyManager},
    signing_keys::{SeedSource, Signer, SigningKeyCommands, SigningKeyManager},
    tokens::{Minter, SingleUse, throttle::Throttles},
};
use chancery_server_replica::{Replica, instance_renewal, maintenance, removals};
use tokio::{net::TcpListener, runtime::Runtime};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{error, info, warn};

use crate::{
    admin::{self, Admin},
    config::Config,
    metrics::{self, Gauges},
    node::{Threads, peer_names, pool, serve_error::ServeError, start::Followers},
    process::open_files,
    registry::{self, Principals},
    traces,
};

/// The timeout for each shutdown step that flushes the issuance log, its head or the call log.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(6);
/// How long the signing key manager may take to stop after the listener has drained, and the other
/// tasks after that.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The tasks besides consensus, and the means to stop them in order.
pub(crate) struct Running {
    consensus: Consensus,
    draining: Draining,
    stop_listener: CancellationToken,
    stop_issuer: CancellationToken,
    stop_rest: CancellationToken,
    /// Cancelled when a task has ended that should run as long as the node, perhaps by a panic:
    /// the node must not go on without it.
    pub(crate) task_ended: CancellationToken,
    listener: TaskTracker,
    signing_tasks: TaskTracker,
    rest: TaskTracker,
    records: Records,
    records_heads: Arc<LogHeads>,
    activity: Arc<AgentsActivity>,
    calls: Arc<Calls>,
    records_directory: PathBuf,
    single_use: Arc<SingleUse<SystemClock>>,
    handover: Arc<Handover>,

    oauth_drain: Arc<OauthDrain>,
}

/// What the steps of [`Running::start`] share.
struct Startup<'a> {
    config: &'a Config,
    installed: &'a InstalledNode,
    process: u64,
    followers: Followers,
    threads: &'a Threads,
}

/// Handles to the components that background tasks need. They are cloned before the router takes
/// ownership of `Components`.
struct Background {
    provider_keys: Arc<ProviderKeys>,
    certificates: Arc<Certificates>,
    federated_clusters: Arc<FederatedClusters>,
}

impl Background {
    fn of(components: &Components) -> Self {
        Self {
            provider_keys: components.provider_keys.clone(),
            certificates: components.certificates.clone(),
            federated_clusters: components.federated_clusters.clone(),
        }
    }
}

impl Running {
    pub(crate) async fn start(
        config: &Config,
        installed: &InstalledNode,
        process: u64,
        draw_seed: SeedSource,
        consensus: &Consensus,
        followers: Followers,
        threads: &Threads,
    ) -> Result<Self, ServeError> {
        let startup = Startup {
            config,
            installed,
            process,
            followers,
            threads,
        };
        let api = &threads.api;
        let scheduler = FairScheduler::new(config.api_threads);
        let mut running = Self::open_logs(&startup, consensus, &scheduler)?;
        let identity = tls::ServerIdentity::load(installed.server_identity_files())?;
        let (limits, bounds) = open_files::bounds(config.service_share_percent);
        let public = bind_public(config, &identity, limits).await?;
        let components = running.components(&startup, scheduler, bounds)?;
        running.oauth_drain = components.status.oauth_drain.clone();
        let admin = running.start_telemetry(&startup, &components)?;
        let (callers, status) = (components.callers.clone(), components.status.clone());
        running
            .serve_bundle(config, &components, callers.clone(), api)
            .await?;
        let background = Background::of(&components);
        let (routes, reporter) = router(components, admin::routes(admin.clone()))?;
        running.serve_admin(config, admin, api).await?;
        running.start_signing_keys(&startup, status.signer.clone(), draw_seed)?;
        running.start_background(&startup, background, &status, &callers);
        running.spawn(api, health::grpc::report(status, reporter));
        running.spawn(api, tls::follow_files(identity));
        let stop = running.stop_listener.clone();
        let listening = running.guarded(async move {
            let _drained = public.serve(routes, callers, stop).await;
        });
        running.listener.spawn_on(listening, api.handle());
        // Disable terminal prompts: keys that are reloaded from now on need their passphrase in a
        // file.
        chancery_keystore::disable_prompts();
        info!(api = %config.api_listen, peers = %config.peer_listen, "serving");
        Ok(running)
    }

    /// Opens the issuance log, the call log and the logs that removed nodes handed over.
    fn open_logs(
        startup: &Startup<'_>,
        consensus: &Consensus,
        scheduler: &FairScheduler,
    ) -> Result<Self, ServeError> {
        let (config, followers) = (startup.config, &startup.followers);
        let Threads { api, reports, .. } = startup.threads;
        let task_ended = CancellationToken::new();
        let records = start_records(config, startup.process, consensus, &task_ended)?;
        let records_heads = LogHeads::of(
            consensus.clone(),
            records.recorder().clone(),
            config.data_dir.join(RECORDS_DIRECTORY),
        );
        let name = &startup.installed.join_bundle().name;
        let directory = config.data_dir.join(CALLS_DIRECTORY);
        let node = (consensus.node(), name.to_string());
        let logs = LogStore::open(&config.data_dir, node.0, &config.records, &config.calls);
        let logs = Arc::new(logs.map_err(|source| ServeError::System {
            what: "access to `records/inherited` and `calls/inherited`",
            source,
        })?);
        let searches = reports.handle().clone();
        let opened = followers
            .calls
            .open(&directory, &config.calls, node, logs.clone(), searches);
        opened.map_err(|source| ServeError::System {
            what: "threads",
            source,
        })?;
        let replica = Replica {
            consensus: consensus.clone(),
        };
        let report_threads = reports.metrics().num_workers();
        let calls = Calls::new(
            replica.clone(),
            scheduler.clone(),
            report_threads,
            followers.calls.clone(),
        );
        let handover = Arc::new(Handover::new(replica.clone(), logs, api.handle().clone()));
        followers.handover_requests.serve(&handover);
        let running = Self {
            consensus: consensus.clone(),
            draining: Draining::default(),
            stop_listener: CancellationToken::new(),
            stop_issuer: CancellationToken::new(),
            stop_rest: CancellationToken::new(),
            task_ended,
            listener: TaskTracker::new(),
            signing_tasks: TaskTracker::new(),
            rest: TaskTracker::new(),
            records,
            records_heads: Arc::new(records_heads),
            activity: followers.activity.clone(),
            calls: Arc::new(calls),
            records_directory: config.data_dir.join(RECORDS_DIRECTORY),
            single_use: followers.single_use.clone(),
            handover,
            oauth_drain: Arc::default(),
        };
        Ok(running)
    }

    /// Builds the parts that the API's handlers use.
    fn components(
        &self,
        startup: &Startup<'_>,
        scheduler: FairScheduler,
        bounds: Quotas,
    ) -> Result<Components, ServeError> {
        let (config, followers, consensus) = (startup.config, &startup.followers, &self.consensus);
        let signer = Arc::new(Signer::default());
        let callers = Callers::new(
            Arc::new(Principals(
                consensus.clone(),
                followers.activity.clone(),
                followers.calls.clone(),
            )),
            Arc::new(SystemClock),
            bounds,
            config.shared_addresses.clone(),
            startup.process,
        );
        let status = NodeStatus {
            consensus: consensus.clone(),
            signer: signer.clone(),
            records: self.records.recorder().clone(),
            records_keep: Duration::from_secs(config.records.keep_seconds),
            draining: self.draining.clone(),
            algorithms: Default::default(),
            established_issuers: EstablishedSigningKeys::default(),
            oauth_drain: callers.oauth_drain().clone(),
        };
        // A new node, such as a pool's replica, must not delay commands that wait for verifiers.
        let since = match consensus.is_first_process() {
            true => chancery_revocation::BootTime(0),
            false => SystemClock::boot(),
        };
        (followers.subscriptions).serve(consensus.view().clone(), since);
        let kubernetes = Arc::new(KubernetesAccess {
            server: config.kubernetes_server.clone(),
            token_file: config.kubernetes_token.clone(),
        });
        Ok(Components {
            replica: Replica {
                consensus: consensus.clone(),
            },
            minter: Arc::new(Minter {
                view: consensus.view().clone(),
                directory: consensus.directory().clone(),
                signer,
                records: self.records.recorder().clone(),
                rates: Rates::new(SystemClock),
                throttles: Throttles::default(),
                single_use: followers.single_use.clone(),
                status_lists: followers.status_lists.clone(),
                clock: SystemClock,
            }),
            scheduler,
            callers,
            status,
            recent: followers.recent.clone(),
            subscriptions: followers.subscriptions.clone(),
            provider_keys: Arc::new(ProviderKeys::new(kubernetes.clone())),
            reviewer: TokenReviewer(kubernetes),
            assertions_for_endpoints: config.assertions_for_endpoints,
            federated_clusters: Arc::default(),
            certificates: Arc::new(Certificates::new(&config.data_dir, consensus)?),
            directory: config.data_dir.clone(),
            activity: followers.activity.clone(),
            calls: self.calls.clone(),
            handover: self.handover.clone(),
            previews: followers.previews.clone(),
            records_heads: self.records_heads.clone(),
            checkpoint_key: Arc::new(CheckpointKey::load(&config.data_dir)?),
            forwarded: followers.forwarded.clone(),
            runtime: startup.threads.api.handle().clone(),
            reports_runtime: startup.threads.reports.handle().clone(),
        })
    }

    /// Starts metrics, lookups of peers' names and traces. Returns the state of the admin routes.
    fn start_telemetry(
        &self,
        startup: &Startup<'_>,
        components: &Components,
    ) -> Result<Admin, ServeError> {
        let (config, api, consensus) = (startup.config, &startup.threads.api, &self.consensus);
        let name = &startup.installed.join_bundle().name;
        let prometheus = metrics::install()?;
        self.spawn(api, metrics::run_upkeep(prometheus.clone()));
        self.spawn(api, peer_names::keep_resolved(consensus.clone()));
        if let Some(exporter) = traces::install(&config.traces, name.as_str()) {
            let sending = exporter.run(self.stop_rest.clone());
            self.rest.spawn_on(sending, api.handle());
        }
        Ok(Admin {
            status: components.status.clone(),
            prometheus,
            gauges: Gauges {
                consensus: consensus.clone(),
                data_dir: config.data_dir.clone(),
                status: components.status.clone(),
                recent: components.recent.clone(),
                subscriptions: components.subscriptions.clone(),
                callers: components.callers.clone(),
            },
        })
    }

    fn start_signing_keys(
        &self,
        startup: &Startup<'_>,
        signer: Arc<Signer>,
        draw_seed: SeedSource,
    ) -> Result<(), ServeError> {
        let config = startup.config;
        let Threads { raft, .. } = startup.threads;
        let commands = || -> Result<_, AdmissionError> {
            Ok(SigningKeyCommands {
                consensus: self.consensus.clone(),
                peer_key: startup.installed.peer_signing_key()?,
                process: startup.process,
            })
        };
        let sealing = super::sealing::open(config)?;
        let shared = SharedKeyManager {
            commands: commands()?,
            signer: signer.clone(),
            keyring: startup.followers.keyring.clone(),
            draw_seed: draw_seed.clone(),
            sealing,
            schedule: KeySchedule::default(),
        };
        let shared = self.guarded(shared.run(self.stop_issuer.clone()));
        self.signing_tasks.spawn_on(shared, raft.handle());
        let manager = SigningKeyManager {
            commands: commands()?,
            signer,
            draw_seed,
            started: SystemClock::boot(),
        };
        let issuing = self.guarded(manager.run(self.stop_issuer.clone()));
        self.signing_tasks.spawn_on(issuing, raft.handle());
        Ok(())
    }

    /// Starts the tasks that maintain the state, the logs, federation and certificates.
    fn start_background(
        &self,
        startup: &Startup<'_>,
        parts: Background,
        status: &NodeStatus,
        callers: &Callers,
    ) {
        let Threads { raft, api, .. } = startup.threads;
        let (consensus, directory) = (&self.consensus, &self.records_directory);
        let local_calls = startup.followers.calls.clone();
        let status_lists = startup.followers.status_lists.clone();
        self.spawn(raft, maintenance::run(consensus.clone()));
        self.spawn(
            raft,
            removals::run(consensus.clone(), self.handover.clone()),
        );
        if startup.config.is_pooled {
            self.spawn(
                api,
                pool::follow_certificate(consensus.clone(), startup.config.data_dir.clone()),
            );
        }
        self.spawn(api, instance_renewal::run(consensus.clone()));
        self.spawn(api, self.records_heads.clone().run());
        self.spawn(api, self.calls.clone().run());
        let recorder = self.records.recorder().clone();
        let heads = self.records_heads.clone();
        self.spawn(api, self.handover.clone().run(recorder, heads, local_calls));
        let following = self.activity.clone().run(
            consensus.clone(),
            self.records.recorder().clone(),
            startup.process,
            directory.clone(),
        );
        self.spawn(api, following);
        let stopping = propagate_suspensions(
            consensus.clone(),
            status.signer.clone(),
            parts.provider_keys.clone(),
        );
        self.spawn(api, stopping);
        self.spawn(api, parts.provider_keys.run(consensus.clone()));
        let recalled = status_lists.run(directory.clone(), consensus.clone());
        self.spawn(api, recalled);
        self.spawn(
            api,
            refresh_bundles(
                consensus.clone(),
                parts.federated_clusters.has_new_key.clone(),
            ),
        );
        self.spawn(
            api,
            parts.certificates.run(directory.clone(), consensus.clone()),
        );
        self.spawn(
            api,
            registry::revalidate_streams(consensus.clone(), callers.clone()),
        );
        self.spawn(
            api,
            status.established_issuers.clone().run(consensus.clone()),
        );
    }

    /// Spawns an essential background task, which is cancelled at shutdown. If it ends earlier, the
    /// node stops.
    fn spawn(&self, runtime: &Runtime, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop_rest.clone();
        let until_stopped = self.guarded(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
        self.rest.spawn_on(until_stopped, runtime.handle());
    }

    /// `task`, whose end cancels [`task_ended`](Self::task_ended), even if it panics.
    fn guarded(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> impl Future<Output = ()> + Send + 'static {
        let guard = self.task_ended.clone().drop_guard();
        async move {
            let _guard = guard;
            task.await;
        }
    }

    async fn serve_admin(
        &self,
        config: &Config,
        admin: Admin,
        api: &Runtime,
    ) -> Result<(), ServeError> {
        let address = config.admin_listen;
        let listener = TcpListener::bind(address)
            .await
            .map_err(|source| ServeError::Listen {
                key: "admin_listen",
                address,
                source,
            })?;
        let stop = self.stop_rest.clone();
        self.rest.spawn_on(
            async move {
                if let Err(error) = admin::serve(listener, admin, stop).await {
                    error!(%error, "the admin listener failed");
                }
            },
            api.handle(),
        );
        Ok(())
    }

    /// Serves this trust domain's bundle by the profile `https_spiffe`, if the configuration says
    /// where.
    async fn serve_bundle(
        &self,
        config: &Config,
        components: &Components,
        callers: Callers,
        api: &Runtime,
    ) -> Result<(), ServeError> {
        let Some(address) = config.bundle_listen else {
            return Ok(());
        };
        let identity = Arc::new(EndpointIdentity::default());
        let limits = Limits {
            drain: Duration::from_secs(config.drain_seconds),
            ..Limits::low_traffic()
        };
        let tls = tls::ServerTls::new(identity.clone())?;
        let listener = Listener::bind(address, tls, limits).await;
        let listener = listener.map_err(|source| ServeError::Listen {
            key: "bundle_listen",
            address,
            source,
        })?;
        let (consensus, certificates) = (
            components.replica.consensus.clone(),
            components.certificates.clone(),
        );
        let routes = tonic::service::Routes::from(bundle_routes(consensus.clone()));
        self.spawn(api, identity.run(consensus, certificates));
        let stop = self.stop_listener.clone();
        let serving = self.guarded(async move {
            let _drained = listener.serve(routes, callers, stop).await;
        });
        self.listener.spawn_on(serving, api.handle());
        Ok(())
    }

    /// Shuts down in an order that loses nothing: new callers go elsewhere, calls in progress
    /// finish and their records are written, and then the signing key is wiped. If `leaves` is
    /// true, the node also leaves its replica pool.
    pub(crate) async fn drain(self, leaves: bool) -> Result<(), ServeError> {
        self.draining.begin();
        if leaves {
            tokio::time::sleep(self.oauth_drain.request()).await;
        }
        // Wait for outstanding single-use tokens, which live at most 30 seconds and are invalid
        // once this process exits.
        self.single_use.settled().await;
        self.stop_listener.cancel();
        self.listener.close();
        self.listener.wait().await;
        let recorder = self.records.recorder().clone();
        let close_calls = async {
            close_log("call log", self.calls.close()).await;
            (self.activity)
                .close(&self.consensus, &recorder, &self.records_directory)
                .await;
        };
        let mut left = Ok(());
        if leaves {
            // Flush the call log and the activity statistics before leaving. `pool::leave`
            // finalizes the issuance log and hands it to the voters, and nothing that this node
            // sends afterwards reaches them.
            close_calls.await;
            left = pool::leave(&self.consensus, &*self.handover)
                .await
                .and_then(|()| match self.handover.has_lost_records() {
                    true => Err("its last records could not be written, and are lost".to_owned()),
                    false => Ok(()),
                })
                .map_err(ServeError::NotHandedOver);
            close_log("issuance log", self.records.close()).await;
        } else {
            close_log("issuance log", self.records.close()).await;
            let noting =
                tokio::time::timeout(RECORDS_TIMEOUT, self.records_heads.note(Urgency::Awaited));
            if let Ok(Err(why)) | Err(why) = noting.await.map_err(|late| late.to_string()) {
                warn!(
                    why,
                    "the issuance log's latest hash could not be committed to the Raft log before \
                 shutdown; the node will commit it after the next start"
                );
            }
            close_calls.await;
        }
        self.stop_issuer.cancel();
        self.signing_tasks.close();
        // These tasks may wait for a leader. A key that is not retired now is retired later.
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.signing_tasks.wait()).await;
        self.stop_rest.cancel();
        self.rest.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.rest.wait()).await;
        left
    }
}

/// Waits for a log to close, but not for a disk that hangs.
async fn close_log(log: &str, closing: impl Future<Output = ()>) {
    if tokio::time::timeout(RECORDS_TIMEOUT, closing)
        .await
        .is_err()
    {
        warn!("the {log} did not close in time, so its last records may be lost");
    }
}

/// Starts the issuance log's writer, and tells it which signing keys the node's previous process
/// may have used. Call it before the node mints.
fn start_records(
    config: &Config,
    process: u64,
    consensus: &Consensus,
    task_ended: &CancellationToken,
) -> Result<Records, RecordsError> {
    let node = consensus.node();
    let author = WriterIdentity {
        node,
        cluster_id: consensus.view().cluster_id(),
        process,
        boot: BootId::current(),
    };
    let signing_keys_of = |previous: Option<u64>| {
        consensus.read_state(|state| {
            let signing_keys = state.signing_keys_of(node);
            let is_previous = |opened_by: u64| match previous {
                Some(previous) => opened_by == previous,
                None => opened_by != process,
            };
            let own = signing_keys.filter(|signing_key| {
                signing_key.is_persistent() || is_previous(signing_key.process)
            });
            let has_run = state
                .node(node)
                .is_some_and(|it| it.newest_signing_key.is_some());
            let shared = (state.signing_keys())
                .filter(|signing_key| has_run && signing_key.release().is_some());
            own.chain(shared)
                .map(|signing_key| signing_key.number)
                .collect()
        })
    };
    let records = chancery_records::start(
        &config.data_dir.join(RECORDS_DIRECTORY),
        &config.records,
        config.api_threads,
        author,
        &signing_keys_of,
        task_ended.clone().drop_guard(),
    )?;
    let settings = consensus.directory().settings();
    if settings.is_some_and(|settings| settings.records_when_behind == WhenBehind::Drop) {
        records.recorder().expect_drops();
    }
    Ok(records)
}

async fn bind_public(
    config: &Config,
    identity: &Arc<tls::ServerIdentity>,
    limits: Limits,
) -> Result<Listener, ServeError> {
    let address = config.api_listen;
    let limits = Limits {
        drain: Duration::from_secs(config.drain_seconds),
        max_age: Some(Duration::from_secs(config.connection_max_age_seconds))
            .filter(|it| !it.is_zero()),
        ..limits
    };
    Listener::bind(address, tls::ServerTls::new(identity.clone())?, limits)
        .await
        .map_err(|source| ServeError::Listen {
            key: "api_listen",
            address,
            source,
        })
}
