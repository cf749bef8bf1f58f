//! Tests when the tracker polls and probes, and which nodes it chooses.

use std::sync::atomic::{AtomicU64, Ordering};

use chancery_credential::ConsistencyToken;
use tonic::{Request, Response, Status, service::Routes};
use v1::membership_service_server::{MembershipService, MembershipServiceServer};

use super::{
    super::list::tests::{list, words},
    *,
};
use crate::fake_node::FakeNode;

/// The only member of a cluster, which counts its polls.
struct Polled(Arc<AtomicU64>);

#[tonic::async_trait]
impl MembershipService for Polled {
    async fn list_members(
        &self,
        _: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(v1::ListMembersResponse {
            consistency_token: ConsistencyToken::from_bytes([1; 24]).to_string(),
            serving: true,
            version: Some(7),
            ..Default::default()
        }))
    }

    async fn list_dependent_clients(
        &self,
        _: Request<v1::ListDependentClientsRequest>,
    ) -> Result<Response<v1::ListDependentClientsResponse>, Status> {
        Err(Status::unimplemented("not used"))
    }
}

#[tokio::test]
async fn a_confirmation_replaces_a_regular_poll_but_not_one_after_a_failure() {
    let polls = Arc::new(AtomicU64::new(0));
    let routes = Routes::new(MembershipServiceServer::new(Polled(polls.clone())));
    let endpoints = Endpoints::over(vec![FakeNode::serve(routes).channel()]);
    let mut tracker = Tracker::default();
    tracker.update(&endpoints, true).await;
    for (announced, is_regular, expected) in [
        (None, true, 1),
        (Some(7), true, 0),
        (Some(7), false, 1),
        (Some(8), true, 1),
    ] {
        polls.store(0, Ordering::SeqCst);
        endpoints
            .preferred()
            .unwrap()
            .announcements
            .receive(announced);
        tracker.update(&endpoints, is_regular).await;
        assert_eq!(polls.load(Ordering::SeqCst), expected, "{announced:?}");
    }
}

/// A tracker that has reached some members, with their round-trip times in milliseconds.
fn tracker(seeds: &str, members: &str, reached: &[(&str, u64)]) -> Tracker {
    let contacts = reached.iter().map(|(address, time)| {
        let contact = Contact::Reachable(Duration::from_millis(*time));
        ((*address).to_owned(), (contact, SystemClock::boot()))
    });
    Tracker {
        seeds: words(seeds),
        list: Some(list(seeds, members, "n0")),
        contacts: contacts.collect(),
        ..Tracker::default()
    }
}

#[test]
fn clients_spread_over_the_nearby_members_that_mint() {
    let reached = [
        ("n1", 1),
        ("n2", 3),
        ("n3", 80),
        ("replica", 2),
        ("checker", 1),
    ];
    let choose = |_| tracker("n0 n1", "n1 n2 n3 n4 replica checker", &reached).candidates();
    let chosen: BTreeSet<_> = (0..200)
        .map(choose)
        .map(|candidates| candidates[0].clone())
        .collect();
    assert_eq!(Vec::from_iter(chosen), ["n1", "n2", "replica"]);
}

/// A tracker that has reached four members with these round-trip times, and the members by rank.
fn ranked(times: [u64; 4]) -> (Tracker, Vec<String>) {
    let mut tracker = tracker("n1", "n1 n2 n3 n4", &[]);
    let mut members = words("n1 n2 n3 n4");
    members.sort_by_key(|it| tracker.rank.hash_one(it));
    for (member, time) in members.iter().zip(times) {
        let contact = Contact::Reachable(Duration::from_millis(time));
        (tracker.contacts).insert(member.clone(), (contact, SystemClock::boot()));
    }
    (tracker, members)
}

#[test]
fn a_member_that_seems_distant_is_probed_again_only_if_the_client_might_move_to_it() {
    let (mut tracker, members) = ranked([80, 80, 1, 80]);
    let later = SystemClock::boot().plus(PROBE_LIFETIME / 2);
    for member in &members[..2] {
        assert_eq!(tracker.due(false, later), [member.as_str()]);
        (tracker.repeated_probes).insert(member.clone(), DISTANT_RETRIES.len());
    }
    assert!(tracker.due(false, later).is_empty());
}

