//! The verifier's side of the revocation feed protocol, without I/O: messages and the time are
//! arguments, and pings are returned.
//!
//! ```text
//!  begin ─► Terms ─► snapshot, in parts ─┬► deltas, each continuing the one before
//!                └► a delta from `since` ┘   pong: everything up to its revision was sent,
//!                                            so the view is of `sent` - κ·age
//! ```
//!
//! Only the response to a ping that was sent on the same stream makes the view fresher, as of when
//! the ping was *sent*. A new stream, a snapshot, a delta or new terms do not.

use std::{sync::Arc, time::Duration};

use chancery_credential::{ConsistencyToken, Revision};
use chancery_revocation::{BootTime, Change, Snapshot, View};
use chancery_wire::v1::{self, watch_response::Event};
use thiserror::Error;

use super::{
    changes::{Unreadable, decode_changes},
    followed::Affected,
    terms::Terms,
};

/// The shortest time between two pings.
const MIN_PING_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time between two pings.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time to wait for the response to a ping, before another node is followed.
const MIN_PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The most changes accepted in a revocation snapshot: twice a cluster's design capacity.
const MAX_CHANGES: usize = 20_000_000;

/// Why a stream is not followed any further. The view stays as it was, except where a variant says
/// otherwise.
#[derive(Debug, Error)]
pub(super) enum FeedError {
    #[error("the node sent invalid verification parameters")]
    Terms,
    #[error("the node sent a message out of order")]
    OutOfOrder,
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error("the node belongs to another cluster, or to this cluster as it was before a restore")]
    OtherClusterId,
    #[error(
        "the node's revocation snapshot is too large for this SDK: it has more than {MAX_CHANGES} \
         changes"
    )]
    TooLarge,
    #[error("the verifier cannot load the node's revocation snapshot: {0}")]
    Snapshot(#[from] chancery_revocation::InstallError),
    /// Changes that the node claimed to have sent may be missing, so the view is cleared.
    #[error(
        "the node skipped some changes in the revocation stream, so the verifier reloads its \
         revocation data"
    )]
    Gap,
    /// The node asked for a reset, because the cluster's clocks were set back. The view is cleared.
    #[error(
        "the cluster's clocks were set back, so the verifier reloads its revocation data from a \
         snapshot"
    )]
    StartAgain,
    #[error("the node answered a ping that was not sent")]
    UnexpectedPong,
    #[error("the node sent an earlier revision than the verifier already has")]
    WentBack,
}

/// The result of the response to a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Answered {
    /// When the ping was sent.
    pub(super) sent: BootTime,
}

/// The revision that a verifier reports once it is closed: no change has to wait for it.
pub(super) const GOODBYE: u64 = u64::MAX;

/// Which revision a ping reports as applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Acknowledge {
    /// The view's current revision.
    View,
    /// At most this revision, because work that a later change may have ended is still running.
    UpTo(Revision),
    /// Reports [`GOODBYE`], so that no change waits for this verifier.
    Everything,
}

/// A verifier's view, and the state of the stream that it follows.
pub(super) struct Follower {
    /// The verifier max age (V) to ask for, in milliseconds; 0: the cluster's default.
    max_age_ms: u64,
    view: Option<Arc<View>>,
    terms: Option<Terms>,
    stage: Stage,
    /// The send time of this stream's unanswered ping, if there is one.
    unanswered: Option<BootTime>,
    /// When the last ping was sent, on any stream.
    last_ping: Option<BootTime>,
    /// A change was applied that no ping has reported to the node yet.
    has_unreported_change: bool,
    acknowledge: Acknowledge,
    /// The revision that the last ping reported.
    reported: Revision,
    /// The revision to acknowledge without waiting for the ping interval
    /// ([`report_soon`](Self::report_soon)).
    to_report: Revision,
    /// The tokens that the last message may have revoked.
    affected: Affected,
}

/// The stage of the current stream.
enum Stage {
    Closed,
    /// Nothing was received yet.
    AwaitingTerms {
        since: Option<Revision>,
    },
    /// The terms were received; the snapshot or the first delta follows.
    AwaitingView {
        since: Option<Revision>,
        parts: Vec<Change>,
    },
    /// Everything up to `at` was received; the next delta follows it.
    Live {
        at: Revision,
    },
}

