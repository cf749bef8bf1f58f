//! Work that must have ended before a verifier acknowledges the revocation of its token.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use chancery_credential::{Claims, ClusterId, Revision};
use chancery_enforcement::check_not_revoked;
use chancery_revocation::View;
use futures::task::AtomicWaker;

use super::{
    Accepted, Ended, Verifier,
    ended::Registration,
    followed::{Basis, Listener},
};

/// How long [`Verifier::close`] waits for the holds to be dropped and for a node's response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Work in progress that a token authorized, such as an open socket. Dropping the hold says that the
/// work has ended. See [`Verifier::hold`].
#[must_use = "dropping a hold says that its work has ended"]
pub struct Hold {
    signal: Arc<Signal>,
    /// Keeps the subscription running, so that the hold is told when it ends.
    verifier: Verifier,
    registration: Registration,
}

/// Tells a hold why it has ended. The first reason stays.
#[derive(Default)]
pub(super) struct Signal {
    ended: OnceLock<Ended>,
    waker: AtomicWaker,
}

impl Signal {
    fn listen() -> (Listener, Arc<Self>) {
        let signal = Arc::<Self>::default();
        (Listener::Hold(signal.clone()), signal)
    }

    pub(super) fn end(&self, ended: Ended) {
        if self.ended.set(ended).is_ok() {
            self.waker.wake();
        }
    }
}

