//! Mints by many SDK clients, each with its own key and connection, and one mint at a time.

use std::{cell::Cell, sync::Arc};

use chancery_benches::{
    mint_caller::{MintCaller, Transport},
    ratio::{Bound::AtMost, Ratio},
    resident::raise_file_limit,
    sample::{Comparison, Meter, Sample},
};
use chancery_client::{Client, Config};
use chancery_load::{Turn, offer};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, register_fleet},
    chancery::Build,
    cluster::{Cluster, long_retries},
};
use futures::{StreamExt as _, stream};

use crate::{OURS, compared, turns};

/// Each fleet's ratio, its clients, their mints in a round, and the bound. In the smaller fleet,
/// each client mints 10,000 times an hour.
const FLEETS: [(&str, usize, usize, f64); 2] = [
    ("sdk_fleet_cpu_per_released", 10_000, 1, 0.9),
    ("sdk_busy_cpu_per_released", 1_250, 5, 1.1),
];

/// Compares streamed with unary mints, for agents that each mint three times a second.
#[tokio::main(flavor = "current_thread")]
pub async fn streams(results: &mut Comparison) -> Vec<Ratio> {
    let agents = agents(1_000);
    let fleets = [
        (
            OURS,
            Fleet::start(Build::this(), &agents, Transport::Stream).await,
        ),
        (
            "Unary",
            Fleet::start(Build::this(), &agents, Transport::Unary).await,
        ),
    ];
    let load = format!("{} streams, 3 a second each", agents.len());
    let rate = 3 * u32::try_from(agents.len()).unwrap();
    vec![Ratio::of(
        "paced_stream_cpu_per_unary",
        "CPU time for a streamed mint / a unary mint, at three a second for each agent",
        AtMost(1.0),
        compare(results, &load, &fleets, rate, 6).await,
    )]
}

/// Compares SDK clients of this node with those of the first binary in `CHANCERY_COMPARED`. Clients
/// of `158392b8` poll for the members, because it announces no changes. The binaries of
/// `make released` are no baseline, because they are development builds.
#[tokio::main(flavor = "current_thread")]
pub async fn fleet(results: &mut Comparison) -> Vec<Ratio> {
    let Some(path) = compared().into_iter().next() else {
        println!("  skipped: set CHANCERY_COMPARED to a release build of 158392b8");
        return Vec::new();
    };
    let mut ratios = Vec::new();
    for (name, count, mints_each, bound) in FLEETS {
        let released = Build::at(std::path::absolute(&path).unwrap());
        let agents = agents(count);
        let fleets = [
            (
                OURS,
                Fleet::start(Build::this(), &agents, Transport::Automatic).await,
            ),
            (
                path.as_str(),
                Fleet::start(released, &agents, Transport::Automatic).await,
            ),
        ];
        let load = format!("{} SDK clients, 3500 a second", agents.len());
        ratios.push(Ratio::of(
            name,
            "CPU time for a mint by a fleet of SDK clients / that of the compared release",
            AtMost(bound),
            compare(results, &load, &fleets, 3_500, mints_each).await,
        ));
    }
    ratios
}

/// A client of `agent`. Like a user's, an automatic one also follows the cluster's membership.
fn client(agent: &Agent, cluster: &Cluster, transport: Transport) -> Client {
    if transport != Transport::Automatic {
        return agent.at(cluster, &[0]);
    }
    let config = Config {
        endpoints: vec![cluster.nodes[0].api()],
        root: cluster.root(),
        identity: Some(agent.identity()),
        retry: long_retries(),
    };
    Client::new(config).unwrap().following_membership(None)
}

/// Up to `most` agents: as many as two fleets have open files for.
fn agents(most: usize) -> Vec<Agent> {
    let count = most.min((raise_file_limit() - 100) / 2);
    (0..count)
        .map(|index| Agent::unregistered(&format!("a{index}"), OWNER))
        .collect()
}

/// Measures the fleets in turns. Returns the first one's CPU time ÷ the second's, for each round.
async fn compare(
    results: &mut Comparison,
    load: &str,
    fleets: &[(&str, Fleet); 2],
    rate: u32,
    mints_each: usize,
) -> Vec<f64> {
    for turn in turns(fleets.len()) {
        let (name, fleet) = &fleets[turn];
        fleet.run(rate, fleet.warm_up).await;
        results.add(load, name, fleet.run(rate, mints_each).await);
    }
    let rounds = results.pairs(load, [fleets[0].0, fleets[1].0]).into_iter();
    rounds
        .map(|(first, second)| first.cpu_us / second.cpu_us)
        .collect()
}

struct Fleet {
    callers: Vec<Arc<MintCaller>>,
    cluster: Cluster,
    /// The mints that bring a client back to its steady state after the other fleet's turn.
    warm_up: usize,
}

impl Fleet {
    async fn start(build: Build, agents: &[Agent], transport: Transport) -> Self {
        let cluster = Cluster::of_build(build, 1).await;
        let operator = cluster.operator();
        add_owner(&operator, OWNER).await;
        for batch in agents.chunks(100) {
            let specs = batch.iter().map(Agent::spec).collect();
            register_fleet(&operator, specs).await.unwrap();
        }
        let connecting = stream::iter(agents)
            .map(|agent| MintCaller::connect(client(agent, &cluster, transport), transport));
        let callers = connecting.buffered(8).map(Arc::new).collect().await;
        let warm_up = if transport == Transport::Automatic {
            4
        } else {
            1
        };
        Self {
            callers,
            cluster,
            warm_up,
        }
    }

    /// Has the clients mint in rotation, at a total of `rate` mints a second.
    async fn run(&self, rate: u32, mints_each: usize) -> Sample {
        let (count, sent, mut latencies) = (self.callers.len(), Cell::new(0), Vec::new());
        let mint = |turn: Turn| {
            sent.set(turn.number + 1);
            let caller = self.callers[turn.number % count].clone();
            async move {
                caller.mint().await;
                turn.due.elapsed()
            }
        };
        let is_over = || sent.get() >= count * mints_each;
        let meter = Meter::start(&[self.cluster.nodes[0].pid().unwrap()]);
        let offered = offer(rate, count, is_over, mint, |took| latencies.push(took)).await;
        if offered.skipped > 0 {
            println!("  overloaded: {} mints were not sent", offered.skipped);
        }
        meter.finish(latencies)
    }
}
