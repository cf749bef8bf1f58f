//! People's logins, and the ID tokens with which they start and confirm runs. An invalid token is refused
//! before anything is proposed.

use std::{fmt::Display, sync::Arc, time::Duration};

use chancery_authority::{
    Actor, Command, Evidence, IdentityProviderRecord, InstanceRecord, LONGEST_SIGN_IN_MS, LogIn,
    Naming, Person, Principal, Reason, Rejection, State,
};
use chancery_credential::{KeyThumbprint, SpiffeId};
use chancery_oauth::providers;
use chancery_server_federation::identity_providers::{ProviderToken, Purpose};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_replica::{command::rejected, parse};
use chancery_wire::{reasons::ReasonCode, v1};
use tonic::{Code, Status};

use super::{provider_tokens::ProviderTokens, sign_in::no_key};
use crate::registry::instances::milliseconds;

impl ProviderTokens {
    /// Validates an ID token, and returns its person.
    pub(crate) async fn person(&self, token: &str) -> Result<(Person, ProviderToken), Status> {
        let (person, shown, _) = self.named_person(token).await?;
        Ok((person, shown))
    }

    async fn named_person(
        &self,
        token: &str,
    ) -> Result<(Person, ProviderToken, Option<Naming>), Status> {
        let (identity_provider, shown) = self.shown(token.trim(), Purpose::Login).await?;
        let issued_at = shown.issued_at.ok_or_else(|| {
            refuse(
                Code::PermissionDenied,
                ReasonCode::PLATFORM_TOKEN_INVALID,
                "the token has no `iat` claim",
                "present an OpenID Connect ID token",
            )
        })?;
        let issued_at =
            issued_at.saturating_add(providers::backdating_s(&identity_provider.spec.issuer));
        let issued_at = issued_at.min(self.replica.now_s());
        let consensus = &self.replica.consensus;
        let read = |state: &State| {
            let person = state.person_in(&identity_provider, &shown.claims, issued_at);
            let naming = state.naming(&identity_provider.spec, &shown.claims);
            // Decide whether to record the person's name for their account now, with a separate
            // command. A new account whose token is accepted can skip this, because the command
            // that follows, such as the login, records the name. A suspended person is refused
            // before that command. Their name must be recorded here, or they could escape the
            // suspension by changing it at the provider.
            let is_new = naming.as_ref().is_some_and(|naming| {
                (person.as_ref().ok().map(|it| &it.id) != Some(&naming.name)
                    || state.person_record(&naming.account).is_some())
                    && state.noted(naming).is_some()
            });
            (person, naming, is_new)
        };
        let (person, naming, is_new) = consensus.read_state(read);
        if let Some(naming) = naming.clone().filter(|_| is_new) {
            self.namings.submit(consensus, naming.account, naming).await;
        }
        Ok((
            person.map_err(|rejection| rejected(&rejection))?,
            shown,
            naming,
        ))
    }

    /// Returns the name of the person that an agent acts for in a token exchange. That is the name
    /// already stored for the person's account, or else `name`, which the identity provider's rule
    /// produced. A new name is stored in the background, because minting never waits for a command.
    pub(crate) fn exchanged_name(
        self: &Arc<Self>,
        identity_provider: &IdentityProviderRecord,
        shown: &ProviderToken,
        name: SpiffeId,
    ) -> Result<SpiffeId, Status> {
        let read = |state: &State| {
            let naming = state.naming(&identity_provider.spec, &shown.claims)?;
            Some((
                state.kept_name(&naming),
                state.noted(&naming).map(|_| naming),
            ))
        };
        let Some((kept, new)) = self.replica.consensus.read_state(read) else {
            return Ok(name);
        };
        // A name need not be stored if it is built only from `sub` and `sub` identifies the
        // account. Such a name cannot change or pass to another account.
        let rule = identity_provider.spec.people_rule_for(&shown.claims);
        let is_stable = rule
            .is_some_and(|(rule, _)| !rule.agent.replace("{sub}", "").contains('{'))
            && self.replica.consensus.read_state(|it| {
                it.is_account_by_subject(&identity_provider.spec.issuer, &shown.claims)
            });
        if let Some(naming) = new.filter(|it| !is_stable && !self.namings.is_waiting(&it.account)) {
            let this = Arc::clone(self);
            tokio::spawn(async move {
                this.namings
                    .submit(&this.replica.consensus, naming.account, naming)
                    .await;
            });
        }
        kept.map_err(|rejection| rejected(&rejection))
    }

