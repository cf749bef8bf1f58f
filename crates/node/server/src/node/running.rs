//! The tasks of a node besides consensus, which are started in order and stopped in an order in
//! which nothing is lost.

use std::{future::Future, path::PathBuf, sync::Arc, time::Duration};

use chancery_admission::{AdmissionError, InstalledNode};
use chancery_authority::{State, WhenBehind};
use chancery_calls::CALLS_DIRECTORY;
use chancery_consensus::Consensus;
use chancery_machine::SystemClock;
use chancery_records::{
    BootId, RECORDS_DIRECTORY, Recorder, Records, RecordsError, WriterIdentity,
};
use chancery_server_activity::AgentsActivity;
use chancery_server_api::{
    Calls, Components, Handover, LogStore, bundle_routes,
    health::{self, Draining, EstablishedIssuers, NodeStatus},
    router,
};
use chancery_server_federation::{
    identity_providers::{KubernetesAccess, ProviderKeys, TokenReviewer},
    suspensions::{FederatedClusters, propagate_suspensions},
    trust_domains::{EndpointIdentity, refresh_bundles},
};
use chancery_server_listener::{
    caller::Callers,
    listener::{Limits, Listener},
    rate_limit::Rates,
    scheduler::FairScheduler,
    tls,
};
use chancery_server_minting::{
    certificates::Certificates,
    checkpoint_key::CheckpointKey,
    log_heads::{LogHeads, Urgency},
    persistent_keys::{PersistentIssuers, Sealing},
    signing_keys::{IssuerCommands, IssuerManager, SeedSource, Signer},
    tokens::{Minter, SingleUse, throttle::Throttles},
};
use chancery_server_replica::{Replica, instance_renewal, maintenance};
use tokio::{net::TcpListener, runtime::Runtime};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{error, info, warn};

use crate::{
    admin::{self, Admin},
    config::Config,
    metrics::{self, Gauges},
    node::{
        Threads, peer_names,
        serve_error::ServeError,
        start::{self, Followers},
    },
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
    issuer: TaskTracker,
    rest: TaskTracker,
    records: Records,
    records_heads: Arc<LogHeads>,
    activity: Arc<AgentsActivity>,
    calls: Arc<Calls>,
    records_directory: PathBuf,
    single_use: Arc<SingleUse<SystemClock>>,
}

