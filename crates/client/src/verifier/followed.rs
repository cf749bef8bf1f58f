//! Indexes the monitored tokens by what can revoke them. The cost of a change then depends on the
//! number of tokens that it revokes, not on the number monitored.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use chancery_credential::{Claims, ClusterId, Revision, SigningKeyNumber, Subject, TokenId};
use chancery_enforcement::{check_not_revoked, ids_of, subjects_of};
use chancery_revocation::{Change, SignedToken, View};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{Ended, follower::Acknowledge, hold::Signal};

/// A subject, token or signing key whose revocation invalidates a monitored token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Subject(Subject),
    Token(TokenId),
    SigningKey(SigningKeyNumber),
}

/// The monitored tokens that a feed message may have revoked.
#[derive(Debug)]
pub(super) enum Affected {
    Causes(Vec<Cause>),
    All,
    /// Check every monitored token: a snapshot replaced the view, so changes may have been missed.
    AllUnseen,
}

impl Default for Affected {
    fn default() -> Self {
        Self::Causes(Vec::new())
    }
}

/// The tokens that are monitored for revocation. Only the subscription task checks them, after each
/// feed message.
#[derive(Default)]
pub(super) struct MonitoredTokens {
    tokens: Mutex<Tokens>,
    /// Notified when the first token is added.
    pub(super) began: Notify,
    /// Notified when [`Self::acknowledge`] may return a higher revision.
    pub(super) released: Notify,
}

#[derive(Default)]
struct Tokens {
    next: u64,
    waiting: HashMap<u64, Waiting>,
    by_cause: BTreeSet<(Cause, u64)>,
    /// The monitored tokens have been checked against all changes up to this revision.
    examined: Revision,
    /// The ID of the cluster that `examined` refers to.
    cluster_id: Option<ClusterId>,
    /// The view's revision when it was last examined. Unlike `examined`, it decreases when a view
    /// starts again.
    revision: Revision,
    /// The holds that have ended and are not dropped yet, each with the last revision at which its
    /// token was known to be valid.
    unreleased: HashMap<u64, Revision>,
    /// The verifier accepts no more tokens, and every hold has ended.
    is_closed: bool,
}

/// The claims against which a monitored token's revocation is checked.
#[derive(Clone)]
pub(super) enum Basis {
    Token(Arc<SignedToken>),
    /// The token's claims, with the revision, owners and grant sets of a node's later authorization.
    Renewed(Arc<Claims>),
}

impl Basis {
    pub(super) fn claims(&self) -> &Claims {
        match self {
            Self::Token(token) => token.claims(),
            Self::Renewed(claims) => claims,
        }
    }
}

struct Waiting {
    token: Basis,
    /// The cluster ID of the view in which the token was valid.
    cluster_id: ClusterId,
    listener: Listener,
}

/// The future or hold to notify when a token becomes invalid.
pub(super) enum Listener {
    Future(oneshot::Sender<Ended>),
    Hold(Arc<Signal>),
}

impl Affected {
    pub(super) fn by(changes: &[Change]) -> Self {
        let mut causes = Vec::new();
        for change in changes {
            match change {
                Change::Watermark {
                    subject: Subject::Everything,
                    ..
                } => return Self::All,
                Change::Watermark { subject, .. } => causes.push(Cause::Subject(subject.clone())),
                Change::TokenRevoked(id) => causes.push(Cause::Token(*id)),
                Change::SigningKeyRevoked(number) => causes.push(Cause::SigningKey(*number)),
                // A signing key's expiry ends no work, but the key must be removed from the index.
                Change::SigningKeyExpired(number) => causes.push(Cause::SigningKey(*number)),
                // These revoke nothing: the garbage-collection horizon passes only expired tokens.
                Change::SigningKeyOpened { .. }
                | Change::SigningKeyRetired { .. }
                | Change::GcHorizon(_)
                | Change::Time(_) => {}
            }
        }
        Self::Causes(causes)
    }
}

impl MonitoredTokens {
    /// Adds a token, and returns its number for [`Self::remove`]. The caller must check the token
    /// again afterwards, because the listener is not told about earlier changes.
    pub(super) fn add(&self, token: Basis, view: &View, listener: Listener) -> u64 {
        let mut tokens = self.tokens.lock();
        let number = tokens.next;
        tokens.next += 1;
        let has_expired = |cause: &Cause| matches!(cause, Cause::SigningKey(it) if view.signing_key(*it).is_none());
        let causes = causes_of(token.claims()).filter(|cause| !has_expired(cause));
        let causes = causes.map(|cause| (cause, number));
        tokens.by_cause.extend(causes);
        let waiting = Waiting {
            token,
            cluster_id: view.cluster_id(),
            listener,
        };
        tokens.waiting.insert(number, waiting);
        if tokens.waiting.len() == 1 {
            self.began.notify_one();
        }
        number
    }

    pub(super) fn remove(&self, number: u64) {
        let mut tokens = self.tokens.lock();
        tokens.remove(number);
        if tokens.unreleased.remove(&number).is_some() && tokens.unreleased.is_empty() {
            self.released.notify_one();
        }
    }

