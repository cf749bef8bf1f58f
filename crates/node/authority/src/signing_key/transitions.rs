//! Retiring, expiring and revoking signing keys.

use std::sync::Arc;

use chancery_credential::{EpochNumber, SigningKeyNumber};
use chancery_revocation::Change;

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Retires a signing key if it is active.
    ///
    /// A node may retire its own keys at any time. The leader may retire another node's key once a
    /// newer epoch has started or, for a persistent key, once its lifetime is over.
    ///
    /// The nodes that hold standby keys (normally the voters) may retire shared keys. They may also
    /// retire persistent keys once the cluster signs with a shared key.
    pub(crate) fn retire_signing_key(
        &mut self,
        number: SigningKeyNumber,
    ) -> Result<Answer, Rejection> {
        let signing_key = self.known_signing_key(number)?;
        let own = *self.actor == Actor::Node(signing_key.node);
        let newest = self
            .state
            .epoch()
            .map_or(EpochNumber(0), |epoch| epoch.number);
        let is_active = match signing_key.lasts_until_ms {
            Some(until) => self.now.log_ms < until,
            None => signing_key.shared.is_some() || signing_key.epoch >= newest,
        };
        if !own && is_active && !self.state.may_retire_es256_key(self.actor, &signing_key) {
            return Err(Rejection::new(Reason::SigningKeyActive, number));
        }
        self.retire(&signing_key);
        self.release_standby_if_needed();
        Ok(Answer::Nothing)
    }

    /// Drops the signing key. Later commands drop the ids of its revoked tokens, a bounded number
    /// each.
    pub(crate) fn expire_signing_key(
        &mut self,
        number: SigningKeyNumber,
    ) -> Result<Answer, Rejection> {
        let signing_key = self.known_signing_key(number)?;
        if signing_key.status == SigningKeyStatus::Open {
            return Err(Rejection::new(Reason::SigningKeyStillOpen, number));
        }
        self.erase(RowKey::SigningKey(number));
        self.emit(Event::View(Change::SigningKeyExpired(number)));
        self.forget_if_departed(signing_key.node);
        Ok(Answer::Nothing)
    }

    pub(crate) fn revoke_signing_key(
        &mut self,
        number: SigningKeyNumber,
    ) -> Result<Answer, Rejection> {
        self.known_signing_key(number)?;
        Ok(self.revoke_where(|signing_key| signing_key.number == number))
    }

    /// Revokes each matching signing key that is not revoked yet. All of its tokens become invalid,
    /// whatever their `rev`, which a thief of the key could choose.
    pub(crate) fn revoke_where(&mut self, which: impl Fn(&SigningKeyRecord) -> bool) -> Answer {
        let not_revoked = |signing_key: &SigningKeyRecord| {
            !matches!(signing_key.status, SigningKeyStatus::Revoked(_))
        };
        let signing_keys: Vec<_> = (self.state.signing_keys())
            .filter(|signing_key| not_revoked(signing_key) && which(signing_key))
            .cloned()
            .collect();
        let mut numbers = Vec::with_capacity(signing_keys.len());
        for signing_key in signing_keys {
            self.set_signing_key_status(&signing_key, SigningKeyStatus::Revoked(self.revision));
            self.emit(Event::View(Change::SigningKeyRevoked(signing_key.number)));
            numbers.push(signing_key.number);
        }
        self.release_standby_if_needed();
        Answer::SigningKeys(numbers)
    }

    /// Retires the signing key if it is active.
    pub(crate) fn retire(&mut self, signing_key: &SigningKeyRecord) {
        if signing_key.status == SigningKeyStatus::Open {
            let retired_at = self.revision;
            self.set_signing_key_status(signing_key, SigningKeyStatus::Retired(retired_at));
            self.emit(Event::View(Change::SigningKeyRetired {
                number: signing_key.number,
                retired_at,
            }));
        }
    }

    fn set_signing_key_status(&mut self, signing_key: &SigningKeyRecord, status: SigningKeyStatus) {
        self.put(Row::SigningKey(Arc::new(SigningKeyRecord {
            status,
            ..signing_key.clone()
        })));
    }

    pub(crate) fn known_signing_key(
        &self,
        number: SigningKeyNumber,
    ) -> Result<Arc<SigningKeyRecord>, Rejection> {
        let record = self.state.signing_key(number).cloned();
        record.ok_or_else(|| Rejection::new(Reason::SigningKeyUnknown, number))
    }
}
