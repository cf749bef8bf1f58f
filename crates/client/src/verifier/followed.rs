//! Indexes the monitored tokens by what can revoke them. The cost of a change then depends on the
//! number of tokens that it revokes, not on the number monitored.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use chancery_credential::{Claims, IssuerNumber, Lineage, Revision, Subject, TokenId};
use chancery_revocation::{Change, Reason, SignedToken, View};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{ended::Ended, follower::Acknowledge, hold::Signal};

/// What can end a token before it expires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Subject(Subject),
    Token(TokenId),
    Issuer(IssuerNumber),
}

/// What a message of a node may have ended.
#[derive(Debug)]
pub(super) enum Touched {
    Causes(Vec<Cause>),
    All,
    /// The view was replaced by a snapshot, which may lack some of the changes since.
    AllUnseen,
}

impl Default for Touched {
    fn default() -> Self {
        Self::Causes(Vec::new())
    }
}

/// The followed tokens. Only the task that follows the cluster examines them, after each message.
#[derive(Default)]
pub(super) struct Followed {
    tokens: Mutex<Tokens>,
    /// The first token of several was added.
    pub(super) began: Notify,
    /// [`Self::acknowledge`] may allow more than before.
    pub(super) released: Notify,
}

#[derive(Default)]
struct Tokens {
    next: u64,
    waiting: HashMap<u64, Waiting>,
    by_cause: BTreeSet<(Cause, u64)>,
    /// Every change up to here was examined.
    examined: Revision,
    /// The log that this revision belongs to.
    lineage: Option<Lineage>,
    /// The view's revision when it was last examined. Unlike `examined`, it decreases when a view
    /// starts again.
    revision: Revision,
    /// The holds that have ended and are not dropped yet, each with the last revision at which its
    /// token was known to be valid.
    unreleased: HashMap<u64, Revision>,
    /// The verifier accepts no more tokens, and every hold has ended.
    is_closed: bool,
}

/// What decides whether a followed token has ended.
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
    /// That of the view by which it was in force.
    lineage: Lineage,
    listener: Listener,
}

/// Who is told that a token has ended.
pub(super) enum Listener {
    Future(oneshot::Sender<Ended>),
    Hold(Arc<Signal>),
}

impl Touched {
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
                Change::IssuerRevoked(number) => causes.push(Cause::Issuer(*number)),
                // It ends no work, and is no cause any more.
                Change::IssuerExpired(number) => causes.push(Cause::Issuer(*number)),
                // The floor follows expiry.
                Change::IssuerOpened { .. }
                | Change::IssuerRetired { .. }
                | Change::Floor(_)
                | Change::Time(_) => {}
            }
        }
        Self::Causes(causes)
    }
}

