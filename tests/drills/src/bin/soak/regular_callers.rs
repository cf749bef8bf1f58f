//! The regular callers: agents that mint at a fixed, modest rate, whether or not the previous mints
//! were answered. Most use existing connections, a few open new ones.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use chancery_client::{Client, Config, Identity};
use chancery_tests::{agent::mint_request, cluster::long_retries};
use tokio::task::JoinSet;

use crate::rig::{Rig, beginning_with};

const KEPT_EVERY: Duration = Duration::from_millis(20);
const NEW_EVERY: Duration = Duration::from_millis(250);
const CALLERS: usize = 30;
/// The maximum number of mints that wait for a response; further ones are not sent, and count as
/// failed.
const UNDER_WAY: usize = 2_000;

/// The connection that a mint uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Connection {
    /// An existing connection.
    Kept,
    /// A new connection.
    New,
}

/// One mint of a regular caller.
struct RegularMint {
    connection: Connection,
    due: Instant,
    took: Duration,
    failed: bool,
}

/// Mint latency in milliseconds, and mint counts, for one time interval.
#[derive(Clone, Copy)]
pub struct Latency {
    pub median: f64,
    pub p99: f64,
    pub failed: usize,
    pub count: usize,
}

/// The regular callers. They stop when this is dropped.
pub struct RegularCallers {
    mints: Arc<Mutex<Vec<RegularMint>>>,
    under_way: Arc<AtomicUsize>,
    over: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl RegularCallers {
    pub fn begin(rig: &Rig) -> Self {
        let mut regular = Self {
            mints: Arc::default(),
            under_way: Arc::default(),
            over: Arc::default(),
            tasks: JoinSet::new(),
        };
        let callers: Vec<Client> = rig
            .steady
            .iter()
            .take(CALLERS)
            .map(|caller| caller.client.clone())
            .collect();
        regular.send(Connection::Kept, KEPT_EVERY, move |turn| {
            callers[turn % callers.len()].clone()
        });
        let apis: Vec<String> = rig
            .cluster
            .nodes
            .iter()
            .map(chancery_tests::node::Node::api)
            .collect();
        let root = rig.cluster.root();
        let caller = rig.steady[0].clone();
        regular.send(Connection::New, NEW_EVERY, move |turn| {
            new_client(&apis, turn, &root, caller.agent.identity())
        });
        regular
    }

    fn send(
        &mut self,
        connection: Connection,
        period: Duration,
        client: impl Fn(usize) -> Client + Send + 'static,
    ) {
        let (mints, under_way, over) = (
            self.mints.clone(),
            self.under_way.clone(),
            self.over.clone(),
        );
        self.tasks.spawn(async move {
            let mut due = Instant::now();
            for turn in 0.. {
                due += period;
                tokio::time::sleep_until(due.into()).await;
                if over.load(Ordering::Relaxed) {
                    return;
                }
                let note = move |took, failed| RegularMint {
                    connection,
                    due,
                    took,
                    failed,
                };
                if under_way.fetch_add(1, Ordering::Relaxed) >= UNDER_WAY {
                    under_way.fetch_sub(1, Ordering::Relaxed);
                    mints.lock().unwrap().push(note(Duration::ZERO, true));
                    continue;
                }
                let (mints, under_way, client) = (mints.clone(), under_way.clone(), client(turn));
                tokio::spawn(async move {
                    let outcome = client.mint(mint_request()).await;
                    if let Err(error) = &outcome {
                        println!("a regular caller's mint failed: {error}");
                    }
                    let mint = note(due.elapsed(), outcome.is_err());
                    mints.lock().unwrap().push(mint);
                    under_way.fetch_sub(1, Ordering::Relaxed);
                });
            }
        });
    }

    /// The latency of the mints that were due from `from` to `to`.
    pub fn latency(&self, connection: Connection, from: Instant, to: Instant) -> Latency {
        let mints = self.mints.lock().unwrap();
        let due: Vec<&RegularMint> = mints
            .iter()
            .filter(|mint| mint.connection == connection && (from..to).contains(&mint.due))
            .collect();
        let mut took: Vec<f64> = due
            .iter()
            .filter(|mint| !mint.failed)
            .map(|mint| mint.took.as_secs_f64() * 1_000.0)
            .collect();
        took.sort_by(f64::total_cmp);
        let at = |hundredth: usize| {
            let position = took.len() * hundredth / 100;
            took.get(position).copied().unwrap_or(f64::NAN)
        };
        Latency {
            median: at(50),
            p99: at(99),
            failed: due.iter().filter(|mint| mint.failed).count(),
            count: due.len(),
        }
    }
}

impl Drop for RegularCallers {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

/// A client that has no connection yet.
fn new_client(apis: &[String], turn: usize, root: &str, identity: Identity) -> Client {
    Client::new(Config {
        endpoints: beginning_with(turn).map(|node| apis[node].clone()).to_vec(),
        root: root.to_owned(),
        identity: Some(identity),
        retry: long_retries(),
    })
    .unwrap()
}