    /// The last examined revision at which a hold had not ended.
    pub(super) fn valid_at(&self, number: u64) -> Revision {
        let tokens = self.tokens.lock();
        *tokens.unreleased.get(&number).unwrap_or(&tokens.revision)
    }

    /// Limits what a ping acknowledges: no later revision while an ended hold is not yet dropped.
    pub(super) fn acknowledge(&self) -> Acknowledge {
        let tokens = self.tokens.lock();
        match tokens.unreleased.values().min() {
            Some(revision) => Acknowledge::UpTo(*revision),
            None if tokens.is_closed => Acknowledge::Everything,
            None => Acknowledge::View,
        }
    }

    /// Ends all monitored tokens as stale, once the verifier has stopped accepting tokens.
    pub(super) fn close(&self) {
        let mut tokens = self.tokens.lock();
        tokens.end_all();
        tokens.is_closed = true;
        self.released.notify_one();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tokens.lock().waiting.is_empty()
    }

    /// Notifies the listeners of tokens that the latest change to `view` has invalidated.
    pub(super) fn examine(&self, view: &View, affected: &Affected) {
        let mut tokens = self.tokens.lock();
        let begins = tokens.cluster_id.replace(view.cluster_id()) != Some(view.cluster_id());
        if begins {
            tokens.examined = Revision(0);
            // Revisions of another cluster say nothing about this one.
            tokens.revision = Revision(0);
            (tokens.unreleased.values_mut()).for_each(|revision| *revision = Revision(0));
        }
        let numbers: Vec<u64> = match affected {
            Affected::Causes(causes) if !begins => causes
                .iter()
                .flat_map(|cause| tokens.found_by(cause))
                .collect(),
            _ => tokens.waiting.keys().copied().collect(),
        };
        let is_gap = matches!(affected, Affected::AllUnseen);
        for number in numbers {
            tokens.examine(number, view, is_gap);
        }
        // A view that was reset is briefly behind, so never lower `examined`.
        tokens.examined = tokens.examined.max(view.revision());
        tokens.revision = view.revision();
    }

    /// Ends all monitored tokens as stale if `is_stale` returns true.
    pub(super) fn end_all_if(&self, is_stale: impl FnOnce() -> bool) {
        // Lock first: a token accepted under a newer freshness proof is either added afterwards, or
        // `is_stale` sees that proof.
        let mut tokens = self.tokens.lock();
        if is_stale() {
            tokens.end_all();
        }
    }
}

impl Tokens {
    fn end_all(&mut self) {
        self.by_cause.clear();
        for (number, waiting) in std::mem::take(&mut self.waiting) {
            self.notify(number, waiting.listener, Ended::Stale);
        }
    }

    fn notify(&mut self, number: u64, listener: Listener, ended: Ended) {
        match listener {
            // The receiver may have been dropped.
            Listener::Future(sender) => drop(sender.send(ended)),
            Listener::Hold(signal) => {
                // Its token is no longer monitored, so block acknowledgements until the hold drops.
                self.unreleased.insert(number, self.revision);
                signal.end(ended);
            }
        }
    }

    fn found_by<'a>(&'a self, cause: &'a Cause) -> impl Iterator<Item = u64> + 'a {
        let found = self
            .by_cause
            .range((cause.clone(), 0)..=(cause.clone(), u64::MAX));
        found.map(|(_, number)| *number)
    }

    fn remove(&mut self, number: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&number)?;
        for cause in causes_of(waiting.token.claims()) {
            self.by_cause.remove(&(cause, number));
        }
        Some(waiting)
    }

    fn examine(&mut self, number: u64, view: &View, is_gap: bool) {
        let Some(waiting) = self.waiting.get(&number) else {
            return;
        };
        let claims = waiting.token.claims();
        let signing_keys = ids_of(claims).map(TokenId::issuer);
        let expired = signing_keys.filter(|signing_key| view.signing_key(*signing_key).is_none());
        let expired: Vec<_> = expired
            .map(|signing_key| (Cause::SigningKey(signing_key), number))
            .collect();
        // An expired signing key takes its revoked token IDs with it, which may hide a revocation
        // during the gap in the feed.
        let hides = is_gap && expired.iter().any(|cause| self.by_cause.contains(cause));
        let validated = if waiting.cluster_id == view.cluster_id() {
            let validated = check_not_revoked(claims, view, self.examined);
            validated.and(if hides { Err(Ended::Stale) } else { Ok(()) })
        } else {
            Err(Ended::Restored)
        };
        if let Err(ended) = validated {
            if let Some(waiting) = self.remove(number) {
                self.notify(number, waiting.listener, ended);
            }
            return;
        }
        for cause in expired {
            self.by_cause.remove(&cause);
        }
    }
}

fn causes_of(claims: &Claims) -> impl Iterator<Item = Cause> {
    let ids = ids_of(claims).flat_map(|id| [Cause::Token(*id), Cause::SigningKey(id.issuer())]);
    subjects_of(claims).map(Cause::Subject).chain(ids)
}
