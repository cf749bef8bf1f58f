//! Advancing the garbage-collection horizon (the floor).

use std::ops::Bound;

use chancery_credential::Revision;
use chancery_revocation::Change;

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::signing_key::{IssuerRecord, SigningKeyStatus};
use crate::state::State;
use crate::transition::Transition;

impl Transition<'_> {
    /// Advances the garbage-collection horizon. The leader decides by its monotonic clock when no
    /// valid token can be older. Advancing too early rejects valid tokens, but never accepts
    /// revoked ones.
    pub(crate) fn raise_floor(&mut self, floor: Revision) -> Result<Answer, Rejection> {
        if floor <= self.state.floor() {
            return Err(Rejection::new(Reason::FloorNotRaised, self.state.floor()));
        }
        if self.state.floor_candidate(floor) != Some(floor) {
            return Err(Rejection::new(Reason::FloorNotAChange, floor));
        }
        self.change_meta(|meta| meta.floor = floor);
        self.emit(Event::View(Change::Floor(floor)));
        Ok(Answer::Nothing)
    }
}

impl State {
    /// The greatest revision up to `at_most` to which it is worth raising the garbage-collection
    /// horizon, because watermarks or revoked ids can then be dropped.
    #[must_use]
    pub fn gc_horizon_due(&self, at_most: Revision) -> Option<Revision> {
        let candidate = self.floor_candidate(at_most)?;
        let droppable = (Bound::Excluded(self.floor()), Bound::Included(candidate));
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
    pub fn floor_candidate(&self, at_most: Revision) -> Option<Revision> {
        let watermark =
            (self.tables.watermark_at.range(..=at_most).next_back()).map(|(revision, _)| *revision);
        // The ids of an expired signing key may be gone before the next command is applied.
        let token = (self.tables.revoked_at.range(..=at_most).next_back())
            .filter(|(_, token)| self.is_revoked(token))
            .map(|(at, _)| *at);
        self.issuers()
            .flat_map(|issuer| view_changes(issuer))
            .chain(watermark)
            .chain(token)
            .filter(|revision| (self.floor() < *revision) && *revision <= at_most)
            .max()
    }
}

fn view_changes(issuer: &IssuerRecord) -> impl Iterator<Item = Revision> + use<> {
    let ended = match issuer.standing {
        SigningKeyStatus::Open => None,
        SigningKeyStatus::Retired(at) | SigningKeyStatus::Revoked(at) => Some(at),
    };
    [Some(issuer.opened_at), ended].into_iter().flatten()
}