#[test]
fn an_unreachable_seed_does_not_keep_a_distant_member_from_being_probed_again() {
    let (mut tracker, members) = ranked([80, 1, 1, 1]);
    let mut seeds = (0..u32::MAX).map(|number| format!("balancer{number}"));
    let seed = seeds.find(|it| tracker.rank.hash_one(it) < tracker.rank.hash_one(&members[0]));
    tracker.seeds = vec![seed.unwrap()];
    assert_eq!(tracker.probe_lifetime(&members[0]), DISTANT_RETRIES[0]);
}

/// Otherwise each client would make a handshake with every node at the same moment.
#[test]
fn expired_probes_are_repeated_one_at_a_time_and_failed_ones_together() {
    let (mut tracker, members) = ranked([1; 4]);
    let later = SystemClock::boot().plus(PROBE_LIFETIME);
    assert_eq!(tracker.due(false, later), members[..1]);
    for member in &members[..2] {
        (tracker.contacts).insert(member.clone(), (Contact::Unreachable, later));
    }
    let due = BTreeSet::from_iter(tracker.due(false, later));
    assert_eq!(due, members[..3].iter().cloned().collect());
}

#[test]
fn a_client_probes_three_members_and_more_only_if_some_are_distant_or_unavailable() {
    let names = Vec::from_iter((1..=25).map(|number| format!("n{number}")));
    let mut tracker = tracker("n1", &names.join(" "), &[]);
    let (mut members, now) = (names, SystemClock::boot());
    members.sort_by_key(|it| tracker.rank.hash_one(it));
    let after = |milliseconds| Contact::Reachable(Duration::from_millis(milliseconds));
    for (due, contacts) in [
        (0..3, vec![after(80); 3]),
        (
            3..9,
            vec![
                after(80),
                after(1),
                after(1),
                after(80),
                after(80),
                after(80),
            ],
        ),
        (9..10, vec![after(1)]),
        (10..10, vec![]),
    ] {
        let expected = BTreeSet::from_iter(members[due.clone()].iter().cloned());
        assert_eq!(BTreeSet::from_iter(tracker.due(false, now)), expected);
        for (member, contact) in members[due].iter().zip(contacts) {
            tracker.contacts.insert(member.clone(), (contact, now));
        }
    }
    assert_eq!(tracker.candidates()[0], members[4]);
    (tracker.contacts).insert(members[4].clone(), (Contact::Unreachable, now));
    assert!(tracker.due(false, now).contains(&members[10]));
    tracker.unready.insert(members[5].clone());
    assert!(tracker.due(false, now).contains(&members[11]));
}

#[test]
fn a_configured_load_balancer_or_replica_stays_preferred() {
    for seed in ["balancer", "checker"] {
        let tracker = tracker(seed, "n1 checker", &[("n1", 1), ("checker", 1)]);
        assert_eq!(tracker.candidates(), [seed, "n1"]);
    }
}

#[test]
fn calls_skip_removed_seeds_and_members_that_were_never_reachable() {
    let tracker = tracker("n0 tunnel", "n1 n2 n3", &[("n2", 1)]);
    assert_eq!(tracker.usable(&[]), ["tunnel", "n2"]);
    assert_eq!(tracker.usable(&words("n3 n9")), ["tunnel", "n2", "n3"]);
}

#[test]
fn a_lagging_node_does_not_undo_a_membership_change() {
    let mut tracker = tracker("n1", "n1 n2", &[]);
    let mut older = list("n1", "n1", "");
    older.revision -= 1;
    assert!(tracker.learn(older, true));
    assert_eq!(tracker.members().count(), 2);
}

#[test]
fn a_restored_cluster_is_followed_only_when_the_previous_one_is_down() {
    let mut restored = list("n1", "n7", "");
    restored.cluster_id = "2-0000000000000002".parse().unwrap();
    assert!(!tracker("n1", "n1 n2", &[("n1", 1)]).learn(restored.clone(), true));
    let mut tracker = tracker("n1", "n1 n2", &[]);
    assert!(!tracker.learn(restored.clone(), false));
    assert!(tracker.learn(restored.clone(), true));
    assert_eq!(tracker.list, Some(restored));
}