impl Follower {
    pub(super) const fn new(max_age_ms: u64) -> Self {
        Self {
            max_age_ms,
            view: None,
            terms: None,
            stage: Stage::Closed,
            unanswered: None,
            last_ping: None,
            has_unreported_change: false,
            acknowledge: Acknowledge::View,
            reported: Revision(0),
            to_report: Revision(0),
            affected: Affected::Causes(Vec::new()),
        }
    }

    /// The view and the subscription's terms, or `None` until the first terms arrive.
    pub(super) fn view_and_terms(&self) -> Option<(&Arc<View>, &Terms)> {
        self.view.as_ref().zip(self.terms.as_ref())
    }

    /// Returns which tokens the last message may have revoked.
    pub(super) fn take_affected(&mut self) -> Affected {
        std::mem::take(&mut self.affected)
    }

    /// Sets which revision later pings acknowledge to the node.
    pub(super) fn set_acknowledge(&mut self, acknowledge: Acknowledge) {
        self.has_unreported_change |= acknowledge != self.acknowledge;
        self.acknowledge = acknowledge;
    }

    /// Pings at the minimum interval until this revision is acknowledged. A change of policy has no
    /// delta, so the view reaches its revision only through a pong.
    pub(super) const fn report_soon(&mut self, revision: Revision) {
        self.to_report = revision;
    }

    /// Resets the state for a new feed stream, keeping the view. Returns the opening request.
    pub(super) fn begin(&mut self) -> v1::WatchRequest {
        self.end();
        let view = self.view.as_ref();
        let state = view.map(|view| view.consistency_token());
        let since = state.filter(|state| state.revision > Revision(0));
        self.stage = Stage::AwaitingTerms {
            since: since.map(|state| state.revision),
        };
        v1::WatchRequest {
            max_age_ms: self.max_age_ms,
            since: since.map_or_else(String::new, |state| state.to_string()),
            ping: None,
            ..Default::default()
        }
    }

    /// Ends the stream: a ping that was sent on it will not be answered.
    pub(super) fn end(&mut self) {
        self.stage = Stage::Closed;
        self.unanswered = None;
    }

    /// Processes a message from the current stream.
    ///
    /// # Errors
    /// [`FeedError`]: the stream has ended, and another node is to be followed.
    pub(super) fn receive(&mut self, event: Event) -> Result<Option<Answered>, FeedError> {
        let result = match event {
            Event::Terms(terms) => self.receive_terms(&terms).map(|()| None),
            Event::Snapshot(part) => self.receive_part(part).map(|()| None),
            Event::Delta(delta) => self.receive_delta(delta).map(|()| None),
            Event::Pong(pong) => self.receive_pong(&pong).map(Some),
            #[cfg(not(feature = "exhaustive"))]
            _ => Err(FeedError::OutOfOrder),
        };
        result.inspect_err(|broken| {
            self.end();
            if matches!(broken, FeedError::Gap | FeedError::StartAgain) {
                self.empty_view();
            }
        })
    }

    /// Clears the view, because it may be missing changes and can no longer be trusted.
    fn empty_view(&mut self) {
        if let Some(view) = &self.view {
            self.view = Some(Arc::new(View::new(view.cluster_id())));
        }
    }

    fn receive_terms(&mut self, terms: &v1::Terms) -> Result<(), FeedError> {
        let mut terms = Terms::of(terms).ok_or(FeedError::Terms)?;
        if self.max_age_ms > 0 {
            terms.max_age = terms.max_age.min(Duration::from_millis(self.max_age_ms));
        }
        match std::mem::replace(&mut self.stage, Stage::Closed) {
            Stage::Closed => return Err(FeedError::OutOfOrder),
            Stage::AwaitingTerms { since } => {
                let since = self.follow_cluster_id(&terms)?.then_some(since).flatten();
                let parts = Vec::new();
                self.stage = Stage::AwaitingView { since, parts };
            }
            stage => {
                let known = self.view.as_ref().map(|view| view.cluster_id());
                if known != Some(terms.cluster_id) {
                    return Err(FeedError::OtherClusterId);
                }
                self.stage = stage;
            }
        }
        self.shorten_max_age(terms.max_age);
        self.terms = Some(terms);
        Ok(())
    }