    /// Registers the caller's key for the person whose ID token names it.
    pub(crate) async fn log_in(
        &self,
        caller: &Caller,
        message: v1::LogInRequest,
    ) -> Result<v1::LogInResponse, Status> {
        let key = *caller.evidence.key().ok_or_else(no_key)?;
        let lasts_ms = milliseconds(
            "lasts",
            message.lasts,
            Duration::from_millis(LONGEST_SIGN_IN_MS),
        )?;
        let (person, shown) = self.person(&message.token).await?;
        // The nonce binds the ID token to the caller's key, so a stolen token is useless.
        if shown.nonce != Some(key.to_string()) {
            return Err(rejected(&Rejection::new(Reason::SignInKey, key)));
        }
        let (actor, evidence) = (
            Actor::IdentityProvider(person.identity_provider.clone()),
            Evidence::ProviderToken(shown.hash),
        );
        let command = Command::LogIn(Box::new(LogIn {
            person,
            key,
            lasts_ms,
        }));
        let done = self
            .replica
            .command_of(caller, actor, evidence, message.meta, command)
            .await?;
        let find = |state: &State| {
            state
                .login(&key)
                .map(|it| person_message(state, &it.person, it.expires_at))
        };
        Ok(v1::LogInResponse {
            committed: Some(self.replica.committed(&done)),
            person: self.replica.find_in_state(find).await?.0,
        })
    }

    /// Records that a logged-in person's account at the identity provider is still active. `key` is
    /// the key with which they logged in. `token` is a new ID token, which is validated in the same
    /// way as when a run starts.
    async fn confirm_login(
        &self,
        key: &KeyThumbprint,
        token: &str,
    ) -> Result<v1::ConfirmPersonResponse, Status> {
        let (person, _, naming) = self.named_person(token).await?;
        let refused = |reason, about: &dyn Display| rejected(&Rejection::new(reason, about));
        let naming = naming.ok_or_else(|| refused(Reason::OtherPerson, &person.id))?;
        let naming = Naming {
            confirmed_at: person.confirmed_at,
            ..naming
        };
        let consensus = &self.replica.consensus;
        let check = |state: &State| {
            let own = state
                .login(key)
                .map(|it| (&it.person.id, it.person.account));
            if own != Some((&person.id, person.account)) {
                return Err(Rejection::new(Reason::OtherPerson, &person.id));
            }
            state.check_last_login(&person)?;
            Ok(state.noted(&naming).is_some())
        };
        if consensus.read_state(check).map_err(|it| rejected(&it))? {
            self.namings.submit(consensus, naming.account, naming).await;
        }
        let settled = |state: &State| {
            let is_stored =
                state.person_record(&person.account)?.confirmed_at >= person.confirmed_at;
            let until = person
                .confirmed_at
                .saturating_add(state.settings()?.person_grace_s);
            is_stored.then(|| person_message(state, &person, until))
        };
        self.confirmed(settled).await
    }