impl Followed {
    /// Adds a token, and returns its number for [`Self::remove`]. The caller must check the token
    /// again afterwards, because the listener is not told about earlier changes.
    pub(super) fn add(&self, token: Basis, view: &View, listener: Listener) -> u64 {
        let mut tokens = self.tokens.lock();
        let number = tokens.next;
        tokens.next += 1;
        let has_expired =
            |cause: &Cause| matches!(cause, Cause::Issuer(it) if view.issuer(*it).is_none());
        let causes = causes_of(token.claims()).filter(|cause| !has_expired(cause));
        let causes = causes.map(|cause| (cause, number));
        tokens.by_cause.extend(causes);
        let waiting = Waiting {
            token,
            lineage: view.lineage(),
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

    /// How much the next ping may acknowledge.
    pub(super) fn acknowledge(&self) -> Acknowledge {
        let tokens = self.tokens.lock();
        match tokens.unreleased.values().min() {
            Some(revision) => Acknowledge::UpTo(*revision),
            None if tokens.is_closed => Acknowledge::Everything,
            None => Acknowledge::View,
        }
    }

    /// Ends all tokens. Call this once the verifier accepts no more of them.
    pub(super) fn close(&self) {
        let mut tokens = self.tokens.lock();
        tokens.end_all();
        tokens.is_closed = true;
        self.released.notify_one();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tokens.lock().waiting.is_empty()
    }

    /// Tells of the tokens that are not in force any more, after `view` took a message.
    pub(super) fn examine(&self, view: &View, touched: &Touched) {
        let mut tokens = self.tokens.lock();
        let begins = tokens.lineage.replace(view.lineage()) != Some(view.lineage());
        if begins {
            tokens.examined = Revision(0);
            // Revisions of another lineage say nothing about this one.
            tokens.revision = Revision(0);
            (tokens.unreleased.values_mut()).for_each(|revision| *revision = Revision(0));
        }
        let numbers: Vec<u64> = match touched {
            Touched::Causes(causes) if !begins => causes
                .iter()
                .flat_map(|cause| tokens.found_by(cause))
                .collect(),
            _ => tokens.waiting.keys().copied().collect(),
        };
        let is_gap = matches!(touched, Touched::AllUnseen);
        for number in numbers {
            tokens.examine(number, view, is_gap);
        }
        // A view that starts again is behind for a moment.
        tokens.examined = tokens.examined.max(view.revision());
        tokens.revision = view.revision();
    }

    /// Tells all that it is not known any more whether their tokens are in force, if that is so.
    pub(super) fn end_all_if(&self, is_stale: impl FnOnce() -> bool) {
        // A token that was accepted by a newer proof is added after this, or `is_stale` knows the proof.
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
                // Whatever ended the hold, later revocations of its token are no longer noticed.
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
        let issuers = ids_of(claims).map(TokenId::issuer);
        let expired = issuers.filter(|issuer| view.issuer(*issuer).is_none());
        let expired: Vec<_> = expired.map(|it| (Cause::Issuer(it), number)).collect();
        // With an issuer its revoked ids are dropped, and one of them may have been revoked in the gap, too.
        let hides = is_gap && expired.iter().any(|cause| self.by_cause.contains(cause));
        let judged = if waiting.lineage == view.lineage() {
            let judged = is_in_force(claims, view, self.examined);
            judged.and(if hides { Err(Ended::Stale) } else { Ok(()) })
        } else {
            Err(Ended::Restored)
        };
        if let Err(ended) = judged {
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

fn subjects_of(claims: &Claims) -> impl Iterator<Item = Subject> {
    let agents = std::iter::once(&claims.sub).chain(&claims.act);
    let agents = agents.cloned().map(Subject::Agent);
    let owners = claims.own.iter().cloned().map(Subject::Owner);
    agents
        .chain(owners)
        .chain(claims.set.iter().cloned().map(Subject::GrantSet))
}

/// The token, and those that it derives from.
fn ids_of(claims: &Claims) -> impl Iterator<Item = &TokenId> {
    std::iter::once(&claims.jti).chain(&claims.anc)
}

fn causes_of(claims: &Claims) -> impl Iterator<Item = Cause> {
    let ids = ids_of(claims).flat_map(|id| [Cause::Token(*id), Cause::Issuer(id.issuer())]);
    subjects_of(claims).map(Cause::Subject).chain(ids)
}

/// Whether nothing has ended a token but its expiry. All changes of the view up to `examined` have left it in
/// force.
pub(super) fn is_in_force(claims: &Claims, view: &View, examined: Revision) -> Result<(), Ended> {
    for subject in subjects_of(claims).chain([Subject::Everything]) {
        let watermark = view.watermark(&subject);
        if watermark > claims.rev {
            return Err(Ended::Revoked(Reason::Watermark { subject, watermark }));
        }
    }
    // Watermarks up to the floor are dropped, so one that was not examined could be missing.
    if view.floor() > claims.rev.max(examined) {
        return Err(Ended::Stale);
    }
    for id in ids_of(claims) {
        is_id_in_force(claims, view, *id)?;
    }
    Ok(())
}

/// An issuer that has expired ended nothing but what had expired.
fn is_id_in_force(claims: &Claims, view: &View, id: TokenId) -> Result<(), Ended> {
    let number = id.issuer();
    let is_own = id == claims.jti;
    let is_revoked = view.is_token_revoked(&id);
    // Read afterwards: the ids of an expired issuer count as revoked.
    let reason = match view.issuer(number) {
        Some(issuer) if !issuer.verifies() && is_own => Reason::IssuerRevoked(number),
        Some(issuer) if !issuer.verifies() => Reason::AncestorIssuerRevoked(number),
        Some(_) if is_revoked && is_own => Reason::TokenRevoked,
        Some(_) if is_revoked => Reason::AncestorRevoked(id),
        _ => return Ok(()),
    };
    Err(Ended::Revoked(reason))
}