    /// Returns whether `terms` has the view's cluster ID. A newer ID, after a restore, clears the
    /// view; any other is an error.
    fn follow_cluster_id(&mut self, terms: &Terms) -> Result<bool, FeedError> {
        let known = self.view.as_ref().map(|view| view.cluster_id());
        if known == Some(terms.cluster_id) {
            return Ok(true);
        }
        if known.is_some_and(|known| terms.cluster_id.generation <= known.generation) {
            return Err(FeedError::OtherClusterId);
        }
        self.view = Some(Arc::new(View::new(terms.cluster_id)));
        Ok(false)
    }

    /// Applies a shorter verifier max age at once, also to the current proof.
    fn shorten_max_age(&self, max_age: Duration) {
        if let Some(view) = &self.view
            && let Some(fresh) = view.freshness()
            && max_age < fresh.bound
        {
            view.prove_fresh(fresh.as_of, max_age);
        }
    }

    fn receive_part(&mut self, part: v1::ViewSnapshot) -> Result<(), FeedError> {
        let Stage::AwaitingView { parts, .. } = &mut self.stage else {
            return Err(FeedError::OutOfOrder);
        };
        let view = self.view.as_ref().ok_or(FeedError::OutOfOrder)?;
        parts.extend(decode_changes(part.changes)?);
        if parts.len() > MAX_CHANGES {
            return Err(FeedError::TooLarge);
        }
        if !part.last {
            return Ok(());
        }
        let state: Option<ConsistencyToken> = part.consistency_token.parse().ok();
        let state = state.ok_or(FeedError::OutOfOrder)?;
        let revision = Revision(part.revision);
        if state.revision != revision {
            return Err(FeedError::OutOfOrder);
        }
        view.install(&Snapshot {
            cluster_id: state.lineage,
            revision,
            view_revision: revision,
            changes: std::mem::take(parts),
        })?;
        self.stage = Stage::Live { at: revision };
        self.has_unreported_change = true;
        self.affected = Affected::AllUnseen;
        Ok(())
    }

    fn receive_delta(&mut self, delta: v1::ViewDelta) -> Result<(), FeedError> {
        let (previous, revision) = (Revision(delta.previous), Revision(delta.revision));
        let at = match &self.stage {
            Stage::Live { at } => *at,
            Stage::AwaitingView { since, parts } if parts.is_empty() => {
                since.ok_or(FeedError::Gap)?
            }
            _ => return Err(FeedError::OutOfOrder),
        };
        let view = self.view.as_ref().ok_or(FeedError::OutOfOrder)?;
        if previous != at {
            // An empty delta at the start of a stream is how a node can tell the verifier to reset
            // its view.
            let begins = matches!(self.stage, Stage::AwaitingView { .. });
            let is_empty = delta.changes.is_empty() && previous == revision;
            return Err(if begins && is_empty && previous > at {
                FeedError::StartAgain
            } else {
                FeedError::Gap
            });
        }
        if revision < previous {
            return Err(FeedError::WentBack);
        }
        let changes = decode_changes(delta.changes)?;
        // An earlier pong claimed that all changes up to this revision had been sent, so this is a
        // gap.
        if !changes.is_empty() && revision <= view.revision() {
            return Err(FeedError::Gap);
        }
        view.publish_changes(revision, &changes);
        view.publish_revision(revision);
        self.has_unreported_change |= changes.iter().any(Change::changes_the_view);
        self.affected = Affected::by(&changes);
        self.stage = Stage::Live { at: revision };
        Ok(())
    }

    fn receive_pong(&mut self, pong: &v1::Pong) -> Result<Answered, FeedError> {
        let Stage::Live { at } = self.stage else {
            return Err(FeedError::OutOfOrder);
        };
        let (Some(view), Some(terms)) = (&self.view, &self.terms) else {
            return Err(FeedError::OutOfOrder);
        };
        let sent = self.unanswered.ok_or(FeedError::UnexpectedPong)?;
        if pong.sent != sent.0 {
            return Err(FeedError::UnexpectedPong);
        }
        let revision = Revision(pong.revision);
        if revision < at || revision < view.revision() {
            return Err(FeedError::WentBack);
        }
        self.unanswered = None;
        view.publish_revision(revision);
        if let Some(as_of) = terms.as_of(sent, pong.age_us) {
            let granted = Duration::from_millis(pong.max_age_ms).min(terms.max_age);
            view.prove_fresh(as_of, granted);
        }
        Ok(Answered { sent })
    }

