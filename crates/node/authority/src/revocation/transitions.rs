//! Revoking one token.

use chancery_credential::TokenId;
use chancery_revocation::Change;

use crate::bounds::{MAX_REVOKED_TOKENS, MAX_SHARED_KEY_REVOKED_TOKENS, RESERVED_REVOKED_TOKENS};
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::signing_key::SigningKeyStatus;
use crate::state::row::Row;
use crate::transition::Transition;

impl Transition<'_> {
    /// Revokes a token by storing its id, until its signing key expires or the garbage-collection
    /// horizon passes this revision. No effect if the token or the key is already revoked.
    pub(crate) fn revoke_token(&mut self, token: TokenId) -> Result<Answer, Rejection> {
        let number = token.issuer();
        let Some(signing_key) = self.state.signing_key(number) else {
            return Err(Rejection::new(Reason::SigningKeyUnknown, number));
        };
        let is_revoked = matches!(signing_key.status, SigningKeyStatus::Revoked(_));
        if is_revoked || self.state.is_revoked(&token) {
            return Ok(Answer::Nothing);
        }
        let capacity = match signing_key.shared {
            Some(_) => MAX_SHARED_KEY_REVOKED_TOKENS,
            None => MAX_REVOKED_TOKENS,
        };
        let limit = match self.actor {
            Actor::Operator(_) => capacity,
            Actor::Agent(_)
            | Actor::Service(_)
            | Actor::Node(_)
            | Actor::Bootstrap
            | Actor::Person(_)
            | Actor::IdentityProvider(_) => capacity - RESERVED_REVOKED_TOKENS,
        };
        if self.state.revoked_tokens(number) >= limit {
            return Err(Rejection::new(Reason::RevokedTokensFull, number));
        }
        let revoked_at = self.state.ends_dependants().then_some(self.revision);
        self.put(Row::RevokedToken(token, revoked_at));
        self.emit(Event::View(Change::TokenRevoked(token)));
        Ok(Answer::Nothing)
    }
}
