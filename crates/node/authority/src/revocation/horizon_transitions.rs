//! Advancing the garbage-collection horizon.

use std::ops::Bound;

use chancery_credential::Revision;
use chancery_revocation::Change;

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::State;
use crate::transition::Transition;

impl Transition<'_> {
    /// Advances the garbage-collection horizon. The leader decides by its monotonic clock when no
    /// valid token can be older. Advancing too early rejects valid tokens, but never accepts
    /// revoked ones.
    pub(crate) fn raise_gc_horizon(&mut self, gc_horizon: Revision) -> Result<Answer, Rejection> {
        if gc_horizon <= self.state.gc_horizon() {
            return Err(Rejection::new(
                Reason::GcHorizonNotRaised,
                self.state.gc_horizon(),
            ));
        }
        if self.state.gc_horizon_candidate(gc_horizon) != Some(gc_horizon) {
            return Err(Rejection::new(Reason::GcHorizonNotAChange, gc_horizon));
        }
        self.change_meta(|meta| meta.gc_horizon = gc_horizon);
        self.emit(Event::View(Change::GcHorizon(gc_horizon)));
        Ok(Answer::Nothing)
    }
}

impl State {
    /// The greatest revision up to `at_most` to which it is worth raising the garbage-collection
    /// horizon, because watermarks or revoked ids can then be dropped.
    #[must_use]
    pub fn gc_horizon_due(&self, at_most: Revision) -> Option<Revision> {
        let candidate = self.gc_horizon_candidate(at_most)?;
        let droppable = (
            Bound::Excluded(self.gc_horizon()),
            Bound::Included(candidate),
        );
        let has_watermark = self.tables.watermark_at.range(droppable).next().is_some();
        (has_watermark || self.tables.revoked_at.range(droppable).next().is_some())
            .then_some(candidate)
    }

    /// The greatest revision up to `at_most` to which the garbage-collection horizon may be raised,
    /// if there is one above the current garbage-collection horizon.
    ///
    /// A token's `rev` is a revision that changed the revocation view. A garbage-collection horizon
    /// between two such revisions would reject tokens that were minted after it. So only a revision
    /// that the state itself shows to be one is accepted: a watermark's, a revoked token's, or one
    /// at which a signing key was registered, retired or revoked.
    #[must_use]
    pub fn gc_horizon_candidate(&self, at_most: Revision) -> Option<Revision> {
        let watermark =
            (self.tables.watermark_at.range(..=at_most).next_back()).map(|(revision, _)| *revision);
        // The ids of an expired signing key may be gone before the next command is applied.
        let token = (self.tables.revoked_at.range(..=at_most).next_back())
            .filter(|(_, token)| self.is_revoked(token))
            .map(|(at, _)| *at);
        self.signing_keys()
            .flat_map(|signing_key| view_changes(signing_key))
            .chain(watermark)
            .chain(token)
            .filter(|revision| (self.gc_horizon() < *revision) && *revision <= at_most)
            .max()
    }
}

fn view_changes(signing_key: &SigningKeyRecord) -> impl Iterator<Item = Revision> + use<> {
    let ended = match signing_key.status {
        SigningKeyStatus::Open => None,
        SigningKeyStatus::Retired(at) | SigningKeyStatus::Revoked(at) => Some(at),
    };
    [Some(signing_key.opened_at), ended].into_iter().flatten()
}
