//! Verifiers that come, report what they have applied, and go.

use std::sync::Arc;

use chancery_credential::{ClusterId, TrustDomain};
use chancery_revocation::Change;
use chancery_server_listener::caller::Identity;

use super::*;

/// The start of the process.
const BEGAN: u64 = 1_000;
/// The longest verifier lease under the default settings, in milliseconds: 5 s · 110/90 for clock
/// drift, rounded up.
const HORIZON: u64 = 6_112;

fn ms(milliseconds: u64) -> BootTime {
    BootTime(milliseconds * 1_000_000)
}

/// The time `milliseconds` after all verifier leases from the previous process have expired.
fn later(milliseconds: u64) -> BootTime {
    ms(BEGAN + HORIZON + milliseconds)
}

fn shop(number: u32) -> QuotaKey {
    QuotaKey::of(&Identity::Service {
        name: format!("shop-{number}").parse().unwrap(),
    })
}

fn service() -> Watcher {
    Watcher {
        key: shop(0),
        is_gateway: false,
    }
}

fn gateway(number: u32) -> Watcher {
    Watcher {
        key: shop(number),
        is_gateway: true,
    }
}

struct Node {
    view: Arc<View>,
    subscriptions: Subscriptions,
}

impl Node {
    fn new() -> Self {
        let cluster_id = ClusterId {
            generation: 1,
            random: 7,
        };
        let node = Self {
            view: Arc::new(View::new(cluster_id)),
            subscriptions: Subscriptions::default(),
        };
        node.subscriptions.serve(node.view.clone(), ms(BEGAN));
        node
    }

    /// A node with the default settings, at revision 100.
    fn settled() -> Self {
        let node = Self::new();
        node.subscriptions.use_settings(&settings());
        node.publish(100);
        node
    }

    fn publish(&self, revision: u64) {
        let change = [Change::GcHorizon(Revision(1))];
        self.view.publish_changes(Revision(revision), &change);
        self.view.publish_revision(Revision(revision));
    }

    fn known(&self, now: BootTime) -> Option<u64> {
        self.subscriptions.known(now).map(|revision| revision.0)
    }

    fn answer(&self, row: Option<RowId>, revision: u64, until: BootTime, now: BootTime) -> RowId {
        let revision = Revision(revision);
        self.subscriptions
            .begin_answer(row, &service(), revision, until, now)
            .unwrap()
            .unwrap()
    }

    fn answer_gateway(&self, number: u32, revision: u64, until: BootTime) -> Option<RowId> {
        let subscriptions = &self.subscriptions;
        let row =
            subscriptions.begin_answer(None, &gateway(number), Revision(revision), until, later(0));
        row.unwrap()
    }

    fn known_at_gateways(&self, now: BootTime) -> Option<u64> {
        let known = self.subscriptions.known_at(VerifierLevel::Gateways, now);
        known.map(|revision| revision.0)
    }
}

fn settings() -> Settings {
    let domain: TrustDomain = "example.org".parse().unwrap();
    Settings::new(domain, "https://chancery.example.org")
}

#[test]
fn verifier_progress_is_unknown_until_the_previous_process_leases_expire() {
    let node = Node::new();
    node.publish(100);
    assert_eq!(node.known(later(0)), None, "the settings are not known");
    node.subscriptions.use_settings(&settings());
    assert_eq!(node.known(ms(BEGAN + HORIZON - 1)), None);
    assert_eq!(node.known(ms(BEGAN + HORIZON)), Some(100));

    // A verifier may still use a longer max age (V) that was in effect before.
    let mut lowered = settings();
    lowered.previous.v_max_ms = 2 * lowered.v_max_ms;
    node.subscriptions.use_settings(&lowered);
    assert_eq!(node.known(later(0)), None);
    assert_eq!(node.known(later(HORIZON)), Some(100));
}

#[test]
fn verifier_progress_is_unknown_before_the_node_serves() {
    let subscriptions = Subscriptions::default();
    subscriptions.use_settings(&settings());
    assert_eq!(subscriptions.known(later(0)), None);
}

#[test]
fn the_slowest_verifier_determines_the_reported_revision() {
    let node = Node::settled();
    assert_eq!(node.known(later(0)), Some(100), "there are no verifiers");
    let first = node.answer(None, 90, later(6_000), later(0));
    let second = node.answer(None, 95, later(6_000), later(0));
    assert_ne!(first, second);
    assert_eq!(node.known(later(0)), Some(90));
    let changes = node.subscriptions.changes();
    node.publish(101);
    node.subscriptions
        .set_applied(first, &service(), Revision(101), later(10));
    assert_eq!(node.known(later(10)), Some(95));
    assert!(changes.has_changed().unwrap(), "waiting tasks are woken");
    node.subscriptions
        .set_applied(second, &service(), Revision(101), later(20));
    assert_eq!(node.known(later(20)), Some(101));
    // What a verifier has applied never goes back.
    node.subscriptions
        .set_applied(second, &service(), Revision(3), later(20));
    assert_eq!(node.known(later(20)), Some(101));
}

#[test]
fn the_reported_revision_never_exceeds_the_nodes_own() {
    let node = Node::settled();
    node.answer(None, 140, later(6_000), later(0));
    assert_eq!(node.known(later(0)), Some(100));
}

