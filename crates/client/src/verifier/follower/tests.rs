//! Messages of a node that come late, twice, out of order, in part, or not at all.

mod any_order;

use chancery_credential::{ClusterId, ConsistencyToken, Revision, Subject};
use chancery_revocation::BootTime;
use chancery_wire::v1::{self, watch_response::Event};

use crate::verifier::{
    follower::{Acknowledge, Answered, FeedError, Follower},
    *,
};

const MS: u64 = 1_000_000;
/// The cluster ID in these tests. Its generation is 2, so that an older ID exists.
const CLUSTER_ID: ClusterId = ClusterId {
    generation: 2,
    random: 7,
};

fn at(milliseconds: u64) -> BootTime {
    BootTime(milliseconds * MS)
}

fn state(cluster_id: ClusterId, revision: u64) -> String {
    let revision = Revision(revision);
    ConsistencyToken {
        lineage: cluster_id,
        revision,
    }
    .to_string()
}

fn terms_of(cluster_id: ClusterId, max_age_ms: u64) -> Event {
    Event::Terms(v1::Terms {
        service: None,
        max_age_ms,
        rho_percent: 10,
        leeway_s: 2,
        ttl_cap_s: 900,
        issuer: "https://chancery.example.org".to_owned(),
        trust_domain: "example.org".to_owned(),
        consistency_token: state(cluster_id, 1),
    })
}

fn terms() -> Event {
    terms_of(CLUSTER_ID, 5_000)
}

fn subject(number: u64) -> Subject {
    Subject::Agent(format!("spiffe://example.org/{number}").parse().unwrap())
}

/// A change that revokes the tokens minted before revision `number`, for a subject named after that
/// number.
fn change(number: u64) -> v1::ViewChange {
    let subject = v1::Subject {
        subject: Some(v1::subject::Subject::Agent(format!(
            "spiffe://example.org/{number}"
        ))),
    };
    v1::ViewChange {
        change: Some(v1::view_change::Change::Watermark(v1::Watermark {
            subject: Some(subject),
            revision: number,
        })),
    }
}

fn part(changes: impl IntoIterator<Item = u64>) -> Event {
    Event::Snapshot(v1::ViewSnapshot {
        changes: changes.into_iter().map(change).collect(),
        ..v1::ViewSnapshot::default()
    })
}

fn whole_of(cluster_id: ClusterId, revision: u64) -> Event {
    Event::Snapshot(v1::ViewSnapshot {
        changes: Vec::new(),
        last: true,
        revision,
        consistency_token: state(cluster_id, revision),
    })
}

fn whole(revision: u64) -> Event {
    whole_of(CLUSTER_ID, revision)
}

fn delta(previous: u64, revision: u64) -> Event {
    Event::Delta(v1::ViewDelta {
        previous,
        revision,
        changes: vec![change(revision)],
        consistency_token: state(CLUSTER_ID, revision),
    })
}

fn pong(sent: BootTime, revision: u64, age_us: u64) -> Event {
    Event::Pong(v1::Pong {
        sent: sent.0,
        revision,
        age_us,
        max_age_ms: 5_000,
    })
}

fn as_of(follower: &Follower) -> Option<BootTime> {
    let (view, _) = follower.view_and_terms()?;
    view.freshness().map(|fresh| fresh.as_of)
}

fn revision(follower: &Follower) -> u64 {
    let (view, _) = follower.view_and_terms().unwrap();
    view.revision().0
}

/// A follower that has received everything up to revision 100.
fn live() -> Follower {
    let mut follower = Follower::new(0);
    assert_eq!(follower.begin().since, "");
    for event in [terms(), part([40, 60]), part([100]), whole(100)] {
        assert_eq!(follower.receive(event).unwrap(), None);
    }
    follower
}

/// A live follower that sent a ping one second after boot.
fn pinging() -> Follower {
    let mut follower = live();
    let ping = follower.ping(at(1_000), None).unwrap();
    assert_eq!((ping.sent, ping.revision), (at(1_000).0, 100));
    follower
}

#[test]
fn only_a_pong_makes_the_view_fresh() {
    let mut follower = pinging();
    follower.receive(delta(100, 101)).unwrap();
    follower.receive(terms()).unwrap();
    assert_eq!(as_of(&follower), None);
    let answered = follower.receive(pong(at(1_000), 105, 90_000)).unwrap();
    assert_eq!(answered, Some(Answered { sent: at(1_000) }));
    assert_eq!(as_of(&follower), Some(at(1_000 - 110)), "sent - κ·age");
    assert_eq!(revision(&follower), 105, "nothing changed up to there");
    // A delta does not make the view fresher, and it follows the delta before, not the pong.
    follower.receive(delta(101, 106)).unwrap();
    assert_eq!(as_of(&follower), Some(at(890)));
    assert_eq!(revision(&follower), 106);
}

