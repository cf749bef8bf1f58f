//! Two rounds of `make nemesis` in every run of the tests: one in network namespaces (or behind
//! proxies where these are not permitted), and one behind proxies.

use std::path::PathBuf;

use chancery_tests::{
    nemesis::{
        load::Pace,
        round::{Outcomes, Setup, run},
    },
    network::Network,
};

/// Runs one round. Its faults follow from its number: here links that are cut, a kill and a pause.
async fn round(round: u64, network: Network) -> Outcomes {
    let setup = Setup {
        steps: 2,
        voters: 3,
        pace: Pace::MODEST,
        out: PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("nemesis"),
    };
    let outcomes = run(round, &setup, network).await;
    assert_eq!(outcomes.violations, []);
    outcomes
}

/// The rounds follow one another, because two cores are too slow for two clusters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_under_faults_breaks_no_law() {
    let tally = round(0, Network::that_can_be_cut()).await.tally;
    // Without any of these operations the round would show nothing.
    assert!(tally.accepted > 0 && tally.rejected > 0, "{tally}");
    assert!(tally.minted > 0 && tally.acknowledged > 0, "{tally}");
    assert!(tally.read > 0 && tally.faults == 2, "{tally}");

    let tally = round(6, Network::of_proxies()).await.tally;
    assert!(tally.accepted > 0 && tally.acknowledged > 0, "{tally}");
}