    /// Validates a new ID token, and records that its person's account is still active. The token
    /// must be for the calling person, or for the person on whose behalf the calling instance runs.
    pub(crate) async fn confirm(
        &self,
        caller: &Caller,
        token: &str,
    ) -> Result<v1::ConfirmPersonResponse, Status> {
        if let Some(key) = caller.identity.person().and(caller.evidence.key()) {
            return self.confirm_login(key, token).await;
        }
        let instance = self.replica.agent_of(caller).and_then(|it| it.instance);
        let instance = instance
            .map(|it| it.record)
            .filter(|it| it.person().is_some());
        let instance = instance.ok_or_else(|| {
            parse::invalid(
                "id_token",
                "the caller is not an instance that acts for a person",
            )
        })?;
        let (person, _) = self.person(token).await?;
        let consensus = &self.replica.consensus;
        (consensus.read_state(|state| state.check_confirmation(&instance, &person)))
            .map_err(|rejection| rejected(&rejection))?;
        // A replayed or older token changes nothing, and is not proposed.
        let settled = |state: &State| {
            let instance = state.instance(instance.number)?;
            let stored = instance.person()?;
            (*stored == person || stored.confirmed_at > person.confirmed_at)
                .then(|| person_of(state, instance))?
        };
        if consensus.read_state(settled).is_none() {
            self.confirmations
                .submit(consensus, instance.number, person.clone())
                .await;
        }
        self.confirmed(settled).await
    }

    /// Waits until the state shows that the person's new ID token was recorded, and builds the
    /// response. `settled` returns the person once that is so. Fails with `OUTCOME_UNKNOWN` if the
    /// token was not recorded.
    async fn confirmed(
        &self,
        settled: impl Fn(&State) -> Option<v1::Person>,
    ) -> Result<v1::ConfirmPersonResponse, Status> {
        let (stored, revision) = self.replica.find_in_state(settled).await?;
        let stored = stored.ok_or_else(|| {
            refuse(
                Code::Unavailable,
                ReasonCode::OUTCOME_UNKNOWN,
                "the confirmation has not been stored",
                "send it again, to any node",
            )
        })?;
        Ok(v1::ConfirmPersonResponse {
            consistency_token: self.replica.token_for(revision),
            person: Some(stored),
        })
    }

    /// The caller if it is a person, or else the person of the calling instance.
    pub(crate) fn person_of_caller(&self, caller: &Caller) -> Option<v1::Person> {
        let consensus = &self.replica.consensus;
        match consensus.directory().principal(caller.evidence.key()?)? {
            Principal::Person(login) => Some(
                consensus
                    .read_state(|state| person_message(state, &login.person, login.expires_at)),
            ),
            Principal::Agent(agent) => {
                let instance = agent.instance.filter(|it| it.record.person().is_some())?;
                consensus.read_state(|state| person_of(state, &instance.record))
            }
            Principal::Operator(_) | Principal::Service(_) => None,
        }
    }
}

/// The person for whom an instance acts.
pub(crate) fn person_of(state: &State, instance: &InstanceRecord) -> Option<v1::Person> {
    Some(person_message(
        state,
        instance.person()?,
        state.person_valid_until(instance)?,
    ))
}

fn person_message(state: &State, person: &Person, valid_until: u64) -> v1::Person {
    let agents = state
        .identity_provider(&person.identity_provider)
        .into_iter()
        .flat_map(|it| person.agents(it));
    v1::Person {
        id: person.id.to_string(),
        platform: person.identity_provider.to_string(),
        grant_set: person.grant_set.to_string(),
        agents: agents.map(ToString::to_string).collect(),
        valid_until,
        valid_for_s: Some(valid_until.saturating_sub(state.wall_clock_ms().div_ceil(1_000))),
        grace_s: state.settings().map_or(0, |it| it.person_grace_s),
    }
}

/// The person that a listing is limited to: the one that it names, or a caller who is a person. People
/// may name only themselves.
pub(crate) fn own_person(caller: &Caller, named: &str) -> Result<Option<SpiffeId>, Status> {
    match caller.identity.person() {
        Some(own) if named.is_empty() || named == own.as_str() => Ok(Some(own.clone())),
        Some(_) => Err(refuse(
            Code::PermissionDenied,
            ReasonCode::OTHER_PERSON,
            "a person can read only their own runs and spending",
            "leave the person out, or use an operator's profile",
        )),
        None if named.is_empty() => Ok(None),
        None => parse::field("person", named).map(Some),
    }
}
