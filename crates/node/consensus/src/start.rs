//! Starts a node's consensus: first the data directory, then the state in it and Raft on both,
//! and last the listener for peers, so that no peer reaches a node that is half started.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use chancery_authority::Settings;
use chancery_credential::{NodeNumber, Revision};
use chancery_revocation::View;
use chancery_storage::{DataDirectory, LogStore as Log, Reached, StateStore, completion};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinHandle,
};

use crate::{
    codec::{decode_entry, encode_log_id},
    comparison::Comparison,
    consensus::{Consensus, Inner, Running, Shared, TaskGuard},
    disk_space::DiskMonitor,
    disk_work::run_blocking,
    election_backoff::ElectionBackoff,
    enforcement::{EnforcementClient, Enforcer, Process, Reporter},
    error::StartError,
    heartbeats::Heartbeats,
    history::Readers,
    leadership::Leadership,
    log_store::{FirstHeld, LogStore},
    membership::{Members, departure::Departures},
    options::{Options, Timing, default_tick, raft_config},
    peer_record::PeerRecord,
    peer_service::{serve::serve, service::Peers},
    peers::{
        book::PeerBook,
        copy_detection::{has_run_elsewhere, resolve_members, runs_elsewhere},
        dialer::Dialer,
        introduction::Introduction,
        voters::VoterConnections,
    },
    precedence::Budget,
    precheck::Precheck,
    propose::{Appender, Forwarder, LeaderLogTime, Proposer},
    published::Published,
    raft::{Raft, StoredMembership},
    read_lease::ReadLeases,
    release::{Hold, Released, pair},
    replication::network::Networks,
    skew::Skew,
    state_machine::{Loaded, StateMachine, load},
    versions::Versions,
};

/// The open data directory, and the state that was loaded from it.
struct Opened {
    log: Log,
    store: StateStore,
    directory: DataDirectory,
    published: Arc<Published>,
    hold: Hold,
}

impl Consensus {
    /// Opens the data directory, loads the state, and takes part in the cluster.
    /// Everything runs on the runtime that this is called on.
    ///
    /// # Errors
    /// [`StartError`]: whose fault it is and what to do.
    pub fn start(options: Options) -> BoxFuture<'static, Result<Self, StartError>> {
        async move {
            let (hold, released) = pair();
            let opened = open(&options, hold).await?;
            purge_older_entries(&opened).await?;
            let membership = opened.published.position.read().membership.clone();
            check_own_key(&options, &membership)?;
            check_not_running(&options, &membership).await?;
            let networks = networks(&options, &opened, membership);
            check_not_outdated(&options, &opened, &networks.dialer).await?;
            let raft = build_raft(&options, &opened, networks.clone()).await?;
            let inner = Assembly::new(options, opened, networks, raft).run(released)?;
            Ok(Self {
                inner: Shared::new(inner),
            })
        }
        .boxed()
    }
}

/// The values that the node's consensus components share, collected while they are built at
/// startup.
struct Assembly {
    options: Options,
    opened: Opened,
    networks: Networks,
    raft: Raft,
    leadership: Arc<Leadership>,
    skew: Arc<Skew>,
    room: Arc<DiskMonitor>,
    versions: Arc<Versions>,
}

impl Assembly {
    fn new(options: Options, opened: Opened, networks: Networks, raft: Raft) -> Self {
        let leadership = Leadership::new(networks.own, raft.clone(), networks.clone());
        networks.book.follow(raft.metrics());
        networks.book.remember(opened.published.clone());
        Self {
            leadership: Arc::new(leadership),
            skew: Arc::default(),
            room: Arc::new(DiskMonitor::new(options.directory.clone())),
            versions: Arc::default(),
            options,
            opened,
            networks,
            raft,
        }
    }

