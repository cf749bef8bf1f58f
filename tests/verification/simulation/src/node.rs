//! The process of a node: the real consensus, the server's maintenance and signing key manager, and
//! a service that mints and checks.

use std::{
    future::Future,
    path::PathBuf,
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use chancery_authority::{Event, NodeRecord, State};
use chancery_consensus::{
    Compaction, Consensus, Consumer, DirectoryIdentity, Entropy, HistoryBounds, InitialPeers,
    Options, PeerHandlers, Timing,
};
use chancery_credential::{NodeNumber, Revision};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, View};
use chancery_server_listener::scheduler::FairScheduler;
use chancery_server_minting::{
    shared_key::{KeySchedule, Keyring, SharedKeyManager},
    signing_keys::{SeedSource, Signer, SigningKeyCommands, SigningKeyManager},
    tokens::SingleUse,
};
use chancery_server_replica::{
    Replica,
    feed::{RevocationFeed, recent::Recent, subscriptions::Subscriptions},
    maintenance,
    removals::{self, Handovers},
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::{
    board::Board,
    clock::MachineClock,
    cluster::{CLUSTER_ID, peer_identity, peer_signer},
    network::{Network, Port},
    oracle::Oracle,
    service::Service,
    watching,
};

/// Work that the process of a node does for a client.
pub type Job =
    Box<dyn FnOnce(Consensus) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + 'static>;

/// What a process is started with.
pub struct Setup {
    pub number: u64,
    pub root: PathBuf,
    pub clock: Arc<MachineClock>,
    pub network: Network,
    pub oracle: Arc<Mutex<Oracle>>,
    pub board: Board,
    /// This process's random seed, which also serves as its process id.
    pub seed: u64,
    pub compaction: Compaction,
    pub timing: Timing,
    pub service_pause_us: u64,
}

/// The identity of a node's data directory.
pub fn identity(number: u64) -> DirectoryIdentity {
    DirectoryIdentity {
        cluster_id: CLUSTER_ID,
        node: NodeNumber(number),
        incarnation: 1,
    }
}

pub async fn run(setup: Setup) {
    let (number, oracle) = (setup.number, setup.oracle.clone());
    let watcher = Arc::new(Watcher {
        node: number,
        oracle: oracle.clone(),
        view: OnceLock::new(),
    });
    let followers = Followers {
        watcher: watcher.clone(),
        recent: Arc::default(),
        subscriptions: Arc::default(),
    };
    let single_use = Arc::new(SingleUse::new(SystemClock));
    {
        let mut oracle = oracle.lock();
        let now_us = oracle.true_us;
        oracle.uses.began(number, setup.seed, now_us);
    }
    let keyring = Arc::new(Keyring::default());
    let handlers = (PeerHandlers::default().with(single_use.clone())).with(keyring.clone());
    let options = options(&setup, &followers, handlers);
    let consensus = match Consensus::start(options).await {
        Ok(consensus) => consensus,
        Err(error) => {
            oracle
                .lock()
                .violated(format!("node {number} does not start: {error}"));
            return;
        }
    };
    // Cannot fail: the view is set only here.
    let _ = watcher.view.set(consensus.view().clone());
    let since = BootTime(setup.clock.boot_ns());
    followers
        .subscriptions
        .serve(consensus.view().clone(), since);
    let (jobs, mut work) = mpsc::unbounded_channel();
    setup.board.came_up(number, consensus.clone(), jobs);
    begin_service(&setup, &consensus, single_use, keyring);
    let feed = RevocationFeed {
        replica: Replica {
            consensus: consensus.clone(),
        },
        scheduler: FairScheduler::new(2),
        recent: followers.recent,
        subscriptions: followers.subscriptions,
        pace: Default::default(),
    };
    let listener = setup.network.listen(number, Port::Api);
    tokio::spawn(watching::serve(feed, listener));
    let mut ended = Box::pin(consensus.fatal());
    let mut removed = Box::pin(consensus.removed());
    loop {
        tokio::select! {
            job = work.recv() => match job {
                Some(job) => drop(tokio::spawn(job(consensus.clone()))),
                None => return,
            },
            why = &mut ended => {
                if !setup.board.is_draining(number) {
                    oracle.lock().violated(format!("node {number}: {why}"));
                }
                return;
            }
            _ = &mut removed => {
                oracle.lock().note(format_args!("node {number} hears that it was removed"));
                setup.board.mark_removed(number);
                return;
            }
        }
    }
}

/// The consumers of the log.
struct Followers {
    watcher: Arc<Watcher>,
    recent: Arc<Recent>,
    subscriptions: Arc<Subscriptions>,
}

fn options(setup: &Setup, followers: &Followers, handlers: PeerHandlers) -> Options {
    let (peers, as_of) = setup.board.admission();
    Options {
        identity: identity(setup.number),
        directory: setup.root.clone(),
        process: setup.seed,
        peer: peer_identity(setup.number),
        admission: InitialPeers { peers, as_of },
        transport: setup.network.listen(setup.number, Port::Peers),
        clocks: setup.clock.clone(),
        entropy: Arc::new(SeededEntropy(Mutex::new(fastrand::Rng::with_seed(
            setup.seed,
        )))),
        verifiers: followers.subscriptions.clone(),
        consumers: vec![
            followers.watcher.clone(),
            followers.recent.clone(),
            followers.subscriptions.clone(),
        ],
        timing: setup.timing,
        history: HistoryBounds::default(),
        compaction: setup.compaction,
        event_capacity: 256,
        handlers,
    }
}

/// A shortened schedule, so that the shared key is rotated several times in each run.
const KEY_SCHEDULE: KeySchedule = KeySchedule {
    period: Duration::from_secs(24),
    lead: Duration::from_secs(9),
    overlap: Duration::from_secs(4),
};

fn begin_service(
    setup: &Setup,
    consensus: &Consensus,
    single_use: Arc<SingleUse<SystemClock>>,
    keyring: Arc<Keyring>,
) {
    let signer = Arc::new(Signer::default());
    let seeds = Mutex::new(fastrand::Rng::with_seed(setup.seed ^ 1));
    let draw_seed: SeedSource = Arc::new(move |seed| {
        seeds.lock().fill(seed);
        Ok(())
    });
    let commands = || SigningKeyCommands {
        consensus: consensus.clone(),
        peer_key: peer_signer(setup.number),
        process: setup.seed,
    };
    let shared = SharedKeyManager {
        commands: commands(),
        signer: signer.clone(),
        keyring: keyring.clone(),
        draw_seed: draw_seed.clone(),
        sealing: None,
        schedule: KEY_SCHEDULE,
    };
    tokio::spawn(shared.run(CancellationToken::new()));
    let manager = SigningKeyManager {
        commands: commands(),
        signer: signer.clone(),
        draw_seed,
        started: BootTime(setup.clock.boot_ns()),
    };
    tokio::spawn(manager.run(CancellationToken::new()));
    tokio::spawn(maintenance::run(consensus.clone()));
    tokio::spawn(removals::run(consensus.clone(), Arc::new(NoLogs)));
    let service = Service {
        node: setup.number,
        consensus: consensus.clone(),
        signer,
        clock: setup.clock.clone(),
        oracle: setup.oracle.clone(),
        random: fastrand::Rng::with_seed(setup.seed ^ 2),
        pause_us: setup.service_pause_us,
        single_use,
        process: setup.seed,
        keyring,
        lacks_key_since_us: None,
    };
    tokio::spawn(service.run());
}

/// Lets any node leave at once. A real node's issuance and call logs are first copied to the
/// voters, but simulated nodes have no such logs.
struct NoLogs;

impl Handovers for NoLogs {
    fn may_leave<'a>(&'a self, _: &'a NodeRecord) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async { Ok(true) })
    }

    fn note_departure<'a>(&'a self, _: &'a NodeRecord) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

struct SeededEntropy(Mutex<fastrand::Rng>);

impl Entropy for SeededEntropy {
    fn draw(&self) -> std::io::Result<[u8; 32]> {
        let mut drawn = [0; 32];
        self.0.lock().fill(&mut drawn);
        Ok(drawn)
    }
}

/// Checks that changes are published before the revision that includes them.
struct Watcher {
    node: u64,
    oracle: Arc<Mutex<Oracle>>,
    view: OnceLock<Arc<View>>,
}

impl Watcher {
    /// Reports a violation if readers can see `revision` before its changes are published.
    fn check_not_published(&self, revision: Revision) {
        let published = self.view.get().map(|view| view.revision());
        if published.is_some_and(|published| published >= revision) {
            let node = self.node;
            self.oracle.lock().violated(format!(
                "node {node} publishes revision {revision} before the rest"
            ));
        }
    }
}

impl Consumer for Watcher {
    fn publish(&self, state: &State, revision: Revision, events: &[Event]) {
        self.check_not_published(revision);
        let mut oracle = self.oracle.lock();
        oracle.applied(self.node, revision.0, state, events);
    }

    fn replace(&self, state: &State) {
        self.oracle.lock().replaced(self.node, state);
    }
}
