//! The load: mints are sent to each node at a fixed rate, whether or not earlier ones were answered
//! (an open loop). Each caller has a connection of its own.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use chancery_client::{Client, Minted, Statistics, v1};
use chancery_credential::TokenId;
use chancery_load::{Turn, offer};
use tokio::task::JoinHandle;

use crate::{
    Outcome,
    agent::{AUDIENCE, PROFILE, SCOPE},
    chancery::Chancery,
    cluster::{Cluster, client},
};

/// The mints per second that the demo requests from each node. It exceeds `PROMISED_RATE`, the
/// minimum that the demo checks, to leave a margin. Unoptimized nodes and clients sustain it on two
/// cores.
const RATE_PER_NODE: u32 = 110;
const CALLERS_PER_NODE: usize = 7;

/// The timing and outcome of one mint request.
pub struct Sample {
    /// The number of the node at which the mint was tried first.
    pub offered_to: u64,
    /// When the mint request was scheduled to be sent.
    pub due: Instant,
    /// The time from the scheduled send to the outcome, so that a late start counts as latency.
    pub took: Duration,
    /// The token, or the error after all retries.
    pub outcome: Result<Minted, String>,
}

impl Sample {
    /// The number of the signing key that signed the token, from the token's id.
    pub fn issuer(&self) -> Option<u32> {
        let minted = self.outcome.as_ref().ok()?;
        minted
            .token_id
            .parse::<TokenId>()
            .ok()
            .map(|id| id.issuer().0)
    }
}

/// A running load.
pub struct Load {
    stop: Arc<AtomicBool>,
    nodes: Vec<NodeLoad>,
    began: Instant,
}

/// The load on one node.
struct NodeLoad {
    node: u64,
    callers: Arc<[Client]>,
    samples: JoinHandle<Vec<Sample>>,
}

/// The results of a load.
pub struct Report {
    pub samples: Vec<Sample>,
    /// The SDK's statistics of each caller, with the node that the caller tries first.
    pub statistics: Vec<(u64, Statistics)>,
    /// How long mints were sent.
    pub lasted: Duration,
}

impl Load {
    /// Starts to send mints to each node of the cluster.
    pub fn begin(chancery: &Chancery, cluster: &Cluster) -> Outcome<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut load = Self {
            stop: stop.clone(),
            nodes: Vec::new(),
            began: Instant::now(),
        };
        let apis: Vec<_> = cluster.nodes.iter().map(|node| node.api.clone()).collect();
        for (position, node) in cluster.nodes.iter().enumerate() {
            let mut endpoints = apis.clone();
            endpoints.rotate_left(position);
            let callers = (0..CALLERS_PER_NODE).map(|_| client(chancery, &endpoints, PROFILE));
            let callers: Arc<[Client]> = callers.collect::<Outcome<_>>()?;
            load.nodes.push(NodeLoad {
                node: node.number,
                callers: callers.clone(),
                samples: tokio::spawn(send(callers, node.number, stop.clone())),
            });
        }
        Ok(load)
    }

    /// Stops the load, and waits for the responses that are still pending.
    pub async fn end(self) -> Outcome<Report> {
        self.stop.store(true, Ordering::Relaxed);
        let lasted = self.began.elapsed();
        let mut report = Report {
            samples: Vec::new(),
            statistics: Vec::new(),
            lasted,
        };
        for NodeLoad {
            node,
            callers,
            samples,
        } in self.nodes
        {
            report.samples.extend(samples.await?);
            let statistics = callers.iter().map(|caller| (node, caller.statistics()));
            report.statistics.extend(statistics);
        }
        Ok(report)
    }
}

async fn send(callers: Arc<[Client]>, offered_to: u64, stop: Arc<AtomicBool>) -> Vec<Sample> {
    let mut samples = Vec::new();
    let is_over = || stop.load(Ordering::Relaxed);
    let mut callers = callers.iter().cycle();
    let mint = |turn: Turn| {
        let caller = callers.next().cloned();
        async move { Some(mint(caller?, offered_to, turn.due).await) }
    };
    offer(RATE_PER_NODE, usize::MAX, is_over, mint, |sample| {
        samples.extend(sample);
    })
    .await;
    samples
}

async fn mint(client: Client, offered_to: u64, due: Instant) -> Sample {
    let request = v1::MintRequest {
        audience: AUDIENCE.to_owned(),
        scopes: vec![SCOPE.to_owned()],
        ..v1::MintRequest::default()
    };
    let outcome = client
        .mint(request)
        .await
        .map_err(|error| error.to_string());
    Sample {
        offered_to,
        due,
        took: due.elapsed(),
        outcome,
    }
}
