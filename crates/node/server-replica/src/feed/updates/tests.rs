//! Watchers that read slowly while everything changes.

use std::sync::atomic::{AtomicUsize, Ordering};

use chancery_authority::{Command, Event, Row, State};
use chancery_consensus::Consumer;
use chancery_credential::{SigningKeyNumber, Subject, TokenId};
use chancery_revocation::{Delta, Snapshot, View};
use chancery_wire::v1;
use futures::FutureExt;
use parking_lot::Mutex;

use super::*;
use crate::{
    feed::recent::weight_of,
    test_support::{NOW_MS, StateFixture},
};

/// The number of revoked token IDs per signing key in the large test state.
const IDS: u64 = 50_000;
/// The number of subjects with a watermark in the large test state.
const MARKS: u64 = 3_000;
const FIRST_MARK: u64 = 2_000;

/// A node whose log the test writes.
struct Fake {
    fixture: Mutex<StateFixture>,
    recent: Recent,
    parts: AtomicUsize,
}

impl Source for &Fake {
    fn revision(&self) -> Revision {
        self.fixture.lock().view.revision()
    }

    fn recent(&self) -> &Recent {
        &self.recent
    }

    async fn part(&self, after: Option<&ViewCursor>, weight: usize) -> Part {
        self.parts.fetch_add(1, Ordering::Relaxed);
        Part::of(&self.fixture.lock().state, after, weight)
    }

    async fn past(&self, revision: Revision) {
        if self.revision() <= revision {
            std::future::pending().await
        }
    }

    async fn wait(&mut self, sent: Revision) -> Result<Wake, Status> {
        self.past(sent).await;
        Ok(Wake::Changes)
    }
}

impl Fake {
    /// Creates a fake node with four active signing keys and two agents.
    fn new(recent: Recent) -> Self {
        let mut fixture = StateFixture::bootstrapped();
        for issuer in 0..4 {
            if issuer > 0 {
                fixture.order(Command::OpenEpoch { emergency: false });
            }
            fixture.open_signing_key();
        }
        for name in ["aaa", "zzz"] {
            fixture.register(name, 0);
        }
        Self {
            fixture: Mutex::new(fixture),
            recent,
            parts: AtomicUsize::new(0),
        }
    }

    /// A node whose view has 200,000 revoked ids and a few thousand watermarks.
    fn large() -> Self {
        let fake = Self::new(Recent::default());
        {
            let mut fixture = fake.fixture.lock();
            for issuer in fixture.signing_keys() {
                for number in 0..IDS {
                    fixture
                        .state
                        .load_row(Row::RevokedToken(id(issuer, number), None));
                }
            }
            for number in 0..MARKS {
                let subject =
                    Subject::Agent(format!("spiffe://example.org/m{number}").parse().unwrap());
                let at = Revision(FIRST_MARK + number);
                fixture.state.load_row(Row::Watermark(subject, at));
            }
            fixture.state.advance(Revision(10_000));
            let whole = fixture.state.view().unwrap();
            fixture.view.install(&whole).unwrap();
        }
        fake
    }

    /// Runs `event` on the fixture, and publishes the resulting changes to `recent`.
    fn happen(&self, event: impl FnOnce(&mut StateFixture) -> Vec<Event>) {
        let mut fixture = self.fixture.lock();
        let events = event(&mut fixture);
        let revision = fixture.state.revision();
        self.recent.publish(&fixture.state, revision, &events);
    }

    fn order(&self, command: Command) {
        self.happen(|fixture| fixture.order(command));
    }

    fn node(&self, command: Command) {
        self.happen(|fixture| fixture.node(command));
    }

    fn open_signing_key(&self) {
        self.order(Command::OpenEpoch { emergency: false });
        self.happen(|fixture| fixture.open_signing_key_with_events().1);
    }

    fn revoke(&self, issuer: u32, number: u64) {
        let token = id(SigningKeyNumber(issuer), number);
        self.order(Command::RevokeToken { token, agent: None });
    }

    fn revoke_tokens(&self, name: &str) {
        let agent = format!("spiffe://example.org/{name}").parse().unwrap();
        self.order(Command::RevokeTokens(Subject::Agent(agent)));
    }

    /// The full revocation state, as a list of changes.
    fn current_changes(&self) -> Vec<Change> {
        current_changes(&self.fixture.lock().state)
    }
}

fn current_changes(state: &State) -> Vec<Change> {
    let whole = state.view().unwrap();
    let view = View::new(whole.cluster_id);
    view.install(&whole).unwrap();
    view.snapshot().changes
}

fn id(issuer: SigningKeyNumber, number: u64) -> TokenId {
    let mut random = [0; 12];
    random[4..].copy_from_slice(&number.to_be_bytes());
    TokenId::new(issuer, random)
}

/// The view that a watcher builds from its updates.
struct Watcher {
    parts: Vec<Change>,
    view: View,
    heaviest: usize,
}

