//! Runs two rounds of the fault injection drill (`make drill NAME=nemesis`). The first cuts links
//! between nodes with network namespaces, or with proxies if namespaces are not permitted. The
//! second always uses proxies.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use chancery_tests::{
    ledger::Ledger,
    nemesis::{
        fault::{FAULTS, Fault, plan},
        load::Intervals,
        round::{Outcomes, Setup, run},
    },
    network::Network,
};

/// Runs one round, whose number seeds its faults.
async fn round(round: u64, network: Network) -> Outcomes {
    let setup = Setup {
        steps: 2,
        voters: 3,
        intervals: Intervals::MODEST,
        out: PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("nemesis"),
    };
    let outcomes = run(round, &setup, network).await;
    assert_eq!(outcomes.violations, []);
    outcomes
}

/// The rounds follow one another, because two cores are too slow for two clusters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_cluster_under_faults_violates_no_invariant() {
    let tally = round(1166, Network::partitionable()).await.tally;
    // Without any of these operations the round would show nothing.
    assert!(tally.accepted > 0 && tally.rejected > 0, "{tally}");
    assert!(tally.minted > 0 && tally.acknowledged > 0, "{tally}");
    assert!(tally.read > 0 && tally.faults == 2, "{tally}");

    let tally = round(1040, Network::of_proxies()).await.tally;
    assert!(tally.accepted > 0 && tally.acknowledged > 0, "{tally}");
}

#[test]
fn a_reopened_round_log_counts_a_repeated_round_once() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("log/rounds.jsonl");
    let counts = |number: u64| BTreeMap::from([("lost".to_owned(), number)]);
    let mut ledger = Ledger::open(&path, 0);
    ledger.add(0, counts(1));
    ledger.add(1, counts(2));
    let mut again = Ledger::open(&path, 1);
    again.add(1, counts(3));
    let all: Vec<_> = Ledger::<BTreeMap<String, u64>>::open(&path, 2)
        .all()
        .cloned()
        .collect();
    assert_eq!(all, [counts(1), counts(3)]);
    assert_eq!(
        Ledger::<BTreeMap<String, u64>>::open(&path, 0)
            .all()
            .count(),
        0
    );
}

#[test]
fn plans_are_deterministic_and_cover_every_fault() {
    // The two rounds that run above must keep covering a kill and both kinds of partition.
    let pair = |round| [0, 1].map(|step| plan(round, 2)[step].fault);
    assert_eq!(pair(1166), [Fault::NodeKilled, Fault::LeaderCutOff]);
    assert_eq!(pair(1040), [Fault::NodeMute, Fault::NodeDeaf]);
    assert_eq!(plan(7, 3), plan(7, 3));
    assert_ne!(plan(7, 3), plan(23, 3));
    let faults = |round| plan(round, 3).into_iter().map(|step| step.fault);
    let seen: BTreeSet<Fault> = (100..122).flat_map(faults).collect();
    assert_eq!(seen, BTreeSet::from(FAULTS));
}
