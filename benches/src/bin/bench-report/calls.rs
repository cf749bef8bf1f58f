//! Measures one node's CPU time for mints and token checks, relative to baselines.

use std::path::Path;

use chancery_benches::{
    load::{cost_us, run},
    ratio::{
        Bound::{AtLeast, AtMost},
        Ratio,
    },
    raw,
};
use chancery_tests::cluster::Cluster;
use serde_json::Value;

use crate::{ROUNDS, SHORT};

/// The number of fleet rounds, which is low because opening the connections is slow.
const FLEETS: usize = 3;

/// One round's CPU time per operation, in microseconds, for each RPC and for raw signatures.
struct Round {
    signature: f64,
    nothing: f64,
    unary: f64,
    streamed: f64,
    echoed: f64,
    checked: f64,
    known: f64,
    new: f64,
    verification: f64,
}

impl Round {
    fn of(home: &Path, round: usize) -> Self {
        println!("round {round} of {ROUNDS}");
        let cost = |load: &[&str]| cost_us(&run(home, &[load, &SHORT].concat()));
        Self {
            signature: raw::signature_us(),
            nothing: cost(&["nothing"]),
            unary: cost(&["mint"]),
            streamed: cost(&["mint", "--stream", "--in-flight", "64"]),
            echoed: cost(&["echo", "--in-flight", "64"]),
            checked: cost(&["check", "--batch", "1", "--facts", "--in-flight", "64"]),
            known: cost(&["check"]),
            new: cost(&["check", "--new"]),
            verification: raw::busy_verification_us(),
        }
    }

    const fn unary_control(&self) -> f64 {
        self.nothing + self.signature
    }
}

/// The load reports of 10,000 agents with a connection each, and the round that is their baseline.
struct Fleet<'r> {
    beside: &'r Round,
    minting: Value,
    asking_nothing: Value,
}

impl<'r> Fleet<'r> {
    fn of(home: &Path, beside: &'r Round) -> Self {
        println!("the fleet");
        let load = |load: &[&str]| run(home, &[load, &SHORT].concat());
        Self {
            beside,
            minting: load(&["fleet"]),
            asking_nothing: load(&["fleet", "--nothing"]),
        }
    }

    fn control(&self) -> f64 {
        cost_us(&self.asking_nothing) + self.beside.signature
    }
}

pub async fn by_one_node() -> (Vec<Ratio>, Value) {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let rounds: Vec<Round> = (1..=ROUNDS).map(|round| Round::of(&home, round)).collect();
    let fleets = rounds.iter().take(FLEETS);
    let fleets: Vec<Fleet<'_>> = fleets.map(|round| Fleet::of(&home, round)).collect();
    let of = |figure: fn(&Round) -> f64| rounds.iter().map(figure);
    let ratios = vec![
        Ratio::of(
            "mint_stream_cpu_per_raw_sign",
            "node's processor time for a streamed token / one raw signature",
            AtMost(2.3),
            of(|round| round.streamed / round.signature),
        ),
        Ratio::of(
            "mint_unary_cpu_per_control",
            "the same for a call of its own / (a call that does nothing + one raw signature)",
            AtMost(1.7),
            of(|round| round.unary / round.unary_control()),
        ),
        Ratio::of(
            "fleet_cpu_per_fleet_control",
            "the same for a mint of the fleet / (a call of the same fleet that does nothing + one raw signature)",
            AtMost(1.8),
            (fleets.iter()).map(|fleet| cost_us(&fleet.minting) / fleet.control()),
        ),
        Ratio::of(
            "check_stream_per_echo",
            "streamed checks for a second of the node's processor time / echoes of as many bytes",
            AtLeast(0.7),
            of(|round| round.echoed / round.checked),
        ),
        Ratio::of(
            "check_unary_cpu_per_control",
            "node's processor time for a check of a new token / (a call that does nothing + one raw verification)",
            AtMost(2.3),
            of(|round| round.new / (round.nothing + round.verification)),
        ),
        Ratio::of(
            "check_known_per_call",
            "node's processor time for a check of a token that it has verified before / a call that does nothing",
            AtMost(2.0),
            of(|round| round.known / round.nothing),
        ),
    ];
    let last = fleets.into_iter().next_back();
    (ratios, last.map_or(Value::Null, |fleet| fleet.minting))
}
