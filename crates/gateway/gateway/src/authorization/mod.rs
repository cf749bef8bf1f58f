//! Keeps an upstream socket authorized for as long as it is open.
//!
//! ```text
//! active ── the token is about to expire ──► ask a node ── confirmed ──► active, for another term
//!   └── revoked or expired ──► paused: ask a node ── confirmed within 1 s ──► active
//!                                └── otherwise ──► ended
//! ```
//!
//! A paused socket is neither read nor written. It keeps its revoked [`Hold`], which delays the
//! gateway's acknowledgement of the revocation until the socket has resumed or has been reset.

mod batches;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chancery_client::{Accepted, Ended, Hold, Reason, Verifier};
use chancery_credential::{Claims, Subject};
use futures::FutureExt;
use tokio::{
    sync::oneshot,
    time::{Instant, Sleep, sleep_until},
};

pub(crate) use self::batches::Authorizer;
use self::batches::{Decision, Renewal, RenewalRequest};
use crate::dial::Permission;

/// How long a paused socket waits for a node's confirmation.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// How long before its expiry an authorization is renewed. A short one is renewed halfway.
const RENEW_BEFORE: Duration = Duration::from_secs(30);
const MIN_RETRY: Duration = Duration::from_millis(100);
const MAX_RETRY: Duration = Duration::from_secs(5);

pub(crate) struct Authorization {
    authorizer: Authorizer,
    token: Accepted,
    bearer: Arc<str>,
    hold: Hold,
    renewal: Option<Arc<Renewal>>,
    expires_at: Instant,
    ask_at: Instant,
    decision: Option<oneshot::Receiver<Decision>>,
    paused_until: Option<Instant>,
    ended: Option<Ended>,
    timer: Pin<Box<Sleep>>,
}

impl Authorization {
    /// `bearer` is the text of `token`.
    pub(crate) fn new(
        verifier: &Verifier,
        authorizer: &Authorizer,
        token: &Accepted,
        bearer: &str,
    ) -> Result<Self, Ended> {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        let wall = wall.unwrap_or_default().max(Duration::from_secs(token.iat));
        let expires_at = Instant::now() + Duration::from_secs(token.exp).saturating_sub(wall);
        let ask_at = renewal_time(expires_at);
        Ok(Self {
            hold: verifier.hold(token)?,
            authorizer: authorizer.clone(),
            token: token.clone(),
            bearer: bearer.into(),
            renewal: None,
            expires_at,
            ask_at,
            decision: None,
            paused_until: None,
            ended: None,
            timer: Box::pin(sleep_until(ask_at)),
        })
    }

    /// `Ok(Some(_))` says why the socket is paused, and `Err` why it has ended.
    fn interruption(&self, now: Instant) -> Result<Option<Ended>, Ended> {
        if let Some(ended) = &self.ended {
            return Err(ended.clone());
        }
        match self.hold.check() {
            Err(ended) if may_concern_other_grants(&ended) => Ok(Some(ended)),
            Err(ended) => Err(ended),
            Ok(()) if now < self.expires_at => Ok(None),
            Ok(()) => Ok(Some(Ended::Revoked(Reason::Expired {
                expires_at: self.token.exp,
            }))),
        }
    }

    /// Pauses, renews or ends the authorization as needed, and registers the waker for the next
    /// event.
    fn advance(&mut self, cx: &mut Context<'_>) -> Result<(), Ended> {
        loop {
            let _ = self.hold.poll_ended(cx);
            let now = Instant::now();
            let paused = self.interruption(now)?;
            match (&paused, self.paused_until) {
                (Some(why), Some(until)) if now >= until => return Err(why.clone()),
                (Some(_), None) => {
                    self.paused_until = Some(now + MAX_PAUSE);
                    // Ask again: an earlier request may be stuck at a node, or predate the
                    // revocation.
                    (self.decision, self.ask_at) = (None, now);
                }
                _ => {}
            }
            if self.decision.is_none() && now >= self.ask_at {
                self.decision = Some(self.authorizer.ask(self.request()));
            }
            let deadline = self.paused_until.unwrap_or(self.expires_at);
            let wake_at = match self.decision.as_mut().map(|it| it.poll_unpin(cx)) {
                Some(Poll::Ready(decision)) => {
                    self.decision = None;
                    self.apply(decision.unwrap_or(Decision::Unavailable), paused)?;
                    continue;
                }
                Some(Poll::Pending) => deadline,
                None => deadline.min(self.ask_at),
            };
            if self.timer.deadline() != wake_at {
                self.timer.as_mut().reset(wake_at);
            }
            if self.timer.as_mut().poll(cx).is_pending() {
                return Ok(());
            }
        }
    }

    fn request(&self) -> RenewalRequest {
        let renewed_at = self.renewal.as_ref().map(|renewal| renewal.state.revision);
        let authorized_at = renewed_at.unwrap_or(self.token.standing().revision);
        RenewalRequest {
            bearer: self.bearer.clone(),
            valid_at: self.hold.valid_at().max(authorized_at),
            previous: self.renewal.clone(),
        }
    }

    /// Applies a node's decision. A refusal closes only a paused socket: an active one continues
    /// until its current authorization expires.
    fn apply(&mut self, decision: Decision, paused: Option<Ended>) -> Result<(), Ended> {
        let now = Instant::now();
        let left = self.expires_at.saturating_duration_since(now);
        self.ask_at = now
            + match paused {
                Some(_) => MIN_RETRY,
                None => (left / 2).clamp(MIN_RETRY, MAX_RETRY),
            };
        match decision {
            Decision::Confirmed(renewal) if renewal.until > now => {
                let mut claims = Claims::clone(&self.token);
                claims.rev = renewal.state.revision;
                claims.own.extend_from_slice(&renewal.owners);
                claims.set.extend_from_slice(&renewal.sets);
                match self.hold.renewed(claims, renewal.state.lineage) {
                    Ok(hold) => {
                        self.extend(renewal.until);
                        (self.hold, self.renewal) = (hold, Some(renewal));
                    }
                    // Another revocation arrived after the node decided, so ask again.
                    Err(ended) if may_concern_other_grants(&ended) => self.ask_at = now,
                    Err(ended) => return Err(ended),
                }
            }
            Decision::Refused => return paused.map_or(Ok(()), Err),
            Decision::Confirmed(_) | Decision::Unavailable => {}
        }
        Ok(())
    }

    fn extend(&mut self, until: Instant) {
        (self.expires_at, self.ask_at) = (until, renewal_time(until));
        self.paused_until = None;
    }
}

impl Permission for Authorization {
    fn check(&self) -> Poll<Result<(), Ended>> {
        match self.interruption(Instant::now())? {
            Some(_) => Poll::Pending,
            None => Poll::Ready(Ok(())),
        }
    }

    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        self.ended = self.advance(cx).err();
        self.ended.clone().map_or(Poll::Pending, Poll::Ready)
    }
}

fn renewal_time(expires_at: Instant) -> Instant {
    let now = Instant::now();
    let left = expires_at.saturating_duration_since(now);
    now + left
        .saturating_sub(RENEW_BEFORE)
        .max(left / 2)
        .max(MIN_RETRY)
}

/// Whether the revocation may stem from a change to grants that the token does not use. That is
/// possible for the watermark of an agent or a grant set, which does not record its cause.
const fn may_concern_other_grants(ended: &Ended) -> bool {
    matches!(
        ended,
        Ended::Revoked(Reason::Watermark {
            subject: Subject::Agent(_) | Subject::GrantSet(_),
            ..
        })
    )
}