    /// Builds the components, and starts Raft and their tasks.
    fn run(mut self, released: Released) -> Result<Inner, StartError> {
        let enforcement = self.enforcer();
        let reporter = self.reporter(&enforcement);
        let read_leases = self.read_leases(&enforcement);
        let (appender, appending) = Appender::new(self.raft.clone(), self.options.clocks.clone());
        let (forwarder, forwarding) = Forwarder::new(self.options.clocks.clone());
        let proposer = self.proposer(&read_leases, appender, forwarder);
        let members = self.members();
        let introduction = self.introduction(&read_leases);
        let peers = self.peers(&read_leases, &proposer, &reporter, &members);
        let (transport, stopping) = (
            self.options.transport.clone(),
            self.networks.stopping.subscribe(),
        );
        let server = serve(peers, &self.options.peer, transport, stopping)?;
        self.raft.run();
        let task_ended = watch::Sender::new(false);
        let reached = self.opened.directory.reached();
        let recording = record_applied_revision(self.opened.published.clone(), reached.clone());
        let tasks = vec![
            spawn_guarded(&task_ended, server),
            spawn_guarded(&task_ended, appending),
            spawn_guarded(&task_ended, forwarding),
            spawn_guarded(&task_ended, read_leases.clone().run()),
            spawn_guarded(&task_ended, reporter.clone().run()),
            spawn_guarded(&task_ended, enforcement.clone().begin_each_term()),
            spawn_guarded(&task_ended, introduction.run()),
            spawn_guarded(&task_ended, members.connections.clone().run()),
            spawn_guarded(&task_ended, members.clone().complete_joint_changes()),
            spawn_guarded(&task_ended, members.clone().step_down_when_unfit()),
            spawn_guarded(
                &task_ended,
                members.clone().forget_departed(read_leases.clone()),
            ),
            spawn_guarded(&task_ended, members.heartbeats.clone().run()),
            spawn_guarded(&task_ended, self.room.watch()),
            spawn_guarded(&task_ended, recording),
        ];
        Ok(Inner {
            node: self.networks.own,
            peer_public_key: self.options.peer.spki().to_vec(),
            raft: self.raft,
            published: self.opened.published,
            read_leases,
            proposer,
            members,
            reporter,
            enforcement_client: EnforcementClient {
                own: self.networks.own,
                enforcement,
                book: self.networks.book,
                dialer: self.networks.dialer.clone(),
            },
            history: Mutex::new(Some((self.opened.store, self.opened.hold))),
            readers: Readers::default(),
            history_bounds: self.options.history,
            dialer: self.networks.dialer,
            failure: self.opened.directory.failure().clone(),
            reached,
            log: self.opened.log.gauge(),
            transfers: self.networks.transfers,
            stopping: self.networks.stopping,
            task_ended,
            running: Mutex::new(Some(Running { tasks, released })),
        })
    }

    fn enforcer(&self) -> Arc<Enforcer> {
        Arc::new(Enforcer {
            own: self.networks.own,
            process: process(&self.options, &self.opened),
            raft: self.raft.clone(),
            published: self.opened.published.clone(),
            clocks: self.options.clocks.clone(),
            verifiers: self.options.verifiers.clone(),
            awaited: self.networks.awaited.clone(),
            ledger: Mutex::default(),
            ahead: Mutex::default(),
            reported: watch::Sender::default(),
        })
    }

    fn reporter(&self, enforcement: &Arc<Enforcer>) -> Arc<Reporter> {
        Arc::new(Reporter {
            own: self.networks.own,
            enforcement: enforcement.clone(),
            book: self.networks.book.clone(),
            dialer: self.networks.dialer.clone(),
            wanted: watch::Sender::new(Revision(0)),
        })
    }

