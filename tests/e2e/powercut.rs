//! Runs two rounds of the power failure drill (`make drill NAME=powercut`) as part of
//! `make test-load`.

use std::path::PathBuf;

use chancery_tests::powercut::round::Rig;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn acknowledged_writes_survive_a_power_loss() {
    let out = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("powercut");
    let mut rig = Rig::set_up(out).await;
    let mut lost = 0;
    for round in 0..2 {
        let (counts, violations) = rig.round(round).await;
        assert_eq!(violations, []);
        assert!(counts.acknowledged > 0 && counts.read > 0, "{counts}");
        assert!(counts.minted > 0, "{counts}");
        lost += counts.writes + counts.names;
    }
    assert!(
        lost > 0,
        "no unsynced data was lost, so the test shows nothing"
    );
}
