use std::pin::pin;

use super::*;

fn identity(name: &str) -> Identity {
    Identity::Agent {
        id: format!("spiffe://example.org/{name}").parse().unwrap(),
        instance: None,
    }
}

fn agent(name: &str) -> QuotaKey {
    QuotaKey::of(&identity(name))
}

/// The order in which principals are served when their requests come in the order of
/// `asking`.
async fn served(at_once: usize, asking: impl Iterator<Item = &'static str>) -> Vec<String> {
    let scheduler = FairScheduler::new(at_once);
    let order = Arc::new(Mutex::new(Vec::new()));
    let tasks: Vec<_> = asking
        .map(|name| {
            let (scheduler, order) = (scheduler.clone(), order.clone());
            tokio::spawn(async move {
                let _permit = scheduler.take(agent(name)).await;
                order.lock().push(name.to_owned());
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(
        scheduler.0.queues.lock().free,
        at_once,
        "every permit came back"
    );
    assert!(scheduler.0.queues.lock().waiting.is_empty());
    order.lock().clone()
}

/// The request waits only for the flood's requests that already have a permit, and one more.
#[tokio::test]
async fn one_request_does_not_wait_behind_the_flood_of_another_principal() {
    for at_once in [1, 2, 8] {
        let flood = std::iter::repeat_n("flood", 1_000);
        let order = served(at_once, flood.chain(["single"])).await;
        assert_eq!(order.len(), 1_001);
        let place = order.iter().position(|name| name == "single").unwrap();
        assert!(place <= at_once + 1, "{place} of {at_once} at once");
    }
}

#[tokio::test]
async fn unary_requests_take_free_permits_immediately_but_yield_periodically() {
    let (scheduler, shedding) = (FairScheduler::new(1), Shedding::default());
    let caller = identity("a");
    for _ in 0..FairScheduler::BEFORE_YIELD {
        assert!(futures::poll!(pin!(scheduler.take_one(&caller, &shedding))).is_ready());
    }
    let mut next = pin!(scheduler.take_one(&caller, &shedding));
    assert!(futures::poll!(next.as_mut()).is_pending());
    drop(next.await);
    assert!(futures::poll!(pin!(scheduler.take_one(&caller, &shedding))).is_ready());
}

/// Each request is done when it is served, so that there is never more than one in
/// progress.
#[tokio::test]
async fn a_single_request_waits_for_few_of_a_flood_of_single_requests() {
    let (scheduler, order) = (FairScheduler::new(1), Arc::new(Mutex::new(Vec::new())));
    let flood = std::iter::repeat_n("flood", 1_000);
    let tasks: Vec<_> = (flood.chain(["single"]))
        .map(|name| {
            let (scheduler, order) = (scheduler.clone(), order.clone());
            tokio::spawn(async move {
                let _permit = scheduler
                    .take_one(&identity(name), &Shedding::default())
                    .await;
                order.lock().push(name);
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let place = order.lock().iter().position(|name| *name == "single");
    assert!(
        place.unwrap() <= FairScheduler::BEFORE_YIELD as usize + 2,
        "{place:?}"
    );
}

#[tokio::test]
async fn principals_that_ask_for_much_are_served_in_turn() {
    let floods = ["a", "b", "c"].into_iter();
    let floods = floods.flat_map(|name| std::iter::repeat_n(name, 200));
    let order = served(1, floods).await;
    for names in order.get(3..303).unwrap().chunks(3) {
        let mut names = names.to_vec();
        names.sort();
        assert_eq!(names, ["a", "b", "c"]);
    }
}

#[tokio::test]
async fn one_principals_requests_are_served_in_fifo_order() {
    let scheduler = FairScheduler::new(1);
    let held = scheduler.take(agent("a")).await;
    let places: Vec<_> = (0..5)
        .map(|_| scheduler.take_or_wait(agent("a"), Work::Other))
        .collect();
    drop(held);
    for place in places {
        // Each request is served once the one before it is done, and not earlier.
        let mut place = place.err().unwrap();
        drop(place.try_recv().unwrap().permit);
    }
    assert_eq!(scheduler.0.queues.lock().free, 1);
}

#[tokio::test]
async fn a_cancelled_request_keeps_no_permit() {
    let scheduler = FairScheduler::new(1);
    let held = scheduler.take(agent("a")).await;
    let gone = scheduler
        .take_or_wait(agent("b"), Work::Other)
        .err()
        .unwrap();
    let mut waits = scheduler
        .take_or_wait(agent("c"), Work::Other)
        .err()
        .unwrap();
    drop(gone);
    drop(held);
    let permit = waits.try_recv().unwrap().permit;
    // The request is cancelled after it was given the permit.
    let given = scheduler
        .take_or_wait(agent("d"), Work::Other)
        .err()
        .unwrap();
    drop(permit);
    drop(given);
    assert_eq!(scheduler.0.queues.lock().free, 1);
}

#[tokio::test]
async fn small_work_units_share_a_permit_up_to_its_budget() {
    let scheduler = FairScheduler::new(1);
    let mut series = scheduler.series(agent("a"));
    series.acquire(1).await;
    let mut waits = scheduler
        .take_or_wait(agent("b"), Work::Other)
        .err()
        .unwrap();
    series.acquire(PermitBudget::PIECES - 1).await;
    assert!(waits.try_recv().is_err(), "the permit is not used up");
    tokio::join!(series.acquire(1), async { drop(waits.await.unwrap()) });
    series.pause();
    assert_eq!(scheduler.0.queues.lock().free, 1);
}

/// Requests that are cancelled again and again while none is served.
#[tokio::test]
async fn cancelled_requests_do_not_accumulate_in_the_queue() {
    let scheduler = FairScheduler::new(1);
    let held = scheduler.take(agent("a")).await;
    let _waits = scheduler
        .take_or_wait(agent("b"), Work::Other)
        .err()
        .unwrap();
    for _ in 0..10_000 {
        drop(scheduler.take_or_wait(agent("b"), Work::Other));
    }
    let longest = scheduler
        .0
        .queues
        .lock()
        .waiting
        .values()
        .map(VecDeque::len)
        .max();
    assert!(longest.unwrap() <= 8, "{longest:?}");
    drop(held);
}

#[tokio::test]
async fn a_busy_node_serves_the_small_batches_of_many_streams_together() {
    let scheduler = FairScheduler::new(1);
    let permit = scheduler.take(QuotaKey::UnknownKeys).await;
    let batches = (0..8).map(|_| scheduler.take_batch(QuotaKey::UnknownKeys, 1));
    let mut all = pin!(futures::future::join_all(batches));
    assert!(futures::poll!(&mut all).is_pending());
    scheduler.0.queues.lock().together = 8;
    drop(permit);
    assert!(futures::poll!(&mut all).is_ready());
}

#[test]
fn a_queue_of_stream_requests_does_not_get_single_requests_shed() {
    let scheduler = FairScheduler::new(1);
    let join = |work| scheduler.take_or_wait(QuotaKey::UnknownKeys, work);
    let reported_ms = || {
        scheduler
            .0
            .queues
            .lock()
            .caused_by_singles(Duration::from_secs(1))
            .as_millis()
    };
    let permit = join(Work::Other);
    let streams: Vec<_> = (0..99).map(|_| join(Work::Other)).collect();
    assert_eq!(reported_ms(), 10);
    drop(streams);
    let singles: Vec<_> = (0..200).map(|_| join(Work::Single)).collect();
    assert_eq!(reported_ms(), 1_000);
    drop((singles, permit));
    assert_eq!(scheduler.0.queues.lock().waiters, 0);
}

#[tokio::test]
async fn immediate_permits_run_out_until_other_tasks_have_had_a_turn() {
    let scheduler = FairScheduler::new(1);
    for _ in 0..FairScheduler::BEFORE_YIELD {
        drop(scheduler.try_take(1).unwrap());
    }
    assert!(scheduler.try_take(1).is_none());
    drop(scheduler.take_batch(agent("steady"), 1).await);
    assert!(scheduler.try_take(1).is_some());
}

#[tokio::test]
async fn yields_become_rare_until_a_long_queue_forms() {
    let scheduler = FairScheduler::new(1);
    let immediate = || std::iter::from_fn(|| scheduler.try_take(1)).count();
    for expected in [16, 32, 64, 128, 256, 256] {
        assert_eq!(immediate(), expected);
        drop(scheduler.take(agent("steady")).await);
    }
    let join = |_| scheduler.take_or_wait(agent("flood"), Work::Single);
    drop((0..100).map(join).collect::<Vec<_>>());
    assert_eq!(immediate(), 16);
}

#[test]
fn a_pass_needs_no_lock_and_each_thread_has_its_own() {
    let scheduler = FairScheduler::new(1);
    let _locked = scheduler.0.queues.lock();
    let passes = || std::iter::from_fn(|| scheduler.try_take(4)).count();
    assert_eq!(passes(), 4);
    assert_eq!(std::thread::scope(|it| it.spawn(passes).join()).unwrap(), 4);
}

#[tokio::test]
async fn no_pass_overtakes_a_waiting_request() {
    let scheduler = FairScheduler::new(1);
    let held = scheduler.take(agent("a")).await;
    let waiting = scheduler.take_or_wait(agent("b"), Work::Other);
    assert!(scheduler.try_take(1).is_none());
    drop(held);
    assert!(scheduler.try_take(1).is_none());
    drop(waiting);
    assert!(scheduler.try_take(1).is_some());
}
