//! Everything that `make drill NAME=attacks` tries is refused.

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn every_attack_is_refused() {
    let report = chancery_tests::attacks::run().await;
    assert_eq!(report.failed, Vec::<String>::new());
    assert!(report.passed >= 150, "{} were tried", report.passed);
}
