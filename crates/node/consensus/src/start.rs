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
use chancery_storage::{DataDirectory, LogStore as Log, Reached, StateStore};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinHandle,
};

use crate::{
    comparison::Comparison,
    consensus::{Consensus, Inner, Running, Shared, TaskGuard},
    disk_room::DiskMonitor,
    disk_work::run_blocking,
    election_backoff::ElectionBackoff,
    enforcement::{EnforcementClient, EnforcementWaits, Enforcer, Process, Reporter},
    error::StartError,
    freshness::ReadLeases,
    heartbeats::Heartbeats,
    history::{HistoryBounds, Readers},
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
    release::{Hold, pair},
    replication::network::Networks,
    skew::Skew,
    state_machine::{Loaded, StateMachine, load},
    transfers::Transfers,
    versions::Versions,
};

/// The open data directory, and the state that was loaded from it.
struct Opened {
    directory: DataDirectory,
    log: Log,
    store: StateStore,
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
            let node = options.identity.node;
            let membership = opened.published.position.read().membership.clone();
            check_own_key(&options, &membership)?;

            let members = Vec::from_iter(membership.nodes().map(|(_, record)| record));
            resolve_members(&*options.transport, &members).await;
            if let Some(record) = membership.get_node(&node.0) {
                let address = &record.peer_address;
                if runs_elsewhere(&options.peer, &*options.transport, address).await {
                    return Err(StartError::RunsElsewhere(node, address.clone()));
                }
            }

            let book = Arc::new(PeerBook::new(options.admission, membership));
            let dialer = Arc::new(Dialer::new(options.peer.clone(), options.transport.clone()));

            let process = Process {
                incarnation: options.identity.incarnation,
                start: opened.directory.start(),
                random: options.process,
            };
            let peers = known_peers(&opened.published, node);
            let last = opened.log.last_index();
            let last = last.unwrap_or(0).max(opened.published.revision().0);
            if has_run_elsewhere(peers.into_iter(), &dialer, node, process, last).await {
                opened.directory.mark_outdated()?;
                let path = opened.directory.path().to_owned();
                let node = node.0;
                return Err(chancery_storage::Error::Outdated { path, node }.into());
            }

            let transfers = Arc::new(Transfers::default());
            let awaited = Arc::new(EnforcementWaits::default());
            let first_held = Arc::new(FirstHeld::of(&opened.log));
            let election_backoff = ElectionBackoff::new(options.clocks.clone());
            let stopping = watch::Sender::new(false);
            let networks = Networks {
                own: node,
                first_held: first_held.clone(),
                dialer: dialer.clone(),
                book: book.clone(),
                transfers: transfers.clone(),
                awaited: awaited.clone(),
                acceptances: Arc::default(),
                is_silent: Arc::default(),
                stopping: stopping.clone(),
                election_backoff: election_backoff.clone(),
            };
            let is_silent = networks.is_silent.clone();
            let raft = build_raft(
                &opened,
                &options.identity,
                options.timing,
                options.compaction,
                options.history,
                networks.clone(),
                first_held,
            )
            .await?;
            let leadership = Arc::new(Leadership::new(node, raft.clone(), networks));
            book.follow(raft.metrics());
            book.remember(opened.published.clone());

