//! A cluster whose nodes have CPU quotas, with its clients. Both can be frozen.

use std::{fs, sync::Arc, thread, time::Duration};

use chancery_benches::cpu_group::CpuGroup;
use chancery_tests::{cluster::Cluster, http, network::Network, node::Node};
use rustix::process::Signal;
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::{SignalKind, signal},
    sync::Semaphore,
    time::sleep,
};

use crate::{
    load::{Load, Mix},
    window::{Window, measure},
};

/// All further nodes are read replicas.
pub const VOTERS: usize = 3;
/// The agents of a node for each percent of a core. At 60 % of the capacity, each of them then
/// makes roughly as many calls as at the design load.
const AGENTS_PER_PERCENT: usize = 10;
/// Two rounds of the exchange of activity between nodes.
const SPAN: Duration = Duration::from_secs(6);
const WARM_UP: Duration = Duration::from_secs(2);

/// Closed when this process is told to exit.
static RUNNING: Semaphore = Semaphore::const_new(0);

/// Turns SIGINT, SIGTERM and SIGHUP into a panic, so that nodes and control groups are removed.
pub fn unwind_on_signals() {
    thread::spawn(|| {
        runtime().block_on(async {
            let kinds = [
                SignalKind::interrupt(),
                SignalKind::terminate(),
                SignalKind::hangup(),
            ];
            let mut signals = kinds.map(|kind| signal(kind).unwrap());
            futures::future::select_all(signals.iter_mut().map(|it| Box::pin(it.recv()))).await;
            RUNNING.close();
        });
    });
}

pub fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

pub fn run<T>(runtime: &Runtime, work: impl Future<Output = T>) -> T {
    runtime.block_on(async {
        tokio::select! {
            outcome = work => outcome,
            _ = RUNNING.acquire() => panic!("interrupted"),
        }
    })
}

pub struct Testbed {
    pub cluster: Cluster,
    pub load: Arc<Load>,
    /// The nodes before any client had connected.
    pub idle: Window,
    percent: u32,
    groups: Vec<CpuGroup>,
    /// The clients' own runtime. They are frozen whenever [`Self::run`] is not running.
    runtime: Runtime,
}

impl Testbed {
    /// Starts the nodes, and connects their clients. The quotas do not apply yet.
    pub fn start(size: usize, percent: u32) -> Self {
        let runtime = runtime();
        let group = |_| CpuGroup::create().and_then(CpuGroup::prioritized).unwrap();
        let groups = Vec::from_iter((0..size).map(group));
        let (cluster, load, idle) = run(&runtime, async {
            let cluster = start_nodes(size, percent).await;
            for (node, group) in cluster.nodes.iter().zip(&groups) {
                group.add(node.pid().unwrap());
            }
            let load = Load::new(&cluster, Mix::OneService).await;
            sleep(Duration::from_secs(1)).await;
            let idle = measure(&cluster, &load, SPAN / 2).await;
            let agents = size * percent as usize * AGENTS_PER_PERCENT;
            load.grow(&cluster, agents).await;
            (cluster, load, idle)
        });
        Self {
            cluster,
            load,
            idle,
            percent,
            groups,
            runtime,
        }
    }

    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        run(&self.runtime, work)
    }

    /// Opens the clients' streams and clears any backlog without the quotas, and then applies them.
    pub fn warm_up(&self) {
        self.limit(None);
        let rate = 2.0 * self.load.agents() as f64;
        self.run(self.load.paced(rate, async { sleep(SPAN / 2).await }));
        self.limit(Some(self.percent));
    }

    pub fn limit(&self, percent: Option<u32>) {
        (self.groups.iter()).for_each(|group| group.limit(percent).unwrap());
    }

    /// Measures the cluster while every node has a queue of calls.
    pub fn saturate(&self) -> Window {
        self.run(self.load.saturating(1, self.measure()))
    }

    /// Measures the cluster at `rate` calls a second.
    pub fn pace(&self, rate: f64) -> Window {
        self.run(self.load.paced(rate, self.measure()))
    }

    async fn measure(&self) -> Window {
        sleep(WARM_UP).await;
        measure(&self.cluster, &self.load, SPAN).await
    }

    pub fn freeze(&self) {
        (self.cluster.nodes.iter()).for_each(|node| node.signal(Signal::STOP));
    }

    /// Resumes the nodes, and keeps their clients frozen until all nodes are ready.
    pub fn thaw(&self) {
        self.limit(None);
        (self.cluster.nodes.iter()).for_each(|node| node.signal(Signal::CONT));
        let is_ready = |node: &Node| matches!(http::get(&node.admin(), "/readyz"), Some((200, _)));
        for _ in 0..100 {
            thread::sleep(Duration::from_millis(500));
            if self.cluster.nodes.iter().all(is_ready) {
                return;
            }
        }
        panic!("the nodes did not become ready again");
    }
}

/// Starts `size` nodes, each with as many API threads as suit a CPU quota of `percent` of a core.
pub async fn start_nodes(size: usize, percent: u32) -> Cluster {
    // A node that starts under its quota chooses this many threads itself, but starts slowly.
    let threads = format!("api_threads = {}\n", (percent / 100).max(1));
    let prepare = |node: &mut Node| {
        let rest = fs::read_to_string(node.configuration()).unwrap();
        fs::write(node.configuration(), format!("{threads}{rest}")).unwrap();
    };
    // Otherwise clients would avoid each new node for a minute.
    let settings = ["--jwks-max-age", "1s"];
    let mut cluster = Cluster::create_on(Network::loopback(), &settings, prepare).await;
    for _ in 1..size {
        let joined = cluster.join_as(prepare).await;
        if joined < VOTERS {
            cluster.promote(joined).await;
        }
    }
    cluster
}