    fn read_leases(&self, enforcement: &Arc<Enforcer>) -> Arc<ReadLeases> {
        Arc::new(ReadLeases {
            own: self.networks.own,
            enforcement: enforcement.clone(),
            raft: self.raft.clone(),
            leadership: self.leadership.clone(),
            published: self.opened.published.clone(),
            book: self.networks.book.clone(),
            dialer: self.networks.dialer.clone(),
            clocks: self.options.clocks.clone(),
            skew: self.skew.clone(),
            room: self.room.clone(),
            versions: self.versions.clone(),
            comparison: Comparison::default(),
            compare_at: Mutex::new(None),
            default_tick: default_tick(self.options.timing),
            proved: watch::Sender::new(None),
            current_tick: watch::Sender::new(Duration::ZERO),
            requested: Arc::default(),
            awaited: Arc::default(),
            last_failure: Mutex::new(None),
            granted: Mutex::default(),
            diverged_since: Mutex::new(None),
            greatest_read_index: AtomicU64::new(0),
            leaders_refused: AtomicU64::new(0),
            withdrawn: AtomicBool::new(false),
        })
    }

    fn proposer(
        &self,
        read_leases: &Arc<ReadLeases>,
        appender: Appender,
        forwarder: Forwarder,
    ) -> Arc<Proposer> {
        Arc::new(Proposer {
            own: self.networks.own,
            raft: self.raft.clone(),
            published: self.opened.published.clone(),
            book: self.networks.book.clone(),
            dialer: self.networks.dialer.clone(),
            clocks: self.options.clocks.clone(),
            entropy: self.options.entropy.clone(),
            skew: self.skew.clone(),
            precheck: Precheck::new(self.opened.published.clone(), read_leases.clone()),
            awaited: self.networks.awaited.clone(),
            leadership: self.leadership.clone(),
            budget: Budget::default(),
            appender,
            forwarder,
            counted: LeaderLogTime::default(),
            room: self.room.clone(),
            versions: self.versions.clone(),
        })
    }

    fn members(&self) -> Arc<Members> {
        let heartbeats = Heartbeats::new(
            self.networks.own,
            self.raft.clone(),
            self.opened.published.clone(),
            self.options.timing.heartbeat_ms,
            self.networks.is_silent.clone(),
        );
        Arc::new(Members {
            own: self.networks.own,
            raft: self.raft.clone(),
            leadership: self.leadership.clone(),
            published: self.opened.published.clone(),
            book: self.networks.book.clone(),
            dialer: self.networks.dialer.clone(),
            clocks: self.options.clocks.clone(),
            turn: tokio::sync::Mutex::new(()),
            transferred: Mutex::default(),
            departures: Departures::default(),
            skew: self.skew.clone(),
            flushed: self.opened.log.flushed().clone(),
            heartbeats: Arc::new(heartbeats),
            connections: self.voter_connections(),
        })
    }

    fn voter_connections(&self) -> VoterConnections {
        VoterConnections {
            own: self.networks.own,
            raft: self.raft.clone(),
            book: self.networks.book.clone(),
            dialer: self.networks.dialer.clone(),
        }
    }

    fn introduction(&self, read_leases: &ReadLeases) -> Introduction {
        Introduction {
            own: self.networks.own,
            book: self.networks.book.clone(),
            dialer: self.networks.dialer.clone(),
            proved: read_leases.proved.subscribe(),
        }
    }

    /// Builds the service that answers other nodes. Moves the message handlers out of
    /// `self.options`.
    fn peers(
        &mut self,
        read_leases: &Arc<ReadLeases>,
        proposer: &Arc<Proposer>,
        reporter: &Arc<Reporter>,
        members: &Arc<Members>,
    ) -> Peers {
        Peers {
            raft: self.raft.clone(),
            book: self.networks.book.clone(),
            store: self.opened.store.clone(),
            flushed: self.opened.log.flushed().clone(),
            read_leases: read_leases.clone(),
            proposer: proposer.clone(),
            enforcement: reporter.enforcement.clone(),
            reporter: reporter.clone(),
            election_backoff: self.networks.election_backoff.clone(),
            asking: Arc::default(),
            members: members.clone(),
            receiving: Arc::new(Semaphore::new(1)),
            transfers: self.networks.transfers.clone(),
            handlers: std::mem::take(&mut self.options.handlers),
            _hold: self.opened.hold.clone(),
        }
    }
}

