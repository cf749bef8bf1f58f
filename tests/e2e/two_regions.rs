//! Tests availability, and how long enforcement takes, during network partitions. The cluster has
//! two regions with two voters each, and a third site with one voter. `--nocapture` prints the
//! measured times. The simulator's scenario of the same name checks the time limits.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{Agent, OWNER, mint, register},
    chancery::json,
    cluster::{Cluster, long_retries, short_retries},
    network::Network,
    stop::{suspend, suspend_at_any_time},
    until::until,
};

const WEST: [usize; 2] = [0, 1];
const EAST: [usize; 2] = [2, 3];
const THIRD: usize = 4;
/// The one-way latency between the regions.
const BETWEEN_REGIONS: Duration = Duration::from_millis(35);
const TO_THE_THIRD: Duration = Duration::from_millis(15);

fn number(position: usize) -> u8 {
    u8::try_from(position + 1).unwrap()
}

async fn two_regions() -> Cluster {
    let network = Network::of_proxies();
    if let Network::Proxies(_, proxies) = &network {
        for here in WEST {
            for there in EAST {
                proxies.separate(number(here), number(there), BETWEEN_REGIONS);
            }
        }
        for region in [WEST, EAST].concat() {
            proxies.separate(number(region), number(THIRD), TO_THE_THIRD);
        }
    }
    let mut cluster = Cluster::create_on(network, &["--jwks-max-age", "1s"], |_| {}).await;
    for _ in 1..=THIRD {
        let joined = cluster.join().await;
        cluster.promote(joined).await;
    }
    cluster
}

/// Cuts the nodes at these positions off from all others.
fn cut_off(cluster: &Cluster, positions: &[usize]) {
    let others = (0..=THIRD).filter(|other| !positions.contains(other));
    for other in others {
        for position in positions {
            cluster.network().cut(number(*position), number(other));
            cluster.network().cut(number(other), number(*position));
        }
    }
}

/// Suspends an agent through one region, and returns how long it took until no node accepted it.
async fn stopped(cluster: &Cluster, through: &[usize], agent: &Agent) -> Duration {
    let operator = cluster.client(through, Some(cluster.operator_identity()), short_retries());
    let begun = Instant::now();
    suspend_at_any_time(&operator, Subject::Agent(agent.id.clone())).await;
    begun.elapsed()
}

/// Waits until the node refuses to mint, and returns the time until its last successful mint.
async fn refuses(cluster: &Cluster, agent: &Agent, position: usize) -> Duration {
    let client = cluster.client(&[position], Some(agent.identity()), short_retries());
    let (begun, last) = (Instant::now(), Cell::new(Duration::ZERO));
    until("the node refused", || async {
        let asked = begun.elapsed();
        if mint(&client).await.is_ok() {
            last.set(asked);
            return None;
        }
        Some(())
    })
    .await;
    last.get()
}

fn median(mut spans: Vec<Duration>) -> Duration {
    spans.sort();
    spans[spans.len() / 2]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_partitioned_region_stops_serving_and_the_others_continue() {
    let cluster = two_regions().await;
    let agent = Agent::register(&cluster, "steady").await;
    let leads = ["node", "transfer", "1", "--profile", "profile"];
    until("the west led", || async {
        let moved = json(&cluster.path(), &leads);
        (moved["leader"] == 1).then_some(())
    })
    .await;

    let mut wild = Vec::new();
    for name in ["wild-1", "wild-2", "wild-3"] {
        wild.push(Agent::register(&cluster, name).await);
    }
    let operator = cluster.client(&[0], Some(cluster.operator_identity()), long_retries());
    let (mut registrations, mut stops) = (Vec::new(), Vec::new());
    for round in 0..11 {
        let one = Agent::unregistered(&format!("agent-{round}"), OWNER);
        let begun = Instant::now();
        register(&operator, one.spec()).await.unwrap();
        registrations.push(begun.elapsed());
        stops.push(suspend(&operator, Subject::Agent(one.id.clone())).await);
    }
    println!("a registration: {:?}", median(registrations));
    println!("a stop, in force everywhere: {:?}", median(stops));

    // Partition the leader's region: the other two sites elect a new leader.
    cut_off(&cluster, &WEST);
    let (refused, stop) = tokio::join!(
        refuses(&cluster, &agent, 0),
        stopped(&cluster, &EAST, &wild[0])
    );
    println!("the west is cut off: it refuses after {refused:?}, the first stop took {stop:?}");
    println!(
        "the next stop: {:?}",
        stopped(&cluster, &EAST, &wild[1]).await
    );
    mint(&agent.at(&cluster, &EAST)).await.unwrap();
    cluster.network().heal();
    let begun = Instant::now();
    cluster.serving(0).await;
    println!("healed: the west serves after {:?}", begun.elapsed());

    // Partition the third site: both regions keep serving.
    cut_off(&cluster, &[THIRD]);
    let stop = stopped(&cluster, &WEST, &wild[2]).await;
    println!("the third place is cut off: a stop took {stop:?}");
    for region in [&WEST, &EAST] {
        mint(&agent.at(&cluster, region)).await.unwrap();
    }

    // Partition the east as well: the two remaining voters have no quorum.
    cut_off(&cluster, &EAST);
    let refused = refuses(&cluster, &agent, 0).await;
    println!("everything is apart: the west refuses after {refused:?}");
    cluster.network().heal();
    for position in 0..=THIRD {
        cluster.serving(position).await;
    }
    Agent::register(&cluster, "after").await;
}
