//! Tests that an event subscriber gets every change, or learns that it missed some.

use super::cluster::{Cluster, KEPT_STEPS};
use crate::{Missed, Step};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_subscriber_learns_how_many_events_it_missed_and_continues() {
    let cluster = Cluster::bootstrapped().await;
    let mut slow = cluster.nodes[&1].events();
    let mut last = cluster.add_owner(1, "first").await;
    // Produce more events than are buffered for a slow subscriber.
    for number in 0..=KEPT_STEPS {
        last = cluster.add_owner(1, &format!("owner-{number}")).await;
    }
    let Err(Missed::Lagged(missed)) = slow.next().await else {
        panic!("it did not learn that it missed steps");
    };
    assert!(missed > 0);
    let reached = loop {
        match slow.next().await.unwrap() {
            Step::Applied { revision, .. } if revision == last => break revision,
            Step::Applied { revision, .. } => assert!(revision < last),
            other @ Step::Replaced { .. } => panic!("{other:?}"),
        }
    };
    assert_eq!(reached, last);
    cluster.end().await;
}