    /// The ping to send now, if the interval has passed, a change needs acknowledging, or a call
    /// needs a freshness proof later than `wanted`.
    pub(super) fn ping(&mut self, now: BootTime, wanted: Option<BootTime>) -> Option<v1::Ping> {
        if self.ping_in(now, wanted)? > Duration::ZERO {
            return None;
        }
        let applied = self.view.as_ref()?.revision();
        let revision = match self.acknowledge {
            Acknowledge::View => applied,
            Acknowledge::UpTo(limit) => applied.min(limit),
            Acknowledge::Everything => Revision(GOODBYE),
        };
        self.unanswered = Some(now);
        self.last_ping = Some(now);
        self.has_unreported_change = false;
        self.reported = revision;
        Some(v1::Ping {
            sent: now.0,
            revision: revision.0,
        })
    }

    /// The time as of which the view is complete.
    fn proved(&self) -> Option<BootTime> {
        let proof = self.view.as_ref()?.freshness()?;
        Some(proof.as_of)
    }

    /// How long until a ping is due; `None` while none can be sent.
    fn ping_in(&self, now: BootTime, wanted: Option<BootTime>) -> Option<Duration> {
        if self.unanswered.is_some() || !matches!(self.stage, Stage::Live { .. }) {
            return None;
        }
        let interval = (self.max_age() / 5).clamp(MIN_PING_INTERVAL, MAX_PING_INTERVAL);
        let Some(last_ping) = self.last_ping else {
            return Some(Duration::ZERO);
        };
        // The node's state can be older than the ping, so one pong may not make the view fresh
        // enough.
        let is_unproved = |wanted| self.proved().is_none_or(|as_of| as_of <= wanted);
        // A ping that cannot report the change yet would only delay the one that can.
        let has_news = (self.has_unreported_change || self.reported < self.to_report)
            && !matches!(self.acknowledge, Acknowledge::UpTo(_));
        let is_wanted = has_news || wanted.is_some_and(is_unproved);
        let due = last_ping.plus(if is_wanted {
            MIN_PING_INTERVAL
        } else {
            interval
        });
        Some(due.since(now).unwrap_or(Duration::ZERO))
    }

    /// Whether the node has not answered a ping in time.
    pub(super) fn is_ping_overdue(&self, now: BootTime) -> bool {
        self.answer_due_in(now) == Some(Duration::ZERO)
    }

    /// How much longer to wait for the response to the last ping; `None` if it was answered.
    fn answer_due_in(&self, now: BootTime) -> Option<Duration> {
        let until = self
            .unanswered?
            .plus((self.max_age() / 3).max(MIN_PING_TIMEOUT));
        Some(until.since(now).unwrap_or(Duration::ZERO))
    }

    /// Whether the stream's initial snapshot or delta has been received completely.
    pub(super) const fn is_live(&self) -> bool {
        matches!(self.stage, Stage::Live { .. })
    }

    /// The time until the next ping is due, or until the outstanding ping times out.
    pub(super) fn next_action_in(&self, now: BootTime, wanted: Option<BootTime>) -> Duration {
        let ping = self.ping_in(now, wanted);
        ping.or_else(|| self.answer_due_in(now))
            .unwrap_or(MAX_PING_INTERVAL)
    }

    /// How old the view may become. Terms that allow more apply from the next proof on.
    fn max_age(&self) -> Duration {
        let granted = self.terms.as_ref().map(|terms| terms.max_age);
        let proof = self.view.as_ref().and_then(|view| view.freshness());
        let ages = granted.into_iter().chain(proof.map(|proof| proof.bound));
        ages.min().unwrap_or(Duration::ZERO)
    }
}

#[cfg(test)]
mod tests;
