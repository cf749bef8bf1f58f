//! Operator sign-in (SSO) with an identity provider's ID token. An invalid token is refused before
//! anything is proposed, so that an unauthenticated caller cannot fill the Raft log.

use std::{sync::Arc, time::Duration};

use chancery_authority::{
    Actor, Command, Evidence, Holder, IdentityProviderRecord, LONGEST_SIGN_IN_MS, Reason,
    Rejection, SignIn, State,
};
use chancery_server_federation::identity_providers::{Purpose, roots_of};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_replica::command::rejected;
use chancery_wire::{reasons::ReasonCode, v1};
use tonic::{Code, Status};

use super::provider_tokens::{ProviderTokens, no_rule};
use crate::registry::{instances::milliseconds, principals::operator_message};

const LONGEST: Duration = Duration::from_millis(LONGEST_SIGN_IN_MS);

impl ProviderTokens {
    /// Lists the identity providers at which operators and people can sign in.
    pub(crate) async fn sign_in_providers(&self) -> Result<v1::ListSignInsResponse, Status> {
        let places = |state: &State| {
            let place = |identity_provider: &Arc<IdentityProviderRecord>| v1::SignInPlace {
                platform: identity_provider.spec.name.to_string(),
                issuer: identity_provider.spec.issuer.clone(),
                client_id: identity_provider.spec.audience.clone(),
                roots: roots_of(&identity_provider.spec.keys),
            };
            let with = |purpose: Purpose| {
                state
                    .identity_providers()
                    .filter(move |it| purpose.rules(&it.spec).next().is_some())
            };
            let people = with(Purpose::Login);
            v1::ListSignInsResponse {
                places: with(Purpose::SignIn).map(place).collect(),
                people: people.map(place).collect(),
            }
        };
        Ok(self.replica.read_state(places).await?.0)
    }

    /// Signs an operator in: validates the ID token, and registers the caller's key for them.
    pub(crate) async fn sign_in(
        &self,
        caller: &Caller,
        message: v1::SignInRequest,
    ) -> Result<v1::SignInResponse, Status> {
        let key = *caller.evidence.key().ok_or_else(no_key)?;
        let lasts_ms = milliseconds("lasts", message.lasts, LONGEST)?;
        let (identity_provider, shown) = self.shown(message.token.trim(), Purpose::SignIn).await?;
        let terms = identity_provider.spec.sign_in_terms(&shown.claims);
        let terms = terms.map_err(|rejection| rejected(&rejection))?;
        let terms = terms.ok_or_else(|| no_rule(&identity_provider, &shown.claims))?;
        let present = |state: &State| {
            let is_own = state.holder(&key) == Some(Holder::Operator(terms.name.clone()));
            let used = state.provider_token(&shown.hash).is_some();
            (
                used,
                state.operator(&terms.name).filter(|_| is_own).cloned(),
            )
        };
        let done = match self.replica.consensus.read_state(present) {
            // The response to an earlier attempt was lost.
            (true, Some(_)) => None,
            (true, None) => {
                let rejection = Rejection::new(Reason::SignInTokenUsed, &terms.name);
                return Err(rejected(&rejection));
            }
            (false, _) => {
                let command = Command::SignIn(SignIn {
                    name: terms.name.clone(),
                    identity_provider_changed_at: identity_provider.changed_at,
                    claims: shown.claims,
                    valid_ms: shown.valid_ms,
                    key,
                    lasts_ms,
                });
                let actor = Actor::IdentityProvider(identity_provider.spec.name.clone());
                let evidence = Evidence::ProviderToken(shown.hash);
                let done = self
                    .replica
                    .command_of(caller, actor, evidence, message.meta, command);
                Some(done.await?)
            }
        };
        let operator = |state: &State| Some(operator_message(state, state.operator(&terms.name)?));
        let (operator, revision) = self.replica.find_in_state(operator).await?;
        let committed = match &done {
            Some(done) => self.replica.committed(done),
            None => v1::Committed {
                consistency_token: self.replica.token_for(revision),
                ..v1::Committed::default()
            },
        };
        Ok(v1::SignInResponse {
            committed: Some(committed),
            operator,
        })
    }
}

pub(super) fn no_key() -> Status {
    refuse(
        Code::Unauthenticated,
        ReasonCode::NO_CERTIFICATE,
        "no client certificate was presented, but signing in requires one for a new key",
        "sign in with `chancery login`, which creates the key and the certificate",
    )
}