impl Verifier {
    /// Registers work that must have ended before this verifier acknowledges the token's revocation.
    /// The hold ends for the same reasons as [`ended`](Self::ended), so the token's expiry does not
    /// end it.
    ///
    /// Drop the hold as soon as it has ended and its work has stopped. Until then, this verifier
    /// acknowledges no later change, and every command that waits for it keeps waiting.
    ///
    /// ```no_run
    /// # use chancery_client::{Accepted, Ended, Verifier};
    /// # async fn transfer() {}
    /// # async fn f(verifier: Verifier, accepted: Accepted) -> Result<(), Ended> {
    /// let mut hold = verifier.hold(&accepted)?;
    /// tokio::select! {
    ///     () = transfer() => Ok(()),
    ///     ended = std::future::poll_fn(|cx| hold.poll_ended(cx)) => Err(ended),
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Ended`]: the token was revoked since it was accepted, or the view is stale.
    pub fn hold(&self, accepted: &Accepted) -> Result<Hold, Ended> {
        self.checked_hold(Registration::new(&self.0.shared, accepted, Signal::listen)?)
    }

    fn checked_hold(
        &self,
        (registration, signal): (Registration, Arc<Signal>),
    ) -> Result<Hold, Ended> {
        let hold = Hold {
            signal,
            verifier: self.clone(),
            registration,
        };
        hold.check().map(|()| hold)
    }

    /// Shuts this verifier and its clones down. It ends all holds with [`Ended::Stale`], accepts no
    /// token from now on, waits until the holds are dropped, and then tells the node, so that no
    /// command waits for this process.
    ///
    /// Returns after at most 2 s. If the node was not told by then, commands wait for this verifier
    /// until its max age has passed.
    pub async fn close(&self) {
        let shared = &self.0.shared;
        shared.close();
        if shared.answered.borrow().is_some() {
            let mut said_goodbye = shared.said_goodbye.subscribe();
            let answered = said_goodbye.wait_for(|said| *said);
            if tokio::time::timeout(CLOSE_TIMEOUT, answered).await.is_err() {
                tracing::warn!("no node confirmed that this verifier is closed");
            }
        }
        self.0.following.abort();
    }
}

impl Hold {
    /// Checks that the token is not revoked and that the verifier's view is fresh right now,
    /// whatever [`WhenStale`](super::WhenStale) says. Call it before every effect, such as a write.
    ///
    /// It takes no lock and reads the clock itself, so it fails in a process that was paused even
    /// before any task has run again. Once it has failed, it always fails.
    ///
    /// # Errors
    /// [`Ended`]: stop the work, and then drop the hold.
    pub fn check(&self) -> Result<(), Ended> {
        let inner = &self.verifier.0;
        // Freshness is read first: the holds that a change ends are told before a later proof is
        // published.
        let current = inner.shared.current.load();
        let proof = current.as_ref().and_then(|it| it.view.freshness());
        if proof.is_none_or(|proof| proof.age(inner.clock.now().boot).is_err()) {
            self.signal.end(Ended::Stale);
        }
        self.signal.ended.get().cloned().map_or(Ok(()), Err)
    }

    /// Polls for the end of the hold. Only the waker of the latest call is woken. It may be polled
    /// again after it was ready.
    pub fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        if let Some(ended) = self.signal.ended.get() {
            return Poll::Ready(ended.clone());
        }
        self.signal.waker.register(cx.waker());
        (self.signal.ended.get().cloned()).map_or(Poll::Pending, Poll::Ready)
    }
}

/// Methods with which the gateway renews a hold after a node has reauthorized an open stream.
#[doc(hidden)]
impl Hold {
    /// A revision up to which nothing has ended this hold.
    #[must_use]
    pub fn valid_at(&self) -> Revision {
        self.registration.valid_at()
    }

    /// A hold for work that a node of `cluster_id` has authorized at `claims.rev`. Earlier
    /// watermarks do not end it, but a revoked token id or signing key does. Keep `self` until this
    /// has returned, so that no revocation is acknowledged in between.
    ///
    /// # Errors
    /// As [`Verifier::hold`].
    pub fn renewed(&self, claims: Claims, cluster_id: ClusterId) -> Result<Self, Ended> {
        let basis = Basis::Renewed(Arc::new(claims));
        let check = |view: &View| match view.cluster_id() == cluster_id {
            true => check_not_revoked(basis.claims(), view, basis.claims().rev),
            false => Err(Ended::Restored),
        };
        let shared = &self.verifier.0.shared;
        self.verifier.checked_hold(Registration::checked(
            shared,
            &basis,
            Signal::listen,
            check,
        )?)
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hold")
            .field("ended", &self.signal.ended.get())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use chancery_credential::{SigningKeyNumber, Subject};
    use chancery_revocation::{Change, Proof};
    use futures::FutureExt;

    use super::*;
    use crate::verifier::{
        Expectations, Rejected, WhenStale,
        fixture::{AUDIENCE, BOUND, Fixture, claims, id, token},
        followed::Affected,
        follower::Acknowledge,
    };

    /// A test verifier whose revocation monitoring has processed everything up to revision 20.
    fn fixture(when_stale: WhenStale) -> Fixture {
        let fixture = Fixture::new(when_stale, Duration::ZERO);
        fixture.take(20, &[]);
        fixture
    }

    fn hold(fixture: &Fixture, number: u8) -> Hold {
        let jti = id(1, number);
        let accepted = fixture.accepted(&Claims { jti, ..claims() });
        fixture.verifier.hold(&accepted).unwrap()
    }

    fn acknowledge(fixture: &Fixture) -> Acknowledge {
        fixture.verifier.0.shared.followed.acknowledge()
    }

    #[tokio::test]
    async fn a_revocation_is_acknowledged_once_the_holds_that_it_ended_are_dropped() {
        let fixture = fixture(WhenStale::Refuse);
        let [mut first, twin, second, untouched] = [1, 1, 2, 3].map(|tag| hold(&fixture, tag));
        let waiting = tokio::spawn(async move {
            let ended = poll_fn(|cx| first.poll_ended(cx)).await;
            (ended, first)
        });
        tokio::task::yield_now().await;
        fixture.take(21, &[Change::TokenRevoked(id(1, 1))]);
        fixture.take(25, &[Change::TokenRevoked(id(1, 2))]);
        let (ended, first) = waiting.await.unwrap();
        assert_eq!(ended.code(), "TOKEN_REVOKED");
        assert_eq!(twin.check(), Err(ended));

        drop(first);
        assert_eq!(acknowledge(&fixture), Acknowledge::UpTo(Revision(20)));
        drop(twin);
        assert_eq!(acknowledge(&fixture), Acknowledge::UpTo(Revision(21)));
        drop(second);
        assert_eq!(acknowledge(&fixture), Acknowledge::View);
        let released = fixture.verifier.0.shared.followed.released.notified();
        assert!(released.now_or_never().is_some(), "the follower is woken");
        assert_eq!(untouched.check(), Ok(()));
    }

    #[tokio::test]
    async fn a_token_that_was_revoked_after_it_was_accepted_gets_no_hold() {
        let fixture = fixture(WhenStale::Refuse);
        let accepted = fixture.accepted(&claims());
        fixture.take(21, &[Change::TokenRevoked(accepted.jti)]);
        let refused = fixture.verifier.hold(&accepted).unwrap_err();
        assert_eq!(refused.code(), "TOKEN_REVOKED");
        assert_eq!(acknowledge(&fixture), Acknowledge::View);
    }

    #[tokio::test]
    async fn a_hold_check_detects_a_process_pause_and_fails_permanently() {
        let fixture = fixture(WhenStale::AcceptOutsideThePromise { at_most: BOUND * 9 });
        let hold = hold(&fixture, 1);
        fixture.clock.pass(BOUND);
        assert_eq!(hold.check(), Err(Ended::Stale));
        fixture.answer();
        assert_eq!(hold.check(), Err(Ended::Stale));
    }

    #[tokio::test]
    async fn a_renewed_hold_survives_earlier_watermarks_but_not_later_ones_or_a_revoked_token() {
        let fixture = fixture(WhenStale::Refuse);
        let paused = hold(&fixture, 1);
        let renew = |rev| {
            paused.renewed(
                Claims {
                    rev: Revision(rev),
                    ..claims()
                },
                fixture.view.cluster_id(),
            )
        };
        let (subject, revision) = (Subject::Agent(claims().sub), Revision(22));
        fixture.take(22, &[Change::Watermark { subject, revision }]);
        assert_eq!(paused.valid_at(), Revision(20));
        assert!(renew(21).is_err());
        assert_eq!(renew(22).unwrap().check(), Ok(()));
        assert_eq!(acknowledge(&fixture), Acknowledge::UpTo(Revision(20)));
        fixture.take(23, &[Change::TokenRevoked(id(1, 1))]);
        assert_eq!(renew(23).unwrap_err().code(), "TOKEN_REVOKED");
    }

    #[tokio::test]
    async fn a_renewed_hold_outlasts_its_signing_key_and_a_snapshot() {
        let fixture = fixture(WhenStale::Refuse);
        let first = hold(&fixture, 1);
        fixture.take(21, &[Change::SigningKeyExpired(SigningKeyNumber(1))]);
        let renewed = first.renewed(claims(), fixture.view.cluster_id()).unwrap();
        fixture.examine(&Affected::AllUnseen);
        assert_eq!(renewed.check(), Ok(()));
    }

    #[tokio::test]
    async fn a_hold_stays_valid_after_its_token_expires() {
        let fixture = fixture(WhenStale::Refuse);
        let hold = hold(&fixture, 1);
        fixture.clock.pass(Duration::from_secs(1_000));
        fixture.answer();
        assert_eq!(hold.check(), Ok(()));
    }

    #[tokio::test]
    async fn a_stale_hold_blocks_acknowledgements_until_dropped_even_after_a_restore() {
        let mut fixture = fixture(WhenStale::Refuse);
        let hold = hold(&fixture, 1);
        fixture.verifier.0.shared.followed.end_all_if(|| true);
        fixture.take(21, &[Change::TokenRevoked(id(1, 1))]);
        assert_eq!(acknowledge(&fixture), Acknowledge::UpTo(Revision(20)));

        let (generation, random) = (2, 8);
        fixture.follow(Arc::new(View::new(ClusterId { generation, random })));
        fixture.examine(&Affected::default());
        assert_eq!(acknowledge(&fixture), Acknowledge::UpTo(Revision(0)));
        drop(hold);
        assert_eq!(acknowledge(&fixture), Acknowledge::View);
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_verifier_accepts_nothing_and_signs_off_after_its_holds_are_dropped() {
        let fixture = fixture(WhenStale::AcceptOutsideThePromise { at_most: BOUND });
        let (accepted, hold) = (fixture.accepted(&claims()), hold(&fixture, 1));
        fixture.verifier.close().await;
        fixture.answer();
        assert_eq!(hold.check(), Err(Ended::Stale));
        assert_eq!(fixture.verifier.hold(&accepted).unwrap_err(), Ended::Stale);
        let expected = Expectations::of(AUDIENCE.parse().unwrap());
        let verified =
            (fixture.verifier).verify_now(&token(&claims()), &expected, &Proof::default());
        assert_eq!(verified.unwrap_err(), Rejected::Stale);

        assert_eq!(acknowledge(&fixture), Acknowledge::UpTo(Revision(20)));
        drop(hold);
        assert_eq!(acknowledge(&fixture), Acknowledge::Everything);
    }

    #[tokio::test]
    async fn each_call_to_a_connection_gets_a_record_with_its_rule_and_outcome() {
        let fixture = fixture(WhenStale::Refuse);
        let aud = "connection:github".parse().unwrap();
        let claims = Claims { aud, ..claims() };
        let expected = Expectations::of(claims.aud.clone());
        let accepted = (fixture.verifier).verify_now(&token(&claims), &expected, &Proof::default());
        let accepted = accepted.unwrap();
        for refusal in [None, None, Some("NO_RULE")] {
            (fixture.verifier).record(&accepted, "GET", "/repos/*", refusal);
        }
        let taken = fixture.verifier.calls().take();
        let records = taken[0].calls.iter();
        let records: Vec<_> = records
            .map(|record| (record.count, &*record.tool, &*record.reason))
            .collect();
        let allowed = (1, "/repos/*", "");
        assert_eq!(records, [allowed, allowed, (1, "/repos/*", "NO_RULE")]);
    }
}
