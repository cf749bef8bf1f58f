//! The calls of a released gateway, which records no details.

use std::future::ready;

use chancery_tests::{gateway::Deployment, released::Release, until::until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_released_gateway_hides_no_change_and_cannot_bypass_required_recording() {
    let Some(released) = Release::BEFORE_OPERATIONS.build() else {
        return;
    };
    let mut d = Deployment::start(&[]).await;
    let flags = d.flags();
    assert_eq!(d.gateways[0].stop().await, Some(0));
    d.gateways[0].build = released;
    d.gateways[0].start(&flags).await;
    let agent = d.agent("a", &["connection:api ANY /"]).await;
    let caller = d.caller(0, &agent, "api").await;
    caller.get("/orders").await.assert_ok();
    caller.post("/orders", "{}").await.assert_ok();
    let changes = until("the change was listed", || {
        ready(Some(d.json(&["calls", "--changes"])).filter(|it| it[0].is_object()))
    })
    .await;
    assert_eq!(changes.as_array().unwrap().len(), 1);
    assert_eq!(
        [&changes[0]["method"], &changes[0]["result"]],
        ["POST", "unknown"]
    );

    let _ = d.run(&["connection", "recording", "api", "--required=true"]);
    caller
        .post("/orders", "{}")
        .await
        .assert_refused(404, "UNKNOWN_CONNECTION");
}
