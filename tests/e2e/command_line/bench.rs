//! `chancery bench` sends the requests of real clients, and everything that it registers expires.

use chancery_tests::{
    chancery::{json, run},
    cluster::Cluster,
    until::until,
};

use super::shell::stderr;

const SHORT: [&str; 6] = [
    "--for",
    "300ms",
    "--warm-up",
    "50ms",
    "--profile",
    "profile",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn bench_runs_every_kind_of_load_and_reports_its_cost() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let loads: [&[&str]; 11] = [
        &["mint"],
        &["mint", "--stream"],
        &["mint", "--rate", "200"],
        &["check"],
        &["check", "--batch", "100", "--facts"],
        &["echo", "--batch", "100"],
        &["verify"],
        &["register"],
        &["suspend"],
        &["nothing"],
        &["fleet", "--agents", "20", "--rate", "200"],
    ];
    for load in loads {
        // On a busy machine, a run can end before its requests are sent or answered.
        let report = until(&format!("{load:?} was answered"), || async {
            let report = json(&home, &[&["bench"], load, &SHORT[..]].concat());
            let mut failed = report["failed"].as_object().unwrap().keys();
            assert!(failed.all(|it| it == "NOT_ASKED"), "{load:?}: {report}");
            (report["answered"].as_u64().unwrap() > 0).then_some(report)
        })
        .await;
        assert!(report["node_cpu_us"].as_f64().unwrap() > 0.0, "{load:?}");
        assert!(report["delay_us"]["p50"].as_u64().unwrap() > 0, "{load:?}");
    }
    let page = json(&home, &["agent", "list", "--profile", "profile"]);
    let agents = page.as_array().unwrap();
    assert!(!agents.is_empty());
    for agent in agents {
        assert!(!agent["expires_at"].is_null(), "it expires: {agent}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bench_rejects_an_invalid_load_and_names_the_option() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let output = run(
        &home,
        &[&["bench", "mint", "--rate", "0"], &SHORT[..]].concat(),
    );
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--rate"), "{}", stderr(&output));
}
