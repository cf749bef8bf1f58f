//! Tests that an approved call is never executed twice, even while gateways and leaders are killed.
//! Clients race to use each approval, and the mock API refuses some calls and drops the connection
//! on others.
//!
//! `make drill NAME=approvals` runs this test with 1,000 approved calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{Router, body::Body, extract::Path, http::StatusCode, routing};
use chancery_tests::{
    cluster::Cluster,
    gateway::{Approver, Program, Upstream},
    until::until,
};
use futures::{StreamExt as _, future::join_all};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::*;

const WORKERS: usize = 8;
/// How many calls finish between two kills.
const CALLS_PER_KILL: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Keeps calls in flight, so that kills fall between a claim and its response.
const UPSTREAM_LATENCY: Duration = Duration::from_millis(100);

const fn is_declined(call: usize) -> bool {
    call % 11 == 10
}

/// Whether the API refuses this call's first attempt.
const fn is_refused(call: usize) -> bool {
    call % 5 == 1
}

/// Whether the API executes this call, but drops the connection in the middle of a response that
/// looks like a refusal.
const fn is_dropped(call: usize) -> bool {
    call % 5 == 3
}

/// Repeats a call after every failure, until the answer is final. Returns that answer.
async fn insist(program: &Program, call: usize) -> String {
    loop {
        let caller = program.connect("api.test").await;
        let request = caller
            .request("POST", &format!("/refunds/{call}"))
            .body(text_body("5"));
        if let Ok(response) = caller.send(request.unwrap()).await {
            let reason = response
                .headers()
                .get("chancery-reason")
                .map(|it| it.to_str().unwrap().to_owned());
            let is_executed = response.status().is_success();
            let is_complete = response.into_body().collect().await.is_ok();
            match reason.as_deref() {
                None if is_complete && is_executed => return "executed".to_owned(),
                Some(reason @ ("CALL_ALREADY_SENT" | "CALL_DECLINED")) => return reason.to_owned(),
                _ => {}
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Maps each call to the numbers of the approval requests that it has caused.
type Requests = Arc<Mutex<BTreeMap<usize, BTreeSet<u64>>>>;

async fn answer_everything(approver: Approver, requests: Requests) {
    loop {
        let mut answers = Vec::new();
        for held in approver.pending().await {
            let call: usize = held.summary.rsplit('/').next().unwrap().parse().unwrap();
            let mut requests = requests.lock();
            let numbers = requests.entry(call).or_default();
            if numbers.insert(held.number) {
                answers.push((call, held.number));
            }
            let most = 1 + usize::from(is_refused(call));
            assert!(numbers.len() <= most, "call {call} was raised again");
        }
        let answer = async |(call, number)| match is_declined(call) {
            true => approver.decline(number, "no").await,
            false => approver.approve(number).await,
        };
        join_all(answers.into_iter().map(answer)).await;
        sleep(RETRY_PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn approved_calls_arrive_at_most_once_while_gateways_and_leaders_are_killed() {
    let approved: usize = std::env::var("APPROVED_CALLS").map_or(50, |it| it.parse().unwrap());
    let total = approved + approved / 10;
    let received = Arc::new(Mutex::new(Vec::new()));
    let log = received.clone();
    let refund = async move |Path(call): Path<usize>| {
        let is_first = !log.lock().contains(&call);
        log.lock().push(call);
        sleep(UPSTREAM_LATENCY).await;
        let dropped = futures::stream::iter([Ok("con"), Err(std::io::Error::other("dropped"))]);
        let dropped = dropped.then(async |part| {
            sleep(RETRY_PAUSE).await;
            part
        });
        match call {
            _ if is_refused(call) && is_first => (StatusCode::CONFLICT, Body::from("conflict")),
            _ if is_dropped(call) => (StatusCode::CONFLICT, Body::from_stream(dropped)),
            _ => (StatusCode::OK, Body::empty()),
        }
    };
    let upstream = Upstream::serving(Router::new().route("/refunds/{call}", routing::post(refund)));
    let mut d = Deployment::with_upstream(Cluster::of(3).await, upstream, 2, &[]).await;
    d.agent("clerk", &[REFUNDS]).await;
    let program = Arc::new(Program::of_agent(&d, "clerk"));
    let requests = Requests::default();
    let approving = tokio::spawn(answer_everything(Approver::of(&d), requests.clone()));

    let (next, outcomes) = (
        Arc::new(AtomicUsize::new(0)),
        Arc::new(Mutex::new(BTreeMap::new())),
    );
    let workers = Vec::from_iter((0..WORKERS).map(|_| {
        let (program, next, outcomes) = (program.clone(), next.clone(), outcomes.clone());
        tokio::spawn(async move {
            while let Some(call) =
                Some(next.fetch_add(1, Ordering::Relaxed)).filter(|it| *it < total)
            {
                let both = join_all([insist(&program, call), insist(&program, call)]).await;
                outcomes.lock().insert(call, both);
            }
        })
    }));

    let (flags, mut kills) = (d.flags(), 0);
    loop {
        let goal = total.min(outcomes.lock().len() + CALLS_PER_KILL);
        until("more calls had finished", || async {
            assert!(!approving.is_finished(), "the approver has failed");
            (outcomes.lock().len() >= goal).then_some(())
        })
        .await;
        if goal == total {
            break;
        }
        // The leader and a gateway die together, and in turn each alone.
        let leader = d.cluster.leader(&[0, 1, 2]).await;
        let (kills_leader, kills_gateway) = (kills % 3 != 1, kills % 3 != 2);
        if kills_gateway {
            d.gateways[kills % 2].kill();
        }
        if kills_leader {
            d.cluster.nodes[leader].kill();
            d.cluster.start(leader).await;
        }
        if kills_gateway {
            d.gateways[kills % 2].start(&flags).await;
        }
        kills += 1;
    }
    for worker in workers {
        worker.await.unwrap();
    }
    approving.abort();

    let received = received.lock().clone();
    let distinct = BTreeSet::from_iter(received.iter().copied());
    for (call, numbers) in requests.lock().iter() {
        let arrivals = received.iter().filter(|it| *it == call).count();
        assert!(
            arrivals <= numbers.len(),
            "call {call} arrived twice on one approval"
        );
    }
    let repeated = received.len() - distinct.len();
    let mut unanswered = 0;
    for (call, both) in outcomes.lock().iter() {
        let has = |outcome: &str| both.iter().any(|it| it == outcome);
        assert_eq!(has("CALL_DECLINED"), is_declined(*call), "{call}: {both:?}");
        assert!(
            !(is_declined(*call) && distinct.contains(call)),
            "{call} was declined"
        );
        assert!(
            !has("executed") || distinct.contains(call),
            "{call} did not arrive"
        );
        unanswered += usize::from(distinct.contains(call) && !has("executed"));
    }
    println!(
        "{kills} rounds of kills; of {approved} approved calls, {} arrived ({unanswered} without a successful response) \
         and {} never; {repeated} arrived again after a refusal and a new approval; {} were declined",
        distinct.len(),
        approved - distinct.len(),
        total - approved
    );
    assert!(kills > 0 && repeated > 0 && distinct.len() > approved / 2);
}