impl Watcher {
    fn new(fake: &Fake) -> Self {
        Self {
            parts: Vec::new(),
            view: View::new(fake.fixture.lock().state.cluster_id().unwrap()),
            heaviest: 0,
        }
    }

    /// Applies one update if one is ready, and returns whether it did. At the end of a snapshot,
    /// asserts that the watcher's view equals the node's state.
    fn read(&mut self, feed: &mut Feed<&Fake>, fake: &Fake) -> Result<bool, Ended> {
        let Some(update) = feed.next().now_or_never() else {
            return Ok(false);
        };
        match update.unwrap()? {
            Update::SnapshotPart(changes) => {
                let weight = changes.iter().map(weight_of).sum();
                self.heaviest = self.heaviest.max(weight);
                self.parts.extend(changes);
            }
            Update::SnapshotEnd(revision) => {
                let whole = Snapshot {
                    cluster_id: self.view.cluster_id(),
                    revision,
                    view_revision: revision,
                    changes: std::mem::take(&mut self.parts),
                };
                self.view.install(&whole).unwrap();
                assert_eq!(self.view.snapshot().changes, fake.current_changes());
            }
            Update::Delta {
                previous,
                revision,
                changes,
            } => {
                assert_eq!(previous, self.view.revision(), "no gap");
                let changes = changes.to_vec();
                let delta = Delta {
                    previous,
                    revision,
                    changes,
                };
                self.view.apply(&delta).unwrap();
            }
            Update::Event(event) => panic!("no event was expected: {event:?}"),
        }
        Ok(true)
    }
}

/// Changes happen between the parts: of each kind, both to what was sent already and to what is
/// still to be sent.
#[test]
fn a_slow_watcher_of_a_large_view_converges_on_the_current_state() {
    let fake = Fake::large();
    let mut happen = [
        (2, Box::new(|| fake.revoke_tokens("aaa")) as Box<dyn Fn()>),
        (2, Box::new(|| fake.revoke_tokens("zzz"))),
        (2, Box::new(|| fake.open_signing_key())),
        (3, Box::new(|| fake.order(Command::Suspend(owner())))),
        (3, Box::new(|| fake.order(Command::Resume(owner())))),
        (
            3,
            Box::new(|| fake.order(Command::Suspend(Subject::Everything))),
        ),
        (9, Box::new(|| fake.revoke(1, IDS + 1))),
        (9, Box::new(|| fake.revoke(3, IDS + 1))),
        // Of the first signing key some of the ids were sent, of the second none.
        (
            20,
            Box::new(|| fake.node(Command::RetireSigningKey(SigningKeyNumber(1)))),
        ),
        (
            21,
            Box::new(|| fake.node(Command::ExpireSigningKey(SigningKeyNumber(1)))),
        ),
        (
            22,
            Box::new(|| fake.order(Command::RevokeSigningKey(SigningKeyNumber(2)))),
        ),
        (
            23,
            Box::new(|| fake.node(Command::ExpireSigningKey(SigningKeyNumber(2)))),
        ),
        (24, Box::new(|| fake.revoke(3, IDS + 2))),
        (
            24,
            Box::new(|| fake.node(Command::RaiseGcHorizon(Revision(FIRST_MARK + MARKS / 2)))),
        ),
        (
            25,
            Box::new(|| fake.happen(|fixture| fixture.advance_time_to(NOW_MS + 60_000))),
        ),
        (140, Box::new(|| fake.revoke(3, IDS + 3))),
        (
            140,
            Box::new(|| fake.order(Command::RevokeSigningKey(SigningKeyNumber(4)))),
        ),
    ]
    .into_iter()
    .peekable();

    let mut feed = Feed::beginning(&fake, Revision(10_000));
    let mut watcher = Watcher::new(&fake);
    let mut read = 0;
    assert_eq!(
        fake.parts.load(Ordering::Relaxed),
        0,
        "nothing ahead of the reader"
    );
    while watcher.read(&mut feed, &fake).unwrap() {
        read += 1;
        while let Some((_, event)) = happen.next_if(|(after, _)| *after == read) {
            event();
        }
        if watcher.parts.is_empty() {
            break;
        }
        assert!(fake.parts.load(Ordering::Relaxed) <= read);
    }
    assert!(
        happen.next().is_none(),
        "everything was sent in {read} parts"
    );
    assert!(
        watcher.heaviest <= 2 * PART_BYTES + 1_024,
        "a part of {} bytes",
        watcher.heaviest
    );

    // The snapshot is complete, so these changes arrive as deltas.
    fake.revoke(3, IDS + 4);
    fake.order(Command::RevokeSigningKey(SigningKeyNumber(3)));
    fake.open_signing_key();
    fake.order(Command::Resume(Subject::Everything));
    fake.revoke_tokens("aaa");
    while watcher.read(&mut feed, &fake).unwrap() {}
    assert_eq!(watcher.view.snapshot().changes, fake.current_changes());
}

fn owner() -> Subject {
    Subject::Owner("payments".parse().unwrap())
}

