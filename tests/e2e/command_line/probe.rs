//! `chancery probe`.

use std::os::unix::net::UnixListener;

use chancery_testing::Dev;
use chancery_tests::chancery::run;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_probe_succeeds_only_while_its_target_serves() {
    let home = tempfile::tempdir().unwrap();
    let probe = |option, target: &str| run(home.path(), &["probe", option, target]).status.code();
    let ports = Dev::free_ports();
    let admin = format!("127.0.0.1:{}", ports[2]);
    let mut dev = Dev::start_on(home.path(), None, ports);
    assert_eq!(probe("--admin", &admin), Some(0));
    dev.stop();
    assert_eq!(probe("--admin", &admin), Some(1));

    let listener = UnixListener::bind(home.path().join("socket")).unwrap();
    assert_eq!(probe("--socket", "socket"), Some(0));
    // The file stays, as after a crash.
    drop(listener);
    assert_eq!(probe("--socket", "socket"), Some(1));
}