/// Checks that no other process answers as this node at its address.
async fn check_not_running(
    options: &Options,
    membership: &StoredMembership,
) -> Result<(), StartError> {
    let node = options.identity.node;
    let members = Vec::from_iter(membership.nodes().map(|(_, record)| record));
    resolve_members(&*options.transport, &members).await;
    if let Some(record) = membership.get_node(&node.0) {
        let address = &record.peer_address;
        if runs_elsewhere(&options.peer, &*options.transport, address).await {
            return Err(StartError::RunsElsewhere(node, address.clone()));
        }
    }
    Ok(())
}

/// Checks that the data directory is not an outdated copy. If a peer has seen a later run of this
/// node, marks the directory as outdated and fails.
async fn check_not_outdated(
    options: &Options,
    opened: &Opened,
    dialer: &Arc<Dialer>,
) -> Result<(), StartError> {
    let (node, process) = (options.identity.node, process(options, opened));
    let peers = known_peers(&opened.published, node);
    let last = opened.log.last_index();
    let last = last.unwrap_or(0).max(opened.published.revision().0);
    if has_run_elsewhere(peers.into_iter(), dialer, node, process, last).await {
        opened.directory.mark_outdated()?;
        let path = opened.directory.path().to_owned();
        let node = node.0;
        return Err(chancery_storage::Error::Outdated { path, node }.into());
    }
    Ok(())
}

fn process(options: &Options, opened: &Opened) -> Process {
    Process {
        incarnation: options.identity.incarnation,
        start: opened.directory.start(),
        random: options.process,
    }
}

fn networks(options: &Options, opened: &Opened, membership: StoredMembership) -> Networks {
    Networks {
        own: options.identity.node,
        book: Arc::new(PeerBook::new(options.admission.clone(), membership)),
        dialer: Arc::new(Dialer::new(options.peer.clone(), options.transport.clone())),
        first_held: Arc::new(FirstHeld::of(&opened.log)),
        transfers: Arc::default(),
        awaited: Arc::default(),
        acceptances: Arc::default(),
        is_silent: Arc::default(),
        stopping: watch::Sender::new(false),
        election_backoff: ElectionBackoff::new(options.clocks.clone()),
    }
}

/// How often the last applied revision is recorded beside the data directory.
const RECORD_EVERY: Duration = Duration::from_secs(10);

async fn record_applied_revision(published: Arc<Published>, reached: Reached) {
    let mut recorded = Revision(0);
    loop {
        let applied = published.revision();
        if applied > recorded {
            let reached = reached.clone();
            // This record only serves to detect a data directory that was replaced by an older
            // copy.
            let done = run_blocking(move || reached.note(applied.0)).await;
            if let Ok(Err(error)) = done {
                tracing::debug!(
                    %error,
                    "the last applied revision could not be recorded beside the data directory"
                );
            }
            recorded = applied;
        }
        tokio::time::sleep(RECORD_EVERY).await;
    }
}

/// Spawns a task that must run as long as the node. `task_ended` becomes true when it ends.
fn spawn_guarded(
    task_ended: &watch::Sender<bool>,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let guard = TaskGuard(task_ended.clone());
    tokio::spawn(async move {
        let _guard = guard;
        task.await;
    })
}

/// Opens and reads what is on disk, off the runtime's own threads.
async fn open(options: &Options, hold: Hold) -> Result<Opened, StartError> {
    let (path, identity) = (options.directory.clone(), options.identity);
    let reading = run_blocking(move || {
        let directory = DataDirectory::open(path, &identity.marker())?;
        let (log, store) = directory.open_stores()?;
        let loaded = load(store.rows(), store.applied(), identity.cluster_id)?;
        Ok::<_, StartError>((directory, log, store, loaded))
    });
    let (directory, log, store, Loaded { state, position }) =
        reading.await.map_err(StartError::State)??;
    let view = Arc::new(View::new(options.identity.cluster_id));
    let consumers = options.consumers.clone();
    let published = Arc::new(Published::new(
        view,
        consumers,
        options.event_capacity.max(1),
    ));
    published
        .replace(state, position)
        .map_err(|error| StartError::State(std::io::Error::other(error)))?;
    Ok(Opened {
        directory,
        log,
        store,
        published,
        hold,
    })
}

