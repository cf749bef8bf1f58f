//! The revocation view of a state, expressed as the changes that build it from an empty view.
//!
//! `chancery-revocation` validates tokens against this view. `transitions` revokes single tokens,
//! and `horizon_transitions` advances the garbage-collection horizon, which lets old watermarks and
//! revoked ids be dropped.

mod horizon_transitions;
mod transitions;

use std::ops::Bound;

use chancery_credential::{SigningKeyNumber, Subject, TokenId};
use chancery_revocation::{Change, Snapshot};

use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::State;

/// A position in the ordered list of changes that build a view.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViewCursor {
    /// After this signing key's changes. Number 0 means before the first signing key, but after the
    /// initial changes, such as the time and the garbage-collection horizon.
    SigningKey(SigningKeyNumber),
    /// After all signing keys and this subject's watermark.
    Watermark(Subject),
    /// After all watermarks and this revoked token.
    Token(TokenId),
}

impl State {
    /// The view of this state, for a node that starts or takes a snapshot; none before the cluster
    /// was created.
    #[must_use]
    pub fn view(&self) -> Option<Snapshot> {
        let meta = self.tables.meta?;
        let changes = self.view_after(None).map(|(_, change)| change);
        Some(Snapshot {
            cluster_id: meta.cluster_id,
            revision: self.revision(),
            view_revision: meta.view_revision,
            changes: changes.collect(),
        })
    }

    /// The changes that build the view, each with the position to continue from after it. With
    /// `place`, only the changes after that position.
    ///
    /// A page must hold at least two changes, because one signing key can need two. Pages read from
    /// successive states are not a consistent view, because they omit whatever was dropped in
    /// between. They become consistent once the log's changes since before the first page are
    /// applied on top.
    pub fn view_after(
        &self,
        place: Option<&ViewCursor>,
    ) -> impl Iterator<Item = (ViewCursor, Change)> {
        let head = place.is_none().then(|| self.head()).into_iter().flatten();
        let head = head.map(|change| (ViewCursor::SigningKey(SigningKeyNumber(0)), change));
        head.chain(self.issuers_after(place))
            .chain(self.watermarks_after(place))
            .chain(self.revoked_after(place))
    }

    /// The changes that occur once in a view: the time, the garbage-collection horizon and the
    /// newest signing key number.
    fn head(&self) -> Vec<Change> {
        let Some(meta) = self.tables.meta else {
            return Vec::new();
        };
        let mut head = vec![
            Change::Time(self.clock().announced_time_s),
            Change::GcHorizon(meta.gc_horizon),
        ];
        // The newest signing key number has to appear even if that signing key has expired: it
        // separates the numbers of expired signing keys from those that are still to be assigned.
        let newest = SigningKeyNumber(meta.next_signing_key.saturating_sub(1));
        if newest > SigningKeyNumber(0) && self.signing_key(newest).is_none() {
            head.push(Change::SigningKeyExpired(newest));
        }
        head
    }

    fn issuers_after(
        &self,
        place: Option<&ViewCursor>,
    ) -> impl Iterator<Item = (ViewCursor, Change)> {
        let from = match place {
            None => Some(Bound::Unbounded),
            Some(ViewCursor::SigningKey(number)) => Some(Bound::Excluded(*number)),
            Some(ViewCursor::Watermark(_) | ViewCursor::Token(_)) => None,
        };
        let signing_keys =
            from.map(|from| self.tables.signing_keys.range((from, Bound::Unbounded)));
        let signing_keys = signing_keys.into_iter().flatten();
        signing_keys.flat_map(|(_, signing_key)| changes_of(signing_key))
    }

    fn watermarks_after(
        &self,
        place: Option<&ViewCursor>,
    ) -> impl Iterator<Item = (ViewCursor, Change)> {
        let from = match place {
            None | Some(ViewCursor::SigningKey(_)) => Some(Bound::Unbounded),
            Some(ViewCursor::Watermark(subject)) => Some(Bound::Excluded(subject.clone())),
            Some(ViewCursor::Token(_)) => None,
        };
        let watermarks = from.map(|from| self.tables.watermarks.range((from, Bound::Unbounded)));
        let watermarks = watermarks.into_iter().flatten();
        let gc_horizon = self.gc_horizon();
        watermarks
            .filter(move |(_, revision)| **revision > gc_horizon)
            .map(|(subject, revision)| {
                let place = ViewCursor::Watermark(subject.clone());
                let (subject, revision) = (subject.clone(), *revision);
                (place, Change::Watermark { subject, revision })
            })
    }

    fn revoked_after(
        &self,
        place: Option<&ViewCursor>,
    ) -> impl Iterator<Item = (ViewCursor, Change)> {
        let last = match place {
            Some(ViewCursor::Token(token)) => Some(*token),
            None | Some(ViewCursor::SigningKey(_) | ViewCursor::Watermark(_)) => None,
        };
        let first = last.map_or(SigningKeyNumber(0), |token| token.issuer());
        let gc_horizon = self.gc_horizon();
        let known =
            |signing_key: &SigningKeyNumber| self.tables.signing_keys.contains_key(signing_key);
        (self.tables.revoked.range(first..))
            .filter(move |(signing_key, _)| known(signing_key))
            .flat_map(move |(_, tokens)| {
                let from = last.map_or(Bound::Unbounded, Bound::Excluded);
                tokens.range((from, Bound::Unbounded))
            })
            .filter(move |(_, revoked_at)| revoked_at.is_none_or(|at| at > gc_horizon))
            .map(|(token, _)| (ViewCursor::Token(*token), Change::TokenRevoked(*token)))
    }
}

/// The view changes for a signing key, each with its cursor: the registration, then any retirement
/// or revocation. A reader that resumes between the two gets the registration again.
fn changes_of(
    signing_key: &SigningKeyRecord,
) -> impl Iterator<Item = (ViewCursor, Change)> + use<> {
    let number = signing_key.number;
    let opened = Change::SigningKeyOpened {
        number,
        node: signing_key.node,
        epoch: signing_key.epoch,
        opened_at: signing_key.opened_at,
        keys: Box::new(signing_key.keys),
    };
    let ended = match signing_key.status {
        SigningKeyStatus::Open => None,
        SigningKeyStatus::Retired(retired_at) => {
            Some(Change::SigningKeyRetired { number, retired_at })
        }
        SigningKeyStatus::Revoked(_) => Some(Change::SigningKeyRevoked(number)),
    };
    let after = ViewCursor::SigningKey(number);
    let before = ViewCursor::SigningKey(SigningKeyNumber(number.0.saturating_sub(1)));
    let place = if ended.is_some() {
        before
    } else {
        after.clone()
    };
    std::iter::once((place, opened)).chain(ended.map(|ended| (after, ended)))
}