#[test]
fn a_verifier_is_tracked_until_its_last_lease_expires() {
    let node = Node::settled();
    let row = node.answer(None, 90, later(1_000), later(0));
    // The max age (V) was lowered since: the earlier answer still counts.
    node.answer(Some(row), 90, later(500), later(10));
    assert_eq!(node.known(later(999)), Some(90));
    assert_eq!(node.known(later(1_000)), Some(100));
    assert_eq!(node.subscriptions.count(later(1_000)), 0);
    // The verifier pings again on the same stream, and gets a new row.
    let again = node.answer(Some(row), 90, later(3_000), later(2_000));
    assert_ne!(again, row);
    node.answer(Some(again), 91, later(5_000), later(2_500));
    assert_eq!(node.known(later(4_999)), Some(91));
    assert_eq!(node.known(later(5_000)), Some(100));
    // A row that has expired reports nothing any more.
    node.subscriptions
        .set_applied(again, &service(), Revision(95), later(5_000));
    assert_eq!(node.known(later(5_000)), Some(100));
}

#[test]
fn a_full_list_keeps_its_verifiers_and_refuses_new_ones() {
    let mut list = VerifierList::with_limits(3, 2);
    let entry = |holder: u32, until: u64| Entry {
        holder: shop(holder),
        revision: Revision(5),
        until: ms(until),
    };
    let first = list.insert_or_extend(None, entry(0, 10), ms(0)).unwrap();
    list.insert_or_extend(None, entry(0, 20), ms(0)).unwrap();
    let more = list.insert_or_extend(None, entry(0, 20), ms(0));
    assert_eq!(more, Err(VerifierLimitReached::Principal(2)));
    list.insert_or_extend(None, entry(1, 20), ms(0)).unwrap();
    assert_eq!(
        list.insert_or_extend(None, entry(2, 20), ms(0)),
        Err(VerifierLimitReached::Node(3))
    );
    // Verifiers that are in the list are answered, and there is room when one has expired.
    assert_eq!(
        list.insert_or_extend(Some(first), entry(0, 15), ms(0)),
        Ok(first)
    );
    assert!(list.insert_or_extend(None, entry(2, 20), ms(14)).is_err());
    assert!(list.insert_or_extend(None, entry(2, 30), ms(15)).is_ok());
    assert_eq!(list.count(), 3);
    assert_eq!(list.least(ms(29)), Some(Revision(5)));
    assert_eq!(list.least(ms(30)), None);
    assert!(list.is_empty(), "nothing is left of expired rows");
}

#[test]
fn gateways_count_among_the_verifiers_and_other_verifiers_do_not_count_as_gateways() {
    let node = Node::settled();
    node.subscriptions.use_gateways([shop(1)].into_iter());
    node.answer(None, 90, later(1_000), later(0));
    assert_eq!(node.known_at_gateways(later(0)), Some(100));
    let row = node.answer_gateway(1, 95, later(6_000)).unwrap();
    assert_eq!(node.known_at_gateways(later(0)), Some(95));

    let changes = node.subscriptions.changes();
    (node.subscriptions).set_applied(row, &gateway(1), Revision(97), later(10));
    assert!(changes.has_changed().unwrap(), "waiting tasks are woken");
    assert_eq!(node.known(later(10)), Some(90));
    assert_eq!(node.known(later(1_000)), Some(97));
}

#[test]
fn a_revision_that_revokes_nothing_does_not_wait_for_a_gateway() {
    let node = Node::settled();
    node.subscriptions.use_gateways([shop(1)].into_iter());
    node.answer_gateway(1, 100, later(6_000)).unwrap();
    node.view.publish_revision(Revision(105));
    assert_eq!(node.known_at_gateways(later(0)), Some(105));
    node.publish(106);
    assert_eq!(node.known_at_gateways(later(0)), Some(100));
}

#[test]
fn after_a_restart_gateway_progress_is_known_once_the_gateway_max_age_passes() {
    let node = Node::settled();
    let mut long = settings();
    long.v_max_ms = 60_000;
    node.subscriptions.use_settings(&long);
    assert_eq!(node.known_at_gateways(ms(BEGAN + HORIZON - 1)), None);
    assert_eq!(node.known_at_gateways(later(0)), Some(100));
    assert_eq!(node.known(later(0)), None);
}

#[test]
fn a_removed_gateway_gets_no_new_lease_and_is_awaited_unless_it_released_its_lease() {
    let node = Node::settled();
    node.subscriptions.use_gateways((1..=3).map(shop));
    node.answer_gateway(1, 100, later(3_000)).unwrap();
    node.answer_gateway(2, u64::MAX, later(6_000)).unwrap();
    node.answer_gateway(3, 100, later(6_000)).unwrap();
    node.subscriptions.use_gateways([shop(3)].into_iter());
    node.view.publish_revision(Revision(101));
    assert_eq!(node.answer_gateway(1, 101, later(9_000)), None);
    assert_eq!(node.known_at_gateways(later(2_999)), Some(100));
    assert_eq!(node.known_at_gateways(later(3_000)), Some(101));
}

#[test]
fn a_change_waits_for_the_leases_that_were_granted_before_it_and_for_no_later_one() {
    let node = Node::settled();
    assert!(node.subscriptions.begin_lease(later(1_000), later(0)));
    assert!(node.subscriptions.begin_lease(later(1_200), later(200)));
    node.publish(101);
    assert!(node.subscriptions.begin_lease(later(1_300), later(300)));
    assert_eq!(node.known(later(1_199)), Some(100));
    assert_eq!(node.known(later(1_200)), Some(101));
    node.publish(102);
    assert_eq!(node.known(later(1_299)), Some(101));
    assert_eq!(node.known(later(1_300)), Some(102));
}
