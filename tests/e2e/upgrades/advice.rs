//! What commands tell an operator whose cluster has not reached the newest version.

use chancery_tests::{chancery::Build, cluster::Cluster, released::Release, until::until};

/// Runs a command of this build. Returns whether it succeeded, and all that it printed.
fn operate(cluster: &Cluster, line: &str) -> (bool, String) {
    let arguments = Vec::from_iter(line.split(' ').chain(["--profile=profile"]));
    let output = Build::this().run(&cluster.path(), &arguments);
    let text = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.success(), text.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn an_older_leader_does_not_confirm_an_upgrade_and_doctor_names_it() {
    let Some(released) = Release::BEFORE_GATEWAYS.build() else {
        return;
    };
    let mut cluster = Cluster::of_build(released, 1).await;
    let (is_done, text) = operate(&cluster, "cluster upgrade");
    assert!(is_done && text.contains("unchanged"), "{text}");

    cluster.join_as(|node| node.build = Build::this()).await;
    let (is_done, text) = operate(&cluster, "cluster upgrade");
    assert!(!is_done && text.contains("node 1 (n1)"), "{text}");
    let (_, text) = operate(&cluster, "doctor");
    assert!(text.contains("upgrade n1"), "{text}");

    assert_eq!(cluster.nodes[0].stop(), Some(0));
    cluster.nodes[0].build = Build::this();
    cluster.spawn(0);
    until("doctor advised raising the version", || async {
        let (_, text) = operate(&cluster, "doctor");
        text.contains("`chancery cluster upgrade`").then_some(())
    })
    .await;
    let (is_done, text) = operate(&cluster, "cluster upgrade");
    assert!(is_done && !text.contains("unchanged"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_recovery_of_older_data_says_that_export_needs_a_higher_version() {
    let Some(released) = Release::BEFORE_GATEWAYS.build() else {
        return;
    };
    let mut cluster = Cluster::of_build(released, 1).await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let (is_done, text) = operate(&cluster, "recover --dir n1 --yes");
    assert!(
        is_done && text.contains("chancery cluster upgrade"),
        "{text}"
    );
    cluster.nodes[0].build = Build::this();
    cluster.start(0).await;
    let (is_done, text) = operate(&cluster, "export out --once");
    assert!(
        !is_done && text.contains("chancery cluster upgrade"),
        "{text}"
    );
    for line in ["cluster upgrade", "export out --once"] {
        let (is_done, text) = operate(&cluster, line);
        assert!(is_done, "{text}");
    }
}