/// Purges the entries from before the previous release's cluster version. This build lacks their
/// rules, so a node that joins or lags must get a snapshot instead.
async fn purge_older_entries(opened: &Opened) -> std::io::Result<()> {
    let Some(Revision(through)) = opened.published.state.read().older_entries_end() else {
        return Ok(());
    };
    // After a migration, Raft purges the whole log, which then ends before the state.
    if opened.log.last_index() < Some(opened.published.revision().0) {
        return Ok(());
    }
    let (log, store) = (opened.log.clone(), opened.store.clone());
    let (on_flushed, flushed) = completion();
    let purging = run_blocking(move || {
        let Some((_, entry)) = log.read(through..through + 1, usize::MAX)?.pop() else {
            on_flushed(Ok(()));
            return std::io::Result::Ok(());
        };
        store.sync()?;
        let log_id = encode_log_id(&decode_entry(entry)?.log_id);
        Ok(log.purge_through(through, log_id, on_flushed)?)
    });
    purging.await??;
    flushed.await
}

async fn build_raft(
    options: &Options,
    opened: &Opened,
    networks: Networks,
) -> Result<Raft, StartError> {
    let identity = options.identity;
    let settings = opened.published.directory.settings();
    let timing = settings.map_or(options.timing, |settings| replicated(&settings));
    let config = raft_config(identity.cluster_id, timing, options.compaction)?;
    let log_store = LogStore::new(
        opened.log.clone(),
        Some(opened.store.clone()),
        networks.first_held.clone(),
        networks.election_backoff.clone(),
        opened.hold.clone(),
    );
    let state_machine = StateMachine::new(
        opened.published.clone(),
        opened.store.clone(),
        Some(opened.log.flushed().clone()),
        identity.cluster_id,
        not_before(opened),
        options.history,
        opened.hold.clone(),
    )?;
    Raft::build(
        identity.node.0,
        Arc::new(config),
        networks,
        log_store,
        state_machine,
    )
    .await
    .map_err(|error| StartError::Raft(error.to_string()))
}

/// The last index that is purged from the log, or will be when Raft has started: Raft purges a
/// log that ends before an installed snapshot.
fn not_before(opened: &Opened) -> u64 {
    let purged = opened.log.purged().map_or(0, |purged| purged.index);
    let last = opened.log.last_index().unwrap_or(purged);
    let applied = opened.store.applied().map_or(0, |applied| applied.index);
    if last < applied { applied } else { purged }
}

fn replicated(settings: &Settings) -> Timing {
    Timing {
        heartbeat_ms: settings.heartbeat_ms,
        election_min_ms: settings.election_min_ms,
        election_max_ms: settings.election_max_ms,
        tick_ms: settings.tick_ms,
    }
}

/// The other members of the cluster, except pool replicas, according to the membership that this
/// node has applied.
fn known_peers(published: &Published, own: NodeNumber) -> Vec<(NodeNumber, PeerRecord)> {
    let membership = published.position.read().membership.clone();
    let state = published.state.read();
    let others = membership
        .nodes()
        .filter(|(number, _)| **number != own.0 && !state.is_pooled(NodeNumber(**number)));
    others
        .map(|(number, record)| (NodeNumber(*number), record.clone()))
        .collect()
}

/// Checks that this node's key is the one that its peers have pinned: otherwise all of them would
/// reject it, with a less helpful error. A node that was readmitted has another key than in the
/// membership that it knows, but its join bundle is newer than that.
fn check_own_key(options: &Options, membership: &StoredMembership) -> Result<(), StartError> {
    let node = options.identity.node;
    let changed_at = membership.log_id().map_or(0, |changed| changed.index);
    match membership.get_node(&node.0) {
        _ if changed_at < options.admission.as_of.0 => Ok(()),
        Some(record) if record.peer_public_key != options.peer.spki() => {
            Err(StartError::OtherKey(node))
        }
        _ => Ok(()),
    }
}
