//! How a run follows its person's account at the identity provider.

use std::os::unix::fs::PermissionsExt;

use chancery_tests::gateway::{next_chunk, read_to_end};
use rustix::process::{Pid, Signal, kill_process};

use super::*;

/// Short enough to wait for, and long enough for a loaded machine.
const GRACE_S: u32 = 15;

fn signal(program: &Program, signal: Signal) {
    kill_process(Pid::from_raw(program.pid().cast_signed()).unwrap(), signal).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabling_a_person_or_removing_their_group_ends_only_their_runs_and_streams() {
    let c = Company::with_grace(GRACE_S).await;
    let [ann, mut bob, mut cat] = ["ann", "bob", "cat"].map(|user| c.log_in_and_run(user));
    let mut anns_stream = ann.connect(HOST).await.open("/sse").await;
    let bobs_stream = bob.connect(HOST).await.open("/sse").await;
    // Bob's supervisor cannot be what ends his stream.
    signal(&bob, Signal::STOP);
    let mut dan = c.log_in_and_run("dan");
    c.provider
        .accounts()
        .disabled
        .extend(["bob", "dan"].map(str::to_owned));
    c.provider
        .accounts()
        .groups
        .insert("cat".to_owned(), Vec::new());

    assert_ends(&mut cat, "may no longer run this agent").await;
    assert_ends(&mut dan, "disabled your account").await;
    c.assert_fails("dan", "agent run coder -- true", "disabled your account");
    until("the gateway had cut Bob's stream", async || {
        let cut = c.d.gateways[0].counter("chancery_gateway_streams_cut_total");
        (cut.await > 0.0).then_some(())
    })
    .await;
    signal(&bob, Signal::CONT);
    assert!(read_to_end(bobs_stream).await.is_err());
    until_it_works(&bob, false).await;
    c.admin("suspend person bob --reason left");
    assert_ends(&mut bob, "suspended").await;

    // Ann's stream has outlived the token that opened it.
    c.d.upstream.tick();
    assert!(next_chunk(&mut anns_stream).await.unwrap().is_some());
    assert!(works(&ann).await);
    assert!(
        !ann.errors().contains("chancery agent run:"),
        "{}",
        ann.errors()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_runs_never_use_a_rotating_refresh_token_twice() {
    let c = Company::with_grace(GRACE_S).await;
    c.log_in("ann");
    let runs = [c.run("ann"), c.run("ann"), c.run("ann")];
    // All of them become due while the first refresh is in flight.
    c.provider.accounts().held.insert(0);
    until("a refresh had begun", async || {
        (c.provider.accounts().waiting > 0).then_some(())
    })
    .await;
    c.json("ann", "agent instances");
    let fourth = c.command("ann", "agent run coder -- true").spawn();
    c.json("ann", "agent instances");
    c.json("ann", "whoami");
    assert_eq!(c.provider.accounts().waiting, 1);
    c.provider.accounts().held.clear();
    assert!(fourth.unwrap().wait().unwrap().success());
    c.refreshes(0, 3).await;
    assert!(!c.provider.accounts().sessions[0].has_ended);
    for run in &runs {
        until_it_works(run, true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_refusal_of_the_previous_session_does_not_erase_a_new_login() {
    let c = Company::with_grace(GRACE_S).await;
    let run = c.log_in_and_run("ann");
    c.provider.accounts().held.insert(0);
    until("a refresh had begun", async || {
        (c.provider.accounts().waiting > 0).then_some(())
    })
    .await;
    c.log_in("ann");
    c.provider.accounts().sessions[0].has_ended = true;
    c.provider.accounts().held.clear();
    c.refreshes(1, 2).await;
    until_it_works(&run, true).await;
    assert!(
        !run.errors().contains("has ended your session"),
        "{}",
        run.errors()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_id_tokens_on_refresh_login_says_when_runs_end() {
    let c = Company::with_grace(GRACE_S).await;
    c.provider.accounts().omits_id_tokens = true;
    let printed = c.log_in("ann");
    assert!(printed.contains("so your runs end at 2"), "{printed}");
    let mut run = c.run("ann");
    assert!(works(&run).await);
    assert_ends(&mut run, "does not renew your ID token").await;
    assert!(run.errors().contains("unless you run `chancery login`"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_survives_a_short_outage_of_the_provider_and_resumes_after_a_long_one() {
    let c = Company::with_grace(GRACE_S).await;
    let run = c.log_in_and_run("ann");
    c.provider.accounts().is_down = true;
    until_it_says(&run, "The run keeps its access").await;
    assert!(works(&run).await);
    c.provider.accounts().is_down = false;
    until_it_says(&run, "the run continues").await;

    c.provider.accounts().is_down = true;
    until_it_works(&run, false).await;
    c.provider.accounts().is_down = false;
    until_it_works(&run, true).await;
    run.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_sleep_a_run_continues_or_waits_for_a_login() {
    let c = Company::with_grace(GRACE_S).await;
    let runs = ["ann", "bob"].map(|user| c.log_in_and_run(user));
    runs.iter().for_each(|run| signal(run, Signal::STOP));
    until("the grace period had passed", async || {
        let listed = c.d.json(&["agent", "instances", "coder"]);
        let now = Command::new("date")
            .args(["-u", "-d", "-2 seconds", "+%FT%TZ"])
            .output()
            .unwrap();
        let has_lapsed = |run: &Value| run["confirmed_until"].as_str().unwrap() < text(&now).trim();
        listed
            .as_array()
            .unwrap()
            .iter()
            .all(has_lapsed)
            .then_some(())
    })
    .await;
    // Bob's session has been idle for too long.
    c.provider.accounts().sessions[1].has_ended = true;
    runs.iter().for_each(|run| signal(run, Signal::CONT));
    let [ann, bob] = runs;
    until_it_works(&ann, true).await;
    until_it_says(&bob, "no access until you run `chancery login`").await;
    let refused = bob.connect(HOST).await.get("/small").await;
    assert!(refused.body.contains("chancery login"), "{refused:?}");
    c.log_in("bob");
    until_it_works(&bob, true).await;
    ann.finish();
    bob.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sleeping_run_stays_listed_for_a_week_and_can_be_stopped() {
    let c = Company::start().await;
    let mut run = c.log_in_and_run("ann");
    signal(&run, Signal::STOP);
    let listed = c.json("ann", "agent instances");
    let ends_in = listed[0]["ends_in"].as_str().unwrap();
    assert!(
        ends_in.starts_with("6d") || ends_in.starts_with("7d"),
        "{ends_in}"
    );
    c.json("ann", "stop");
    signal(&run, Signal::CONT);
    assert_ends(&mut run, "the run was stopped").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logout_deletes_and_revokes_the_refresh_token() {
    let c = Company::with_grace(GRACE_S).await;
    let printed = c.log_in("ann");
    assert!(
        printed.contains("offline_access") && !printed.contains("refresh-0"),
        "{printed}"
    );
    let file = c.d.cluster.path().join("ann/person.json");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let mut run = c.run("ann");
    c.json("ann", "logout");
    assert!(!file.exists() && c.provider.accounts().sessions[0].has_ended);
    assert_ends(&mut run, "has logged out").await;
}
