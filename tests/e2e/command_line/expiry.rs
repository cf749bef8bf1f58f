//! What `agent run` does when the issuing CA has expired or an operator ends its instance.

use std::{collections::BTreeMap, ffi::OsString, fs, path::Path};

use chancery_testing::Dev;
use chancery_tests::{preload, until::until};

use super::{
    quickstart::{AUDIENCE, begin, file, is_accepted, run, succeed},
    wrapped_program::Running,
};

/// The environment of a process whose wall clock is `days` ahead.
fn shifted_clock(home: &Path, days: i64) -> BTreeMap<&'static str, OsString> {
    let offset = home.join("offset");
    fs::write(&offset, (days * 86_400 * 1_000_000_000).to_ne_bytes()).unwrap();
    BTreeMap::from([
        ("LD_PRELOAD", preload::compile("clock", home).into()),
        ("CHANCERY_TEST_CLOCK", offset.into()),
    ])
}

fn agent_run(home: &Path, options: &str, program: &str) -> Running {
    Running::shell(
        home,
        &format!("exec \"$CHANCERY\" agent run billing {options} -- sh -c '{program}' 2>>log"),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_starts_without_an_issuing_ca_and_gets_its_certificate_after_the_renewal() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    fs::create_dir(home.join("tmp")).unwrap();
    let long_ago = shifted_clock(home, -100);
    Dev::start_with(home, Some("cluster"), |dev| dev.envs(&long_ago)).stop();
    // Without this key, `chancery dev` can renew only its expired server certificate.
    let key = home.join("cluster/ca/workload-root.key");
    fs::rename(&key, home.join("offline.key")).unwrap();
    let _dev = Dev::start(home, Some("cluster"));
    let grant = format!("{AUDIENCE} tools:call");
    until("the cluster had adopted today's date", || async {
        let allowed = run(home, &["allow", "billing", &grant]);
        allowed.status.success().then_some(())
    })
    .await;

    let program = "cp $CHANCERY_TOKEN_FILE token; touch started
        until test -s $CHANCERY_CERTIFICATE/svid.pem; do sleep 0.1; done";
    let mut running = agent_run(home, "", program);
    file(home, "started").await;
    assert!(is_accepted(home, "token"));
    let log = fs::read_to_string(home.join("log")).unwrap();
    assert!(log.contains("without a certificate"), "{log}");

    fs::rename(home.join("offline.key"), key).unwrap();
    let renew = ["workload-root", "renew", "--ca=cluster/ca", "--if-due"];
    succeed(home, &renew);
    assert!(succeed(home, &renew).contains("renewal due"));
    assert!(running.exit().await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_run_enrols_again_or_exits_after_an_operator_ends_its_instance() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    succeed(home, &["agent", "secret", "billing", "--out=secret"]);
    let mut stranded = agent_run(home, "--secret secret", "touch first; exec sleep 600");
    let program = "ln -s $CHANCERY_TOKEN_FILE token; exec sleep 600";
    let _with_registrar = agent_run(home, "", program);
    file(home, "first").await;
    file(home, "token").await;
    let listed = succeed(home, &["agent", "instances", "billing", "--output=json"]);
    for instance in serde_json::from_str::<Vec<serde_json::Value>>(&listed).unwrap() {
        let number = instance["number"].to_string();
        succeed(home, &["agent", "end-instance", &number, "--reason=test"]);
    }

    assert_eq!(stranded.exit().await.code(), Some(3));
    let log = fs::read_to_string(home.join("log")).unwrap();
    assert!(log.contains("could not enrol again"), "{log}");
    until("the other program had a new token", || async {
        is_accepted(home, "token").then_some(())
    })
    .await;
}
