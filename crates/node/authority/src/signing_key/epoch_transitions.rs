//! Opening and revoking epochs.

use chancery_credential::EpochNumber;

use crate::bounds::MAX_LIVE_EPOCHS;
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::signing_key::EpochRecord;
use crate::state::State;
use crate::transition::Transition;

impl Transition<'_> {
    /// Starts a key epoch. An operator may do so at any time, but the leader only when rotation is
    /// due, so that a deposed leader and its successor cannot both start one.
    pub(crate) fn open_epoch(&mut self, emergency: bool) -> Result<Answer, Rejection> {
        let newest = self.newest_epoch()?;
        if matches!(self.actor, Actor::Node(_)) && self.now.log_ms < self.state.epoch_due_ms() {
            return Err(Rejection::new(Reason::EpochNotDue, newest.number));
        }
        let live = self.state.live_epochs();
        if live >= MAX_LIVE_EPOCHS {
            return Err(Rejection::new(Reason::EpochsFull, live));
        }
        let number = successor(newest.number)?;
        self.put_epoch(number, emergency);
        if emergency {
            self.retire_persistent_keys();
        }
        Ok(Answer::Epoch(number))
    }

    /// Revokes an epoch's signing keys. Revoking the newest epoch also starts the next, so that
    /// nodes can always register a key.
    pub(crate) fn revoke_epoch(&mut self, number: EpochNumber) -> Result<Answer, Rejection> {
        let newest = self.newest_epoch()?.number;
        if number == EpochNumber(0) || number > newest {
            return Err(Rejection::new(Reason::EpochUnknown, number));
        }
        let follows = if number == newest {
            Some(successor(newest)?)
        } else {
            None
        };
        let answer = self.revoke_where(|signing_key| signing_key.epoch == number);
        if let Some(follows) = follows {
            self.put_epoch(follows, true);
            self.retire_persistent_keys();
        }
        Ok(answer)
    }

    /// Retires all persistent and shared signing keys in an emergency rotation, because any of them
    /// may have been stolen. Starting a new epoch does not retire these keys. Retiring them cannot
    /// be left to the nodes that hold them, because those nodes may be down.
    fn retire_persistent_keys(&mut self) {
        let signing_keys = self
            .state
            .signing_keys()
            .filter(|signing_key| signing_key.is_persistent());
        let signing_keys: Vec<_> = signing_keys.cloned().collect();
        for signing_key in signing_keys {
            self.retire(&signing_key);
        }
    }

    fn newest_epoch(&self) -> Result<EpochRecord, Rejection> {
        let newest = self.state.epoch();
        newest.ok_or_else(|| Rejection::new(Reason::NotBootstrapped, ""))
    }
}

impl State {
    /// The log time from which the leader may start the next epoch, in milliseconds since the Unix
    /// epoch.
    #[must_use]
    pub fn epoch_due_ms(&self) -> u64 {
        let length_s = self.settings().map_or(0, |settings| settings.epoch_s);
        let opened_at_ms = self.epoch().map_or(0, |newest| newest.opened_at_ms);
        opened_at_ms.saturating_add(length_s.saturating_mul(1_000))
    }
}

fn successor(number: EpochNumber) -> Result<EpochNumber, Rejection> {
    let next = number.0.checked_add(1).map(EpochNumber);
    next.ok_or_else(|| Rejection::new(Reason::NumbersExhausted, "epoch"))
}
