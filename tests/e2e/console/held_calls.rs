//! Held calls in the console.

use chancery_tests::{
    browser::Browser,
    gateway::{Approver, Deployment, text_body},
};

use super::{
    MARKUP,
    served::{Console, press, sees},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn an_approver_reads_a_call_as_text_and_approves_or_declines_it() {
    if !Browser::is_installed() {
        return;
    }
    let d = Deployment::start(&["--approval-wait=10m"]).await;
    let grant = "connection:api POST /refunds/ approval=required";
    let clerk = d.agent("clerk", &[grant]).await;
    let (approver, caller) = (Approver::of(&d), d.caller(0, &clerk, "api").await);
    let hold = async |target: &str| {
        let request = caller.request("POST", target).body(text_body(MARKUP));
        let caller = caller.clone();
        let answer = tokio::spawn(async move { caller.fetch(request.unwrap()).await });
        (approver.next().await.number, answer)
    };
    let console = Console::start(&d.cluster.path(), "anna");
    let browser = Browser::start();

    let (number, answer) = hold("/refunds/7").await;
    browser.open(&console.link);
    sees(&browser, "1 call is waiting for approval").await;
    press(&browser, "1 call is waiting for approval");
    sees(&browser, "POST api.test/refunds/7").await;
    press(&browser, &format!("Review and approve call {number}"));
    sees(&browser, MARKUP).await;
    assert!(d.upstream.requests().is_empty());
    press(&browser, &format!("Approve call {number}"));
    answer.await.unwrap().assert_ok();

    let (number, answer) = hold("/refunds/8").await;
    browser.open(&console.page("/approvals"));
    press(&browser, &format!("Decline call {number}"));
    sees(&browser, "the agent sees your reason").await;
    let _ = browser.value("document.querySelector('#reason').focus()");
    browser.types("not this one");
    press(&browser, &format!("Decline call {number}"));
    let answer = answer.await.unwrap();
    answer.assert_refused(403, "CALL_DECLINED");
    assert!(answer.body.contains("not this one"), "{}", answer.body);
    assert_eq!(d.upstream.requests().len(), 1);
}
