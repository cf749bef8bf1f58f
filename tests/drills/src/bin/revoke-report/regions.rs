//! Measures how the distance between nodes affects a registration and a suspension.

use std::time::{Duration, Instant};

use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{Agent, OWNER, register},
    cluster::{Cluster, long_retries},
    network::Network,
    stop::suspend,
};

use crate::spans::Durations;

const VOTERS: u8 = 3;
/// The number of agents that are registered and suspended in each placement.
pub const AGENTS: usize = 50;

/// A cluster in two regions. Node 1 leads, and any node after the voters is a read replica.
pub struct Placement {
    pub name: &'static str,
    /// The number of nodes in the leader's region, including the leader.
    near: u8,
    distant: u8,
    pub round_trip: Duration,
}

pub const PLACEMENTS: [Placement; 4] = [
    Placement::new("A read replica", 3, 1, 50),
    Placement::new("A read replica", 3, 1, 200),
    Placement::new("One voter", 2, 1, 100),
    Placement::new("Two voters", 1, 2, 100),
];

/// The latencies measured for one `Placement` of nodes across regions.
pub struct Latencies {
    pub registrations: Durations,
    pub suspensions: Durations,
}

impl Placement {
    const fn new(name: &'static str, near: u8, distant: u8, round_trip_ms: u64) -> Self {
        Self {
            name,
            near,
            distant,
            round_trip: Duration::from_millis(round_trip_ms),
        }
    }

    async fn cluster(&self) -> Cluster {
        let nodes = self.near + self.distant;
        let network = Network::of_proxies();
        if let Network::Proxies(_, proxies) = &network {
            for here in 1..=self.near {
                for there in self.near + 1..=nodes {
                    proxies.separate(here, there, self.round_trip / 2);
                }
            }
        }
        let mut cluster = Cluster::create_on(network, &["--jwks-max-age", "1s"], |_| {}).await;
        for number in 2..=nodes {
            let joined = cluster.join().await;
            if number <= VOTERS {
                cluster.promote(joined).await;
            }
        }
        cluster
    }

    pub async fn measure(&self) -> Latencies {
        let cluster = self.cluster().await;
        let operator = cluster.client(&[0], Some(cluster.operator_identity()), long_retries());
        // Register one agent before measuring, because that also creates the owner that the
        // measured agents need.
        Agent::register(&cluster, "first").await;
        let (mut registrations, mut suspensions) = (Vec::new(), Vec::new());
        for number in 0..AGENTS {
            let agent = Agent::unregistered(&format!("agent-{number}"), OWNER);
            let begun = Instant::now();
            register(&operator, agent.spec()).await.unwrap();
            registrations.push(begun.elapsed());
            suspensions.push(suspend(&operator, Subject::Agent(agent.id)).await);
        }
        assert_eq!(cluster.leader(&[0, 1, 2]).await, 0, "the leader changed");
        Latencies {
            registrations: Durations::of(registrations),
            suspensions: Durations::of(suspensions),
        }
    }
}
