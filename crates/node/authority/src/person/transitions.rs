//! Logging in, starting and confirming people's runs, and ending an operator's runs.

use std::sync::Arc;

use chancery_credential::{InstanceNumber, KeyThumbprint, SpiffeId, Subject};

use super::{
    LogIn, LoginRecord, MAX_CONFIRMED_AT_ONCE, MAX_LOGINS, MAX_OPERATOR_RUNS, MAX_PERSON_RUNS,
    Origin, Person, RunStart,
};
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::identity_provider::IdentityProviderSpec;
use crate::instance::InstanceRecord;
use crate::sso::{LONGEST_SIGN_IN_MS, SHORTEST_SIGN_IN_MS};
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, refuse};

/// How many recent login keys an account's record keeps, so that they cannot be registered again.
const REMEMBERED_KEYS: usize = 2 * MAX_LOGINS;

impl Transition<'_> {
    /// Registers a person's key. Repeating that changes nothing.
    pub(crate) fn log_in(&mut self, log_in: &LogIn) -> Result<Answer, Rejection> {
        let LogIn {
            person,
            key,
            lasts_ms,
        } = log_in;
        if *self.actor != Actor::IdentityProvider(person.identity_provider.clone()) {
            return refuse(Reason::IdentityProviderUnknown, self.actor);
        }
        self.state.check_person(person, None)?;
        if !(SHORTEST_SIGN_IN_MS..=LONGEST_SIGN_IN_MS).contains(lasts_ms) {
            return refuse(Reason::SignInTooLong, lasts_ms / 1_000);
        }
        if (self.state.login(key)).is_some_and(|login| login.person.id == person.id) {
            return Ok(Answer::Nothing);
        }
        self.check_holder(key, None)?;
        if (self.state.person_record(&person.account)).is_some_and(|it| it.keys.contains(key)) {
            return refuse(Reason::SignInTokenUsed, &person.id);
        }
        let now_s = self.now.wall_clock_ms() / 1_000;
        self.confirm_account(person, |record| {
            record.logged_in_at = now_s;
            record.keys.insert(0, *key);
            record.keys.truncate(REMEMBERED_KEYS);
        });
        let actor = Actor::Person(person.id.clone());
        let logins = self
            .state
            .tables
            .rows_of(&actor)
            .filter_map(|row| match row {
                RowKey::Login(key) => self.state.login(key),
                _ => None,
            });
        let logins: Vec<_> = logins.map(|it| (it.person.confirmed_at, it.key)).collect();
        if let Some((_, oldest)) = logins.iter().min().filter(|_| logins.len() >= MAX_LOGINS) {
            self.log_out(*oldest);
        }
        self.put_login(LoginRecord {
            key: *key,
            person: person.clone(),
            expires_at: self.now.wall_clock_ms().saturating_add(*lasts_ms) / 1_000,
            is_exposed: self.state.has_unisolated_run(&person.account),
        });
        Ok(Answer::Nothing)
    }

    pub(super) fn put_login(&mut self, login: LoginRecord) {
        self.keys_changed(&[login.key]);
        self.put(Row::Login(Arc::new(login)));
    }

    /// Removes a login key. The runs that it started continue while their person is confirmed.
    pub(crate) fn log_out(&mut self, key: KeyThumbprint) {
        self.erase(RowKey::Login(key));
        self.keys_changed(&[key]);
        self.emit(Event::AuthorizationLost);
    }

    /// Rejects an instance without a person for an agent that is only for people.
    pub(crate) fn check_without_person(&self, agent: &SpiffeId) -> Result<(), Rejection> {
        match (self.state.agent(agent)).is_some_and(|it| it.terms.limits.people_only) {
            true => refuse(Reason::AgentOnlyForPeople, agent),
            false => Ok(()),
        }
    }

    /// Checks that the actor may start this run of `agent`, and returns its origin. Nothing may be
    /// rejected afterwards.
    pub(crate) fn start_run(
        &mut self,
        agent: &SpiffeId,
        run: &RunStart,
    ) -> Result<Origin, Rejection> {
        let login = self.evidence.key().and_then(|key| self.state.login(key));
        let (login, actor) = (login.cloned(), self.actor.clone());
        let most = match (&run.person, &login) {
            (None, _) => MAX_OPERATOR_RUNS,
            (Some(person), Some(login)) if login.person.id == person.id => {
                self.state.check_person(person, Some(agent))?;
                if login.person.account != person.account {
                    return refuse(Reason::OtherPerson, &person.id);
                }
                self.state.check_last_login(person)?;
                let grace_s = self.state.settings().map_or(0, |it| it.person_grace_s);
                if person.confirmed_at.saturating_add(grace_s) <= self.now.wall_clock_ms() / 1_000 {
                    return refuse(Reason::IdTokenTooOld, grace_s);
                }
                MAX_PERSON_RUNS
            }
            (Some(person), _) => return refuse(Reason::OtherPerson, &person.id),
        };
        let rows = self.state.tables.rows_of(&actor);
        let is_counted = |key: &&RowKey| match key {
            RowKey::Login(_) => false,
            // A person cannot end the instances of a removed agent, which take a week to expire.
            RowKey::Instance(number) if run.person.is_some() => {
                self.state.current_instance(*number).is_some()
            }
            _ => true,
        };
        if rows.filter(is_counted).count() >= most {
            return refuse(Reason::RunsFull, most);
        }
        if let Some(login) = login.filter(|it| !it.is_exposed && !run.is_isolated) {
            self.put_login(LoginRecord {
                is_exposed: true,
                ..LoginRecord::clone(&login)
            });
        }
        if let Some(person) = &run.person {
            self.confirm_account(person, |_| ());
        }
        let run = run.clone();
        Ok(Origin { actor, run })
    }

    /// Stores what newer ID tokens prove about the people of instances. A confirmation that no longer
    /// applies is skipped.
    pub(crate) fn confirm_people(
        &mut self,
        confirmations: &[(InstanceNumber, Person)],
    ) -> Result<Answer, Rejection> {
        if confirmations.len() > MAX_CONFIRMED_AT_ONCE {
            return refuse(Reason::InstancesCount, confirmations.len());
        }
        for (number, person) in confirmations {
            let Some(instance) = self.state.current_instance(*number) else {
                continue;
            };
            if self.state.check_confirmation(instance, person).is_err() {
                continue;
            }
            let mut instance = InstanceRecord::clone(instance);
            let stored = (instance.origin.as_mut()).and_then(|origin| origin.run.person.as_mut());
            // An older token may have groups that the person has left since.
            let Some(stored) = stored.filter(|it| it.confirmed_at <= person.confirmed_at) else {
                continue;
            };
            if std::mem::replace(stored, person.clone()).grant_set != person.grant_set {
                self.revoke_tokens_of(number.subject());
            }
            instance.ends_ms = self.now.log_ms.saturating_add(instance.lifetime_ms);
            self.keys_changed(&[instance.key]);
            self.put(Row::Instance(Arc::new(instance)));
            self.confirm_account(person, |_| ());
        }
        Ok(Answer::Nothing)
    }

    /// Removes an actor's logins and interactive runs, and revokes their tokens.
    pub(crate) fn end_runs_of(&mut self, actor: &Actor) {
        let rows: Vec<_> = self.state.tables.rows_of(actor).cloned().collect();
        for key in rows {
            match &key {
                RowKey::Instance(number) => {
                    if let Some(instance) = self.state.instance(*number).cloned() {
                        self.remove_instance(&instance);
                    }
                }
                RowKey::Login(key) => self.log_out(*key),
                _ => self.erase(key),
            }
        }
    }

    /// Revokes the tokens of each rule for people that `next` removes, changes or takes an agent from.
    /// Its runs can no longer mint, and the tokens that they hold must not outlast that.
    pub(crate) fn revoke_disallowed_runs(
        &mut self,
        before: &IdentityProviderSpec,
        next: &IdentityProviderSpec,
    ) {
        for (hash, people) in before.people_rules() {
            let kept = next.people_rules().find(|(other, _)| *other == hash);
            let agents = kept.map_or(&[][..], |(_, kept)| &kept.agents);
            let removed = people.agents.iter().filter(|it| !agents.contains(it));
            let mut instances =
                removed.flat_map(|it| self.state.instances_of(it, InstanceNumber(0)));
            let is_used = instances.any(|it| it.person().is_some_and(|person| person.rule == hash));
            drop(instances);
            if is_used {
                self.revoke_tokens_of(Subject::GrantSet(people.grant_set.clone()));
            }
        }
    }
}