#[test]
fn an_unsolicited_pong_is_rejected() {
    let mut never_pinged = live();
    let broken = never_pinged.receive(pong(at(1_000), 100, 0)).unwrap_err();
    assert!(matches!(broken, FeedError::UnexpectedPong), "{broken}");
    for (sent, said) in [(at(999), 100), (at(1_001), 100), (at(1_000), 99)] {
        let mut follower = pinging();
        assert!(follower.receive(pong(sent, said, 0)).is_err());
        assert_eq!(as_of(&follower), None);
    }
    let mut twice = pinging();
    twice.receive(pong(at(1_000), 100, 0)).unwrap();
    assert!(twice.receive(pong(at(1_000), 100, 0)).is_err());
    // A pong for a ping that was sent on the previous stream is rejected.
    let mut again = pinging();
    again.begin();
    again.receive(terms()).unwrap();
    again.receive(whole(100)).unwrap();
    let broken = again.receive(pong(at(1_000), 100, 0)).unwrap_err();
    assert!(matches!(broken, FeedError::UnexpectedPong), "{broken}");
}

#[test]
fn a_gap_in_the_feed_clears_the_view() {
    for missing in [delta(102, 103), delta(99, 103), delta(100, 105)] {
        let mut follower = pinging();
        follower.receive(pong(at(1_000), 110, 0)).unwrap();
        let broken = follower.receive(missing).unwrap_err();
        assert!(matches!(broken, FeedError::Gap), "{broken}");
        assert_eq!((as_of(&follower), revision(&follower)), (None, 0));
        assert_eq!(follower.begin().since, "", "it starts from nothing");
    }
}

/// The node signals the clock correction at the start of the stream.
#[test]
fn a_cluster_clock_correction_resets_the_view_without_a_protocol_error() {
    let mut follower = pinging();
    follower.receive(pong(at(1_000), 110, 0)).unwrap();
    follower.begin();
    follower.receive(terms()).unwrap();
    let apart = Event::Delta(v1::ViewDelta {
        previous: 120,
        revision: 120,
        ..v1::ViewDelta::default()
    });
    let broken = follower.receive(apart).unwrap_err();
    assert!(matches!(broken, FeedError::StartAgain), "{broken}");
    assert_eq!((as_of(&follower), revision(&follower)), (None, 0));
    assert_eq!(follower.begin().since, "");
}

#[test]
fn reconnecting_resumes_from_the_last_revision_without_refreshing_the_view() {
    let mut follower = pinging();
    follower.receive(pong(at(1_000), 110, 0)).unwrap();
    follower.end();
    assert_eq!(follower.begin().since, state(CLUSTER_ID, 110));
    assert!(
        follower.ping(at(2_000), Some(at(2_000))).is_none(),
        "too early"
    );
    follower.receive(terms()).unwrap();
    follower.receive(delta(110, 112)).unwrap();
    assert_eq!(as_of(&follower), Some(at(1_000)));
    let ping = follower.ping(at(3_000), None).unwrap();
    assert_eq!(ping.revision, 112);
    follower.receive(pong(at(3_000), 112, 0)).unwrap();
    assert_eq!(as_of(&follower), Some(at(3_000)));
    // A node that no longer has the changes since then sends a snapshot.
    follower.begin();
    for event in [terms(), part([40, 60, 100, 112]), whole(115)] {
        follower.receive(event).unwrap();
    }
    assert_eq!(
        (as_of(&follower), revision(&follower)),
        (Some(at(3_000)), 115)
    );
}

#[test]
fn a_snapshot_is_applied_only_when_complete() {
    let mut follower = Follower::new(0);
    follower.begin();
    assert!(follower.view_and_terms().is_none());
    follower.receive(terms()).unwrap();
    follower.receive(part([40])).unwrap();
    assert_eq!(revision(&follower), 0);
    let (view, _) = follower.view_and_terms().unwrap();
    assert_eq!(view.watermark(&subject(40)), Revision(0));
    assert!(follower.ping(at(1), None).is_none());
    assert!(follower.receive(delta(40, 41)).is_err(), "out of turn");
}

#[test]
fn a_restored_cluster_resets_the_view_and_an_older_cluster_is_rejected() {
    let mut follower = pinging();
    follower.receive(pong(at(1_000), 110, 0)).unwrap();
    for previous in [1, 2] {
        let previous = ClusterId {
            generation: previous,
            random: 99,
        };
        follower.begin();
        let broken = follower.receive(terms_of(previous, 5_000)).unwrap_err();
        assert!(matches!(broken, FeedError::OtherClusterId), "{broken}");
        assert_eq!(as_of(&follower), Some(at(1_000)));
    }
    let restored = ClusterId {
        generation: 3,
        random: 1,
    };
    follower.begin();
    follower.receive(terms_of(restored, 5_000)).unwrap();
    assert_eq!((as_of(&follower), revision(&follower)), (None, 0));
    follower.receive(whole_of(restored, 5)).unwrap();
    assert_eq!(revision(&follower), 5);
}