            let Opened {
                directory,
                log,
                store,
                published,
                hold,
            } = opened;
            let skew = Arc::new(Skew::default());
            let room = Arc::new(DiskMonitor::new(options.directory));
            let versions = Arc::new(Versions::default());
            let enforcement = Arc::new(Enforcer {
                own: node,
                process,
                raft: raft.clone(),
                published: published.clone(),
                clocks: options.clocks.clone(),
                verifiers: options.verifiers,
                awaited: awaited.clone(),
                ledger: Mutex::default(),
                reported: watch::Sender::default(),
            });
            let reporter = Arc::new(Reporter {
                own: node,
                enforcement: enforcement.clone(),
                book: book.clone(),
                dialer: dialer.clone(),
                wanted: watch::Sender::new(Revision(0)),
            });
            let enforcement_client = EnforcementClient {
                own: node,
                enforcement: enforcement.clone(),
                book: book.clone(),
                dialer: dialer.clone(),
            };
            let read_leases = Arc::new(ReadLeases {
                own: node,
                enforcement: enforcement.clone(),
                raft: raft.clone(),
                leadership: leadership.clone(),
                published: published.clone(),
                book: book.clone(),
                dialer: dialer.clone(),
                clocks: options.clocks.clone(),
                skew: skew.clone(),
                room: room.clone(),
                versions: versions.clone(),
                comparison: Comparison::default(),
                compare_at: Mutex::new(None),
                default_tick: default_tick(options.timing),
                proved: watch::Sender::new(None),
                current_tick: watch::Sender::new(Duration::ZERO),
                requested: Arc::default(),
                awaited: Arc::default(),
                last_failure: Mutex::new(None),
                greatest_read_index: AtomicU64::new(0),
                withdrawn: AtomicBool::new(false),
            });
            let (appender, appending) = Appender::new(raft.clone(), options.clocks.clone());
            let (forwarder, forwarding) = Forwarder::new(options.clocks.clone());
            let proposer = Arc::new(Proposer {
                own: node,
                raft: raft.clone(),
                published: published.clone(),
                book: book.clone(),
                dialer: dialer.clone(),
                clocks: options.clocks.clone(),
                entropy: options.entropy,
                skew: skew.clone(),
                precheck: Precheck::new(published.clone(), read_leases.clone()),
                awaited,
                leadership: leadership.clone(),
                budget: Budget::default(),
                appender,
                forwarder,
                counted: LeaderLogTime::default(),
                room: room.clone(),
                versions: versions.clone(),
            });
            let heartbeat_ms = options.timing.heartbeat_ms;
            let heartbeats = Heartbeats::new(
                node,
                raft.clone(),
                published.clone(),
                heartbeat_ms,
                is_silent,
            );
            let heartbeats = Arc::new(heartbeats);
            let members = Arc::new(Members {
                own: node,
                raft: raft.clone(),
                leadership,
                published: published.clone(),
                book: book.clone(),
                dialer: dialer.clone(),
                clocks: options.clocks,
                turn: tokio::sync::Mutex::new(()),
                transferred: Mutex::default(),
                departures: Departures::default(),
                skew,
                flushed: log.flushed().clone(),
                heartbeats: heartbeats.clone(),
            });
            let connections = VoterConnections {
                own: node,
                raft: raft.clone(),
                book: book.clone(),
                dialer: dialer.clone(),
            };
            let introduction = Introduction {
                own: node,
                book: book.clone(),
                dialer: dialer.clone(),
                proved: read_leases.proved.subscribe(),
            };
            let history = Mutex::new(Some((store.clone(), hold.clone())));
            let peers = Peers {
                raft: raft.clone(),
                book,
                store,
                flushed: log.flushed().clone(),
                read_leases: read_leases.clone(),
                proposer: proposer.clone(),
                enforcement,
                reporter: reporter.clone(),
                election_backoff,
                asking: Arc::default(),
                members: members.clone(),
                receiving: Arc::new(Semaphore::new(1)),
                transfers: transfers.clone(),
                handlers: options.handlers,
                _hold: hold,
            };
            let server = serve(
                peers,
                &options.peer,
                options.transport,
                stopping.subscribe(),
            )?;
            raft.run();
            let task_ended = watch::Sender::new(false);
            let tasks = vec![
                spawn_guarded(&task_ended, server),
                spawn_guarded(&task_ended, appending),
                spawn_guarded(&task_ended, forwarding),
                spawn_guarded(&task_ended, read_leases.clone().run()),
                spawn_guarded(&task_ended, reporter.clone().run()),
                spawn_guarded(
                    &task_ended,
                    read_leases.enforcement.clone().begin_each_term(),
                ),
                spawn_guarded(&task_ended, introduction.run()),
                spawn_guarded(&task_ended, connections.run()),
                spawn_guarded(&task_ended, members.clone().complete_joint_changes()),
                spawn_guarded(&task_ended, members.clone().step_down_when_unfit()),
                spawn_guarded(&task_ended, heartbeats.run()),
                spawn_guarded(&task_ended, room.watch()),
                spawn_guarded(
                    &task_ended,
                    record_applied_revision(published.clone(), directory.reached()),
                ),
            ];
            let inner = Inner {
                node,
                peer_public_key: options.peer.spki().to_vec(),
                raft,
                published,
                read_leases,
                proposer,
                members,
                reporter,
                enforcement_client,
                history,
                readers: Readers::default(),
                history_bounds: options.history,
                dialer,
                failure: directory.failure().clone(),
                reached: directory.reached(),
                log: log.gauge(),
                transfers,
                stopping,
                task_ended,
                running: Mutex::new(Some(Running { tasks, released })),
            };
            Ok(Self {
                inner: Shared::new(inner),
            })
        }
        .boxed()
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
        let loaded = load(store.rows(), store.applied(), identity.lineage)?;
        Ok::<_, StartError>((directory, log, store, loaded))
    });
    let (directory, log, store, Loaded { state, position }) =
        reading.await.map_err(StartError::State)??;
    let view = Arc::new(View::new(options.identity.lineage));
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

async fn build_raft(
    opened: &Opened,
    identity: &crate::options::DirectoryIdentity,
    timing: Timing,
    compaction: crate::options::Compaction,
    history: HistoryBounds,
    networks: Networks,
    first_held: Arc<FirstHeld>,
) -> Result<Raft, StartError> {
    let settings = opened.published.directory.settings();
    let timing = settings.map_or(timing, |settings| replicated(&settings));
    let config = raft_config(identity.lineage, timing, compaction)?;
    let log_store = LogStore::new(
        opened.log.clone(),
        Some(opened.store.clone()),
        first_held,
        networks.election_backoff.clone(),
        opened.hold.clone(),
    );
    let state_machine = StateMachine::new(
        opened.published.clone(),
        opened.store.clone(),
        Some(opened.log.flushed().clone()),
        identity.lineage,
        not_before(opened),
        history,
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

/// The other members, as the applied state has them.
fn known_peers(published: &Published, own: NodeNumber) -> Vec<(NodeNumber, PeerRecord)> {
    let position = published.position.read();
    let nodes = position.membership.nodes();
    let others = nodes.filter(|(number, _)| **number != own.0);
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
