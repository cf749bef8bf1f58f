//! Retiring, expiring and revoking signing keys (issuers).

use std::sync::Arc;

use chancery_credential::{EpochNumber, IssuerNumber};
use chancery_revocation::Change;

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::signing_key::{IssuerRecord, SigningKeyStatus};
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
    pub(crate) fn retire_issuer(&mut self, number: IssuerNumber) -> Result<Answer, Rejection> {
        let issuer = self.known_issuer(number)?;
        let own = *self.actor == Actor::Node(issuer.node);
        let newest = self
            .state
            .epoch()
            .map_or(EpochNumber(0), |epoch| epoch.number);
        let in_force = match issuer.lasts_until_ms {
            Some(until) => self.now.log_ms < until,
            None => issuer.shared.is_some() || issuer.epoch >= newest,
        };
        if !own && in_force && !self.state.may_retire_es256_key(self.actor, &issuer) {
            return Err(Rejection::new(Reason::IssuerInForce, number));
        }
        self.retire(&issuer);
        self.release_standby_if_needed();
        Ok(Answer::Nothing)
    }

    /// Drops the signing key. Later commands drop the ids of its revoked tokens, a bounded number
    /// each.
    pub(crate) fn expire_issuer(&mut self, number: IssuerNumber) -> Result<Answer, Rejection> {
        let issuer = self.known_issuer(number)?;
        if issuer.standing == SigningKeyStatus::Open {
            return Err(Rejection::new(Reason::IssuerStillOpen, number));
        }
        self.erase(RowKey::Issuer(number));
        self.emit(Event::View(Change::IssuerExpired(number)));
        self.forget_if_departed(issuer.node);
        Ok(Answer::Nothing)
    }

    pub(crate) fn revoke_issuer(&mut self, number: IssuerNumber) -> Result<Answer, Rejection> {
        self.known_issuer(number)?;
        Ok(self.revoke_where(|issuer| issuer.number == number))
    }

    /// Revokes each matching signing key that is not revoked yet. All of its tokens become invalid,
    /// whatever their `rev`, which a thief of the key could choose.
    pub(crate) fn revoke_where(&mut self, which: impl Fn(&IssuerRecord) -> bool) -> Answer {
        let not_revoked =
            |issuer: &IssuerRecord| !matches!(issuer.standing, SigningKeyStatus::Revoked(_));
        let issuers: Vec<_> = (self.state.issuers())
            .filter(|issuer| not_revoked(issuer) && which(issuer))
            .cloned()
            .collect();
        let mut numbers = Vec::with_capacity(issuers.len());
        for issuer in issuers {
            self.set_issuer_status(&issuer, SigningKeyStatus::Revoked(self.revision));
            self.emit(Event::View(Change::IssuerRevoked(issuer.number)));
            numbers.push(issuer.number);
        }
        self.release_standby_if_needed();
        Answer::Issuers(numbers)
    }

    /// Retires the signing key if it is active.
    pub(crate) fn retire(&mut self, issuer: &IssuerRecord) {
        if issuer.standing == SigningKeyStatus::Open {
            let retired_at = self.revision;
            self.set_issuer_status(issuer, SigningKeyStatus::Retired(retired_at));
            self.emit(Event::View(Change::IssuerRetired {
                number: issuer.number,
                retired_at,
            }));
        }
    }

    fn set_issuer_status(&mut self, issuer: &IssuerRecord, standing: SigningKeyStatus) {
        self.put(Row::Issuer(Arc::new(IssuerRecord {
            standing,
            ..issuer.clone()
        })));
    }

    pub(crate) fn known_issuer(
        &self,
        number: IssuerNumber,
    ) -> Result<Arc<IssuerRecord>, Rejection> {
        let record = self.state.issuer(number).cloned();
        record.ok_or_else(|| Rejection::new(Reason::IssuerUnknown, number))
    }
}