#[test]
fn a_shorter_max_age_applies_at_once_and_a_longer_one_at_the_next_pong() {
    let bound = |follower: &Follower| {
        let (view, _) = follower.view_and_terms().unwrap();
        view.freshness().unwrap().bound.as_millis()
    };
    let mut follower = pinging();
    follower.receive(pong(at(1_000), 100, 0)).unwrap();
    assert_eq!(bound(&follower), 5_000);
    follower.receive(terms_of(CLUSTER_ID, 3_000)).unwrap();
    assert_eq!(
        (as_of(&follower), bound(&follower)),
        (Some(at(1_000)), 3_000)
    );
    follower.receive(terms_of(CLUSTER_ID, 4_000)).unwrap();
    assert_eq!(bound(&follower), 3_000);
    follower.ping(at(2_000), None).unwrap();
    follower.receive(pong(at(2_000), 100, 0)).unwrap();
    assert_eq!(bound(&follower), 4_000, "no more than the terms");
}

#[test]
fn a_withheld_acknowledgement_is_sent_as_soon_as_it_is_released() {
    let mut follower = pinging();
    let reported = |follower: &mut Follower, now| {
        let ping = follower.ping(at(now), None)?;
        follower.receive(pong(at(now), 101, 0)).unwrap();
        Some(ping.revision)
    };
    follower.receive(pong(at(1_000), 100, 0)).unwrap();
    follower.receive(delta(100, 101)).unwrap();
    follower.set_acknowledge(Acknowledge::UpTo(Revision(100)));
    assert_eq!(reported(&mut follower, 1_999), None);
    assert_eq!(reported(&mut follower, 2_000), Some(100));
    assert_eq!(as_of(&follower), Some(at(2_000)), "the view stays fresh");
    follower.set_acknowledge(Acknowledge::View);
    assert_eq!(reported(&mut follower, 2_050), Some(101));
    follower.set_acknowledge(Acknowledge::Everything);
    assert_eq!(reported(&mut follower, 2_100), Some(u64::MAX));
}

#[test]
fn pings_are_sent_on_schedule_and_one_at_a_time() {
    let mut follower = pinging();
    let due = |follower: &mut Follower, now, wanted| follower.ping(at(now), wanted).is_some();
    assert!(
        !due(&mut follower, 9_000, Some(at(8_000))),
        "one is not answered yet"
    );
    assert!(!follower.is_ping_overdue(at(1_000 + 1_666)));
    assert!(follower.is_ping_overdue(at(1_000 + 1_667)));
    follower.receive(pong(at(1_000), 100, 0)).unwrap();
    assert!(!follower.is_ping_overdue(at(60_000)));
    // The next ping comes a fifth of the verifier max age (V) later, or sooner after a change or
    // when a call waits.
    assert_eq!(
        follower.next_action_in(at(1_400), None),
        Duration::from_millis(600)
    );
    assert!(!due(&mut follower, 1_999, None));
    assert!(
        !due(&mut follower, 1_999, Some(at(900))),
        "a later ping was sent"
    );
    assert!(!due(&mut follower, 1_040, Some(at(1_030))));
    assert!(due(&mut follower, 1_050, Some(at(1_030))));
    follower.receive(pong(at(1_050), 100, 0)).unwrap();
    follower.receive(delta(100, 101)).unwrap();
    assert!(!due(&mut follower, 1_099, None));
    assert!(due(&mut follower, 1_100, None));
    follower.receive(pong(at(1_100), 101, 0)).unwrap();
    assert!(!due(&mut follower, 2_099, None));
    assert!(due(&mut follower, 2_100, None));
}

/// A node may answer from a state that is older than the ping.
#[test]
fn pings_repeat_until_the_view_is_fresh_enough_for_a_waiting_call() {
    let mut follower = pinging();
    follower.receive(pong(at(1_000), 100, 90_000)).unwrap();
    let is_due = |follower: &mut Follower, now| follower.ping(at(now), Some(at(950))).is_some();
    assert!(!is_due(&mut follower, 1_049));
    assert!(is_due(&mut follower, 1_050), "the state was of 890");
    follower.receive(pong(at(1_050), 100, 0)).unwrap();
    assert!(!is_due(&mut follower, 2_049));
    assert!(is_due(&mut follower, 2_050));
}

#[test]
fn raising_the_max_age_does_not_delay_the_next_ping_past_staleness() {
    let mut follower = pinging();
    follower.receive(pong(at(1_000), 100, 0)).unwrap();
    follower.receive(terms_of(CLUSTER_ID, 60_000)).unwrap();
    assert!(follower.ping(at(2_000), None).is_some());
    assert!(follower.is_ping_overdue(at(2_000 + 1_667)));
}
