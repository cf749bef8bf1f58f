//! An approval lets exactly the approved call through, once, while its agent still wants it and may make it.

use chancery_client::v1;
use chancery_tests::{
    cluster::Cluster,
    gateway::{Approver, Deployment, Program, SECRET},
    until::until,
};
use futures::future::join_all;
use serde_json::Value;

use super::*;

/// Waits until the call log has a record with this result.
pub(super) async fn record_with(d: &Deployment, result: &str) -> Value {
    until("the call was recorded", || async {
        let records = d.json(&["calls", "--each"]);
        records
            .as_array()?
            .iter()
            .find(|it| it["result"] == result)
            .cloned()
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_call_is_sent_when_it_is_approved_and_its_record_names_the_approver() {
    let d = Deployment::start(LONG_WAIT).await;
    d.agent("clerk", &[REFUNDS, "connection:api POST /refunds/small"])
        .await;
    let (approver, program) = (Approver::of(&d), Program::of_agent(&d, "clerk"));
    let caller = program.connect("api.test").await;
    let body = format!("{{\"amount\":5,\"note\":\"{SECRET}\u{202e}\"}}");
    let held = post_in_background(&caller, "/refunds/7?notify=1", &body);

    let call = approver.next().await;
    assert_eq!(
        (&*call.summary, &*call.connection),
        ("POST api.test/refunds/7", "api")
    );
    let preview = approver.preview(call.number).await;
    assert!(
        preview.contains("?notify=1") && preview.contains(r#"{"amount":5,"#),
        "{preview}"
    );
    assert!(
        !preview.contains(SECRET) && !preview.contains('\u{202e}'),
        "{preview}"
    );
    assert!(executed(&d).is_empty());
    approver.approve(call.number).await;
    held.await.unwrap().assert_ok();
    assert_eq!(executed(&d), [body]);

    let approval = &record_with(&d, "200").await["approval"];
    assert_eq!(approval["number"], call.number);
    assert_eq!(approval["answered_by"], "operator:anna");
    assert!(d.succeed(&["calls", "--each"]).contains("operator:anna"));

    let is_exported = async || {
        let rows = d.succeed(&["export", "-", "--once"]);
        rows.contains(r#""answered_by":"operator:anna""#)
            .then_some(())
    };
    until("the export named the approver", is_exported).await;

    // The plain grant is preferred, although it was added later.
    post(&program.connect("api.test").await, "/refunds/small", "1")
        .await
        .assert_ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_approval_lets_through_one_call_with_the_approved_arguments() {
    let d = Deployment::on(Cluster::of(1).await, 2, NO_WAIT).await;
    let (clerk, other) = (
        d.agent("clerk", &[REFUNDS]).await,
        d.agent("other", &[REFUNDS]).await,
    );
    let approver = Approver::of(&d);
    let callers = [
        d.caller(0, &clerk, "api").await,
        d.caller(1, &clerk, "api").await,
    ];
    let number = request_approval(&callers[0], "/refunds/7", "5").await;
    assert_eq!(
        request_approval(&callers[1], "/refunds/7", "5").await,
        number
    );
    approver.approve(number).await;

    let stranger = d.caller(0, &other, "api").await;
    for (caller, target, body) in [
        (&callers[0], "/refunds/7", "500"),
        (&callers[0], "/refunds/8", "5"),
        (&callers[0], "/refunds/7?twice=1", "5"),
        (&stranger, "/refunds/7", "5"),
    ] {
        assert_ne!(request_approval(caller, target, body).await, number);
    }
    assert!(executed(&d).is_empty());

    let racing = callers
        .iter()
        .cycle()
        .take(12)
        .map(|it| post(it, "/refunds/7", "5"));
    let (sent, refused): (Vec<_>, Vec<_>) = join_all(racing)
        .await
        .into_iter()
        .partition(|it| it.status == 200);
    assert_eq!((sent.len(), executed(&d)), (1, vec!["5".to_owned()]));
    for answer in refused
        .iter()
        .chain([&post(&callers[0], "/refunds/7", "5").await])
    {
        answer.assert_refused(403, "CALL_ALREADY_SENT");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declined_call_gets_the_reason_and_is_not_raised_again() {
    let d = Deployment::start(LONG_WAIT).await;
    let (clerk, approver) = (d.agent("clerk", &[REFUNDS]).await, Approver::of(&d));
    let caller = d.caller(0, &clerk, "api").await;
    let held = post_in_background(&caller, "/refunds/7", "5");
    approver
        .decline(approver.next().await.number, "Order 7 was \"free\"")
        .await;
    for answer in [held.await.unwrap(), post(&caller, "/refunds/7", "5").await] {
        let message = answer.assert_refused(403, "CALL_DECLINED").json()["message"].clone();
        assert!(
            message.as_str().unwrap().ends_with("Order 7 was \"free\""),
            "{message}"
        );
    }
    assert!(approver.pending().await.is_empty() && executed(&d).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_approval_for_a_time_covers_one_resource_until_it_is_withdrawn() {
    let d = Deployment::start(LONG_WAIT).await;
    let (clerk, approver) = (d.agent("clerk", &[REFUNDS]).await, Approver::of(&d));
    let caller = d.caller(0, &clerk, "api").await;
    let held = ["1", "2"].map(|body| post_in_background(&caller, "/refunds/7", body));
    let both = || async { Some(approver.pending().await).filter(|it| it.len() == 2) };
    let number = until("both calls were held", both).await[0].number;
    approver.approve_for_a_time(number).await;
    for answer in join_all(held).await {
        answer.unwrap().assert_ok();
    }
    post(&caller, "/refunds/7", "1").await.assert_ok();

    let _elsewhere = post_in_background(&caller, "/refunds/8", "1");
    let elsewhere = approver.next().await;
    assert_eq!(elsewhere.summary, "POST api.test/refunds/8");
    approver.decline(elsewhere.number, "no").await;
    approver.decline(number, "enough").await;
    let _later = post_in_background(&caller, "/refunds/7", "3");
    assert_eq!(approver.next().await.summary, "POST api.test/refunds/7");
    assert_eq!(executed(&d).len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_approval_survives_neither_a_suspension_nor_the_removal_of_its_grant() {
    let d = Deployment::start(NO_WAIT).await;
    let clerk = d.agent("clerk", &[REFUNDS, "connection:other GET /"]).await;
    let approver = Approver::of(&d);
    let mut number = request_approval(&d.caller(0, &clerk, "api").await, "/refunds/7", "5").await;
    for changes in [
        [
            &["suspend", "clerk", "--reason=test"][..],
            &["resume", "clerk", "--reason=test"],
        ],
        [
            &["disallow", "clerk", REFUNDS],
            &["allow", "clerk", REFUNDS],
        ],
    ] {
        approver.approve(number).await;
        let before = d.caller(0, &clerk, "api").await;
        for change in changes {
            d.succeed(change);
        }
        assert_eq!(post(&before, "/refunds/7", "5").await.status, 401);
        let again = request_approval(&d.caller(0, &clerk, "api").await, "/refunds/7", "5").await;
        assert_ne!(std::mem::replace(&mut number, again), again);
    }
    assert!(executed(&d).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_call_ends_with_its_token_or_its_gateway() {
    let mut d = Deployment::start(LONG_WAIT).await;
    let (clerk, approver) = (d.agent("clerk", &[REFUNDS]).await, Approver::of(&d));
    let held = post_in_background(&d.caller(0, &clerk, "api").await, "/refunds/7", "5");
    approver.next().await;
    d.succeed(&["suspend", "clerk", "--reason=test"]);
    assert_eq!(held.await.unwrap().status, 401);

    d.succeed(&["resume", "clerk", "--reason=test"]);
    let held = post_in_background(&d.caller(0, &clerk, "api").await, "/refunds/7", "5");
    approver.next().await;
    assert_eq!(d.gateways[0].stop().await, Some(0));
    held.await.unwrap().assert_refused(503, "GATEWAY_NOT_READY");
    assert!(executed(&d).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_is_not_sent_after_its_client_has_given_up() {
    let d = Deployment::start(LONG_WAIT).await;
    let (clerk, approver) = (d.agent("clerk", &[REFUNDS]).await, Approver::of(&d));
    let program = Program::of_agent(&d, "clerk");
    let connect = async |way: usize| match way {
        0 => d.caller(0, &clerk, "api").await,
        1 => d.http1_caller(0, &clerk, "api").await,
        _ => program.connect("api.test").await,
    };
    for way in 0..3 {
        let held = post_in_background(&connect(way).await, "/refunds/7", &way.to_string());
        let number = approver.next().await.number;
        held.abort();
        until("the gateway had dropped the call", || async {
            (d.gateways[0].counter("chancery_gateway_open_streams").await == 0.0).then_some(())
        })
        .await;
        approver.approve(number).await;
        // Only a new attempt uses the approval.
        post(&connect(way).await, "/refunds/7", &way.to_string())
            .await
            .assert_ok();
    }
    assert_eq!(executed(&d), ["0", "1", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_certainly_was_not_sent_keeps_its_approval() {
    let mut d = Deployment::start(NO_WAIT).await;
    let (clerk, approver) = (
        d.agent("clerk", &[REFUNDS, "connection:other GET /"]).await,
        Approver::of(&d),
    );
    let caller = d.caller(0, &clerk, "api").await;
    approver
        .approve(request_approval(&caller, "/refunds/7", "5").await)
        .await;

    d.succeed(&["budget", "set", "clerk", "api", "0", "calls/day"]);
    post(&caller, "/refunds/7", "5")
        .await
        .assert_refused(429, "BUDGET_EXHAUSTED");
    d.succeed(&["budget", "remove", "clerk", "api", "calls/day"]);

    // Without the upstream server's root certificate, the TLS handshake fails after the claim.
    let flags = d.flags();
    d.gateways[0].stop().await;
    d.gateways[0]
        .start(&Vec::from_iter(
            flags.iter().filter(|it| !it.contains("upstream-ca")),
        ))
        .await;
    let unsent = post(&d.caller(0, &clerk, "api").await, "/refunds/7", "5").await;
    unsent.assert_refused(502, "UPSTREAM_UNREACHABLE");
    d.gateways[0].stop().await;
    d.gateways[0].start(&flags).await;
    post(&d.caller(0, &clerk, "api").await, "/refunds/7", "5")
        .await
        .assert_ok();
    assert_eq!(executed(&d), ["5"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_floods_the_queue_is_refused_and_hinders_nobody_else() {
    let d = Deployment::start(NO_WAIT).await;
    let (flooder, clerk) = (
        d.agent("flooder", &[REFUNDS]).await,
        d.agent("clerk", &[REFUNDS]).await,
    );
    let caller = d.caller(0, &flooder, "api").await;
    let bodies = Vec::from_iter((0..100).map(|it| it.to_string()));
    let answers = join_all(bodies.iter().map(|it| post(&caller, "/refunds/7", it))).await;
    let count = |reason| {
        answers
            .iter()
            .filter(|it| it.reason() == Some(reason))
            .count()
    };
    assert_eq!(
        (count("CALL_NEEDS_APPROVAL"), count("HELD_CALLS_FULL")),
        (16, 84)
    );
    request_approval(&d.caller(0, &clerk, "api").await, "/refunds/7", "5").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delegated_call_needs_approval_if_either_agents_grant_does() {
    let d = Deployment::start(NO_WAIT).await;
    let (careful, free) = (
        d.agent("careful", &[REFUNDS]).await,
        d.agent("free", &["connection:api ANY /"]).await,
    );
    let approver = Approver::of(&d);
    for (from, to) in [(&careful, &free), (&free, &careful)] {
        let request = v1::MintRequest {
            audience: "connection:api".to_owned(),
            ..Default::default()
        };
        let offer = v1::MintRequest {
            may_act: to.id.clone(),
            ..request.clone()
        };
        let offer = from.at(&d.cluster, &[0]).mint(offer).await.unwrap();
        let delegated = to
            .at(&d.cluster, &[0])
            .exchange(&offer.token, request)
            .await
            .unwrap();
        let caller = d.caller(0, to, "api").await.with_token(&delegated.token);
        let number = request_approval(&caller, "/refunds/7", "5").await;
        let call = approver.next().await;
        assert_eq!(
            (call.agent, call.delegators),
            (to.id.clone(), vec![from.id.clone()])
        );
        approver.approve(number).await;
        post(&caller, "/refunds/7", "5").await.assert_ok();
    }
}