/// The in-memory state is ahead of the published revision while its rows are written. A snapshot
/// must not end at an unpublished state.
#[test]
fn a_snapshot_does_not_end_before_the_revision_of_its_last_part_is_published() {
    let fake = Fake::new(Recent::default());
    let mut feed = Feed::beginning(&fake, fake.fixture.lock().view.revision());
    let published = fake.fixture.lock().view.revision();
    fake.fixture.lock().state.advance(Revision(published.0 + 1));
    let part = feed.next().now_or_never().unwrap();
    assert!(
        matches!(part, Some(Ok(Update::SnapshotPart(_)))),
        "{part:?}"
    );
    {
        let mut waiting = Box::pin(feed.next());
        assert!(
            waiting.as_mut().now_or_never().is_none(),
            "it is not published"
        );
    }
}

#[test]
fn a_returning_watcher_continues_and_gets_a_delta_that_confirms_it() {
    let fake = Fake::new(Recent::default());
    let at = fake.fixture.lock().view.revision();
    let mut feed = Feed::resuming(&fake, at);
    let nothing = Update::Delta {
        previous: at,
        revision: at,
        changes: [].into(),
    };
    let mut next = || feed.next().now_or_never();
    let update = next().unwrap().unwrap().unwrap();
    assert_eq!(update, nothing);
    assert!(next().is_none());

    fake.revoke_tokens("aaa");
    fake.revoke_tokens("zzz");
    let mut feed = Feed::resuming(&fake, at);
    let mut previous = at;
    for _ in 0..2 {
        let update = feed.next().now_or_never().unwrap().unwrap().unwrap();
        let Update::Delta {
            previous: continued,
            revision,
            changes,
        } = update
        else {
            panic!("{update:?}");
        };
        assert_eq!((continued, changes.len()), (previous, 1));
        previous = revision;
    }
    assert!(feed.next().now_or_never().is_none());
}

/// A feed source with a pending pong that is based on a given revision.
struct PendingPong<'a> {
    fake: &'a Fake,
    owed: Option<Revision>,
}

impl Source for PendingPong<'_> {
    fn revision(&self) -> Revision {
        self.fake.revision()
    }

    fn recent(&self) -> &Recent {
        &self.fake.recent
    }

    async fn part(&self, after: Option<&ViewCursor>, weight: usize) -> Part {
        self.fake.part(after, weight).await
    }

    async fn past(&self, revision: Revision) {
        self.fake.past(revision).await;
    }

    fn through(&mut self) -> Revision {
        self.owed.unwrap_or_else(|| self.revision())
    }

    async fn wait(&mut self, sent: Revision) -> Result<Wake, Status> {
        match self.owed.take() {
            Some(owed) => {
                assert_eq!(sent, owed, "everything up to there was sent");
                Ok(Wake::Event(pong(owed)))
            }
            None => {
                self.past(sent).await;
                Ok(Wake::Changes)
            }
        }
    }
}

fn pong(revision: Revision) -> v1::watch_response::Event {
    v1::watch_response::Event::Pong(v1::Pong {
        revision: revision.0,
        ..v1::Pong::default()
    })
}

/// However fast the state changes: an answer waits for the changes up to its revision, and for none
/// that came later.
#[test]
fn a_pong_is_sent_after_earlier_changes_and_before_later_ones() {
    let fake = Fake::new(Recent::default());
    let at = fake.fixture.lock().view.revision();
    fake.revoke_tokens("aaa");
    let owed = fake.fixture.lock().view.revision();
    fake.revoke_tokens("zzz");
    let owing = PendingPong {
        fake: &fake,
        owed: Some(owed),
    };
    let mut feed = Feed::resuming(owing, at);
    let mut next = || {
        feed.next()
            .now_or_never()
            .map(|update| update.unwrap().unwrap())
    };
    let revision_of = |update: Option<Update>| match update {
        Some(Update::Delta { revision, .. }) => Some(revision),
        _ => None,
    };
    assert_eq!(revision_of(next()), Some(owed));
    assert_eq!(next(), Some(Update::Event(pong(owed))));
    let later = revision_of(next());
    assert!(later > Some(owed), "{later:?}");
    assert_eq!(next(), None);
}

#[test]
fn a_feed_that_needs_evicted_changes_reports_too_slow_and_then_ends() {
    let few = || Fake::new(Recent::with_limits(4, usize::MAX));
    let too_much = |fake: &Fake| (0..5).for_each(|number| fake.revoke(1, number));
    let ends = |feed: &mut Feed<&Fake>| {
        let update = feed.next().now_or_never();
        assert!(
            matches!(update, Some(Some(Err(Ended::TooSlow)))),
            "{update:?}"
        );
        assert!(matches!(feed.next().now_or_never(), Some(None)));
    };

    let fake = few();
    let at = fake.fixture.lock().view.revision();
    let mut live = Feed::resuming(&fake, at);
    assert!(live.next().now_or_never().is_some());
    let mut beginning = Feed::beginning(&fake, at);
    assert!(beginning.next().now_or_never().is_some());
    too_much(&fake);
    ends(&mut live);
    ends(&mut beginning);
}