impl Running {
    pub(crate) async fn start(
        config: &Config,
        installed: &InstalledNode,
        process: u64,
        draw_seed: SeedSource,
        consensus: &Consensus,
        Followers {
            recent,
            subscriptions,
            single_use,
            status_lists,
            activity,
            escrow,
            forwarded,
            calls: local_calls,
            handover_requests,
            previews,
        }: Followers,
        Threads { raft, api, reports }: &Threads,
    ) -> Result<Self, ServeError> {
        let task_ended = CancellationToken::new();
        let records = start_records(config, process, consensus, &task_ended)?;
        let records_heads = LogHeads::of(
            consensus.clone(),
            records.recorder().clone(),
            config.data_dir.join(RECORDS_DIRECTORY),
        );
        let name = &installed.admission().name;
        let directory = config.data_dir.join(CALLS_DIRECTORY);
        let node = (consensus.node(), name.to_string());
        let logs = LogStore::open(&config.data_dir, node.0, &config.records, &config.calls);
        let logs = Arc::new(logs.map_err(|source| ServeError::System {
            what: "access to `records/inherited` and `calls/inherited`",
            source,
        })?);
        let searches = reports.handle().clone();
        let opened = local_calls.open(&directory, &config.calls, node, logs.clone(), searches);
        opened.map_err(|source| ServeError::System {
            what: "threads",
            source,
        })?;
        let scheduler = FairScheduler::new(config.api_threads);
        let replica = Replica {
            consensus: consensus.clone(),
        };
        let report_threads = reports.metrics().num_workers();
        let calls = Calls::new(
            replica.clone(),
            scheduler.clone(),
            report_threads,
            local_calls.clone(),
        );
        let handover = Arc::new(Handover::new(replica.clone(), logs, api.handle().clone()));
        handover_requests.serve(&handover);
        let running = Self {
            consensus: consensus.clone(),
            draining: Draining::default(),
            stop_listener: CancellationToken::new(),
            stop_issuer: CancellationToken::new(),
            stop_rest: CancellationToken::new(),
            task_ended,
            listener: TaskTracker::new(),
            issuer: TaskTracker::new(),
            rest: TaskTracker::new(),
            records,
            records_heads: Arc::new(records_heads),
            activity: activity.clone(),
            calls: Arc::new(calls),
            records_directory: config.data_dir.join(RECORDS_DIRECTORY),
            single_use: single_use.clone(),
        };
        let signer = Arc::new(Signer::default());
        let stops_signer = signer.clone();
        let status = NodeStatus {
            consensus: consensus.clone(),
            signer: signer.clone(),
            records: running.records.recorder().clone(),
            records_keep: Duration::from_secs(config.records.keep_seconds),
            draining: running.draining.clone(),
            established_issuers: EstablishedIssuers::default(),
        };
        let identity = tls::ServerIdentity::load(installed.server_identity_files())?;
        let (limits, bounds) = open_files::bounds(config.service_share_percent);
        let public = bind_public(config, &identity, limits).await?;
        let callers = Callers::new(
            Arc::new(Principals(
                consensus.clone(),
                activity.clone(),
                local_calls.clone(),
            )),
            Arc::new(SystemClock),
            bounds,
            process,
        );
        subscriptions.serve(consensus.view().clone(), SystemClock::boot());
        let kubernetes = Arc::new(KubernetesAccess {
            server: config.kubernetes_server.clone(),
            token_file: config.kubernetes_token.clone(),
        });
        let provider_keys = Arc::new(ProviderKeys::new(kubernetes.clone()));
        let records_directory = config.data_dir.join(RECORDS_DIRECTORY);
        let certificates = Arc::new(Certificates::new(&config.data_dir, consensus)?);
        let federated_clusters = Arc::new(FederatedClusters::default());
        let has_new_key = federated_clusters.has_new_key.clone();
        let components = Components {
            replica,
            minter: Arc::new(Minter {
                view: consensus.view().clone(),
                directory: consensus.directory().clone(),
                signer: signer.clone(),
                records: running.records.recorder().clone(),
                rates: Rates::new(SystemClock),
                throttles: Throttles::default(),
                single_use: single_use.clone(),
                status_lists: status_lists.clone(),
                clock: SystemClock,
            }),
            scheduler,
            callers: callers.clone(),
            status: status.clone(),
            recent: recent.clone(),
            subscriptions: subscriptions.clone(),
            provider_keys: provider_keys.clone(),
            reviewer: TokenReviewer(kubernetes),
            assertions_for_endpoints: config.assertions_for_endpoints,
            federated_clusters,
            certificates: certificates.clone(),
            directory: config.data_dir.clone(),
            activity,
            calls: running.calls.clone(),
            handover: handover.clone(),
            previews,
            records_heads: running.records_heads.clone(),
            checkpoint_key: CheckpointKey::load(&config.data_dir)?,
            forwarded,
            runtime: api.handle().clone(),
            reports_runtime: reports.handle().clone(),
        };
        let prometheus = metrics::install()?;
        running.spawn(api, metrics::run_upkeep(prometheus.clone()));
        running.spawn(api, peer_names::keep_resolved(consensus.clone()));
        if let Some(exporter) = traces::install(&config.traces, name.as_str()) {
            let sending = exporter.run(running.stop_rest.clone());
            running.rest.spawn_on(sending, api.handle());
        }
        let admin = Admin {
            status: status.clone(),
            prometheus,
            gauges: Gauges {
                consensus: consensus.clone(),
                data_dir: config.data_dir.clone(),
                status: status.clone(),
                recent,
                subscriptions,
                callers: callers.clone(),
            },
        };
        running
            .serve_bundle(config, &components, callers.clone(), api)
            .await?;
        let (routes, reporter) = router(components, admin::routes(admin.clone()))?;
        running.serve_admin(config, admin, api).await?;

        let commands = || -> Result<_, AdmissionError> {
            Ok(IssuerCommands {
                consensus: consensus.clone(),
                peer_key: installed.peer_signing_key()?,
                process,
            })
        };
        let sealing = Sealing {
            data_dir: config.data_dir.clone(),
            outside_key: config.sealing_key()?,
        };
        let seeds = start::seeds();
        let lasting = PersistentIssuers::new(commands()?, signer.clone(), escrow, seeds, sealing);
        let lasting = running.guarded(lasting.run(running.stop_issuer.clone()));
        running.issuer.spawn_on(lasting, api.handle());
        let manager = IssuerManager {
            commands: commands()?,
            signer,
            draw_seed,
            started: SystemClock::boot(),
        };
        let issuing = running.guarded(manager.run(running.stop_issuer.clone()));
        running.issuer.spawn_on(issuing, raft.handle());
        running.spawn(raft, maintenance::run(consensus.clone()));
        running.spawn(api, instance_renewal::run(consensus.clone()));
        running.spawn(api, running.records_heads.clone().run());
        running.spawn(api, running.calls.clone().run());
        let recorder = running.records.recorder().clone();
        let heads = running.records_heads.clone();
        running.spawn(api, handover.run(recorder.clone(), heads, local_calls));
        running.spawn(api, follow_cluster_version(consensus.clone(), recorder));
        let following = running.activity.clone().run(
            consensus.clone(),
            running.records.recorder().clone(),
            process,
            running.records_directory.clone(),
        );
        running.spawn(api, following);
        let stopping =
            propagate_suspensions(consensus.clone(), stops_signer, provider_keys.clone());
        running.spawn(api, stopping);
        running.spawn(api, provider_keys.run(consensus.clone()));
        let recalled = status_lists.run(records_directory.clone(), consensus.clone());
        running.spawn(api, recalled);
        running.spawn(api, refresh_bundles(consensus.clone(), has_new_key));
        running.spawn(api, certificates.run(records_directory, consensus.clone()));
        running.spawn(
            api,
            registry::revalidate_streams(consensus.clone(), callers.clone()),
        );
        running.spawn(
            api,
            status.established_issuers.clone().run(consensus.clone()),
        );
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
        let tls = tls::server_config(identity.clone())?;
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

    /// Stops in an order in which nothing is lost: new callers go elsewhere, calls in progress
    /// finish and their records are written, then the key is wiped.
    pub(crate) async fn drain(self) {
        self.draining.begin();
        // Wait for outstanding single-use tokens, which live at most 30 seconds and are invalid
        // once this process exits.
        self.single_use.settled().await;
        self.stop_listener.cancel();
        self.listener.close();
        self.listener.wait().await;
        let recorder = self.records.recorder().clone();
        let _ = tokio::time::timeout(RECORDS_TIMEOUT, self.records.close()).await;
        let noting =
            tokio::time::timeout(RECORDS_TIMEOUT, self.records_heads.note(Urgency::Awaited));
        if let Ok(Err(why)) | Err(why) = noting.await.map_err(|late| late.to_string()) {
            warn!(
                why,
                "the issuance log's latest hash could not be committed to the Raft log before \
                 shutdown; the node will commit it after the next start"
            );
        }
        let _ = tokio::time::timeout(RECORDS_TIMEOUT, self.calls.close()).await;
        (self.activity)
            .close(&self.consensus, &recorder, &self.records_directory)
            .await;
        self.stop_issuer.cancel();
        self.issuer.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.issuer.wait()).await;
        self.stop_rest.cancel();
        self.rest.close();
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.rest.wait()).await;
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
        lineage: consensus.view().lineage(),
        process,
        boot: BootId::current(),
        cluster_version: consensus.read_state(State::version),
    };
    let issuers_of = |former: Option<u64>| {
        consensus.read_state(|state| {
            let issuers = state.issuers_of(node);
            let is_former = |opened_by: u64| match former {
                Some(former) => opened_by == former,
                None => opened_by != process,
            };
            let of_former =
                issuers.filter(|issuer| issuer.is_lasting() || is_former(issuer.process));
            of_former.map(|issuer| issuer.number).collect()
        })
    };
    let records = chancery_records::start(
        &config.data_dir.join(RECORDS_DIRECTORY),
        &config.records,
        config.api_threads,
        author,
        &issuers_of,
        task_ended.clone().drop_guard(),
    )?;
    let settings = consensus.directory().settings();
    if settings.is_some_and(|settings| settings.records_when_behind == WhenBehind::Drop) {
        records.recorder().expect_drops();
    }
    Ok(records)
}

/// Tells the recorder when the cluster version allows a newer format. Never returns.
async fn follow_cluster_version(consensus: Consensus, recorder: Arc<Recorder>) {
    while !recorder.has_newest_format() {
        let (version, revision) = consensus.read_state(|state| (state.version(), state.revision()));
        recorder.set_cluster_version(version);
        consensus.wait_past(revision).await;
    }
    std::future::pending().await
}

async fn bind_public(
    config: &Config,
    identity: &Arc<tls::ServerIdentity>,
    limits: Limits,
) -> Result<Listener, ServeError> {
    let address = config.api_listen;
    let limits = Limits {
        drain: Duration::from_secs(config.drain_seconds),
        ..limits
    };
    Listener::bind(address, tls::server_config(identity.clone())?, limits)
        .await
        .map_err(|source| ServeError::Listen {
            key: "api_listen",
            address,
            source,
        })
}
