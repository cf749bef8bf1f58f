//! Everything that `make attacks` tries is refused.

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_must_not_succeed_does() {
    let report = chancery_tests::attacks::run().await;
    assert_eq!(report.failed, Vec::<String>::new());
    assert!(report.passed >= 150, "{} were tried", report.passed);
}
