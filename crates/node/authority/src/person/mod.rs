//! People who log in and run agents.
//!
//! People are not registered: an identity provider's rule for people is their permission. The node
//! that receives an ID token turns it into a [`Person`], which is stored with a login key or with an
//! instance. It is checked against the provider's current rules whenever it is used, so a change of
//! the rules rewrites no rows.

mod account;
mod exposure;
mod names;
mod resumption;
mod tenant;
mod transitions;

use std::sync::Arc;

use chancery_credential::{
    GrantSetName, InstanceNumber, KeyThumbprint, OwnerName, PrincipalName, Revision, SecretHash,
    SpiffeId, Subject,
};

use crate::command::Command;
use crate::command::details::Details;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::identity_provider::rule::{People, ProviderClaim, ProviderRule};
use crate::identity_provider::{IdentityProviderRecord, IdentityProviderSpec};
use crate::instance::InstanceRecord;

use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::row::RowKey;

pub use names::{Naming, PersonName, PersonRecord};

/// Maximum number of login keys of a person.
pub const MAX_LOGINS: usize = 8;
/// Maximum number of instances and unused enrolment secrets of a person.
pub const MAX_PERSON_RUNS: usize = 256;
/// The same for an operator's interactive runs, which one command removes.
pub const MAX_OPERATOR_RUNS: usize = 16_384;
/// Maximum number of instances whose people one command confirms.
pub const MAX_CONFIRMED_AT_ONCE: usize = 256;

/// What an ID token proved about a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Person {
    /// The name that the provider's rule gave the person.
    pub id: SpiffeId,
    /// The identity provider.
    pub identity_provider: PrincipalName,
    /// [`IdentityProviderRecord::changed_at`] when the token was validated.
    pub identity_provider_changed_at: Revision,
    /// The hash that identifies the token's account. Unlike a name, an account is never reassigned.
    pub account: SecretHash,
    /// The hash of the rule that the token matched, without its list of agents.
    pub rule: SecretHash,
    /// The rule's grant set.
    pub grant_set: GrantSetName,
    /// The person's tenant.
    pub tenant: Option<OwnerName>,
    /// When the person's ID token was issued, in seconds since the Unix epoch. If the identity
    /// provider is known to backdate `iat`, that offset is added back.
    pub confirmed_at: u64,
}

/// A person logs in. The actor is the identity provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogIn {
    /// The person.
    pub person: Person,
    /// The new key, which the caller proved and the ID token's nonce names.
    pub key: KeyThumbprint,
    /// How long the key lasts, in milliseconds.
    pub lasts_ms: u64,
}

/// A person's key. It has no role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginRecord {
    /// The primary key.
    pub key: KeyThumbprint,
    /// The person.
    pub person: Person,
    /// When the key expires, in seconds since the Unix epoch.
    pub expires_at: u64,
    /// Whether an agent's program could have read this login's private key, because it ran without
    /// isolation.
    pub is_exposed: bool,
}

/// How an interactive run is started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunStart {
    /// Whether the program cannot read the profile of whoever starts it.
    pub is_isolated: bool,
    /// The person for whom it acts. Set exactly if a person starts it.
    pub person: Option<Person>,
}

/// Who started an interactive run, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// An operator or a person.
    pub actor: Actor,
    /// How it was started.
    pub run: RunStart,
}

impl IdentityProviderSpec {
    /// The rules for people, each with the hash that [`Person::rule`] refers to.
    pub(crate) fn people_rules(&self) -> impl Iterator<Item = (SecretHash, &People)> {
        self.rules.iter().filter_map(|rule| {
            let people = rule.people.as_deref()?;
            Some((self.hash_of(rule, people), people))
        })
    }

    fn hash_of(&self, rule: &ProviderRule, people: &People) -> SecretHash {
        let claims = rule.claims.iter().flat_map(|it| [&*it.name, &*it.value]);
        let names = [&*self.issuer, &*rule.agent, people.grant_set.as_str()];
        let tenant = Some(&*self.tenant).filter(|it| !it.is_empty());
        let parts = names.into_iter().chain(claims).chain(tenant);
        let parts: Vec<_> = parts.map(|it| format!("{}:{it}", it.len())).collect();
        SecretHash::of_secret(&parts.concat())
    }
}

impl Person {
    /// The agents that the provider's current rules let the person run.
    #[must_use]
    pub fn agents<'a>(&self, identity_provider: &'a IdentityProviderRecord) -> &'a [SpiffeId] {
        let rule = (identity_provider.spec.people_rules()).find(|(hash, _)| *hash == self.rule);
        rule.map_or(&[], |(_, people)| &people.agents)
    }

    /// When an instance of `agent` stops acting for the person without a newer ID token, in seconds
    /// since the Unix epoch. 0 if the provider's rules no longer allow it.
    #[must_use]
    pub fn valid_until(
        &self,
        agent: &SpiffeId,
        identity_provider: Option<&IdentityProviderRecord>,
        grace_s: u64,
    ) -> u64 {
        let is_allowed = identity_provider.is_some_and(|identity_provider| {
            identity_provider.changed_at == self.identity_provider_changed_at
                || self.agents(identity_provider).contains(agent)
        });
        match is_allowed {
            true => self.confirmed_at.saturating_add(grace_s),
            false => 0,
        }
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("person", &self.id);
        details.field("grant-set", &self.grant_set);
        self.tenant
            .iter()
            .for_each(|it| details.field("tenant", it));
    }

    fn encode(&self, out: &mut Canonical) {
        let Self {
            id,
            identity_provider,
            identity_provider_changed_at,
            account,
            rule,
            grant_set,
            tenant,
            confirmed_at,
        } = self;
        out.text(id.as_str());
        out.text(identity_provider.as_str());
        out.u64(identity_provider_changed_at.0);
        out.fixed(account.as_bytes());
        out.fixed(rule.as_bytes());
        out.text(grant_set.as_str());
        out.u64(*confirmed_at);
        // Omitted when absent, so that stored rows keep their digest.
        if let Some(tenant) = tenant {
            out.text("tenant");
            out.text(tenant.as_str());
        }
    }
}

impl LoginRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            key,
            person,
            expires_at,
            is_exposed,
        } = self;
        out.fixed(key.as_bytes());
        person.encode(out);
        out.u64(*expires_at);
        out.flag(*is_exposed);
    }
}

impl Origin {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            actor,
            run: RunStart {
                is_isolated,
                person,
            },
        } = self;
        out.text("origin");
        out.display(actor);
        out.flag(*is_isolated);
        out.list(person.as_slice(), |out, person| person.encode(out));
    }
}

impl InstanceRecord {
    /// The person for whom the instance acts.
    #[must_use]
    pub fn person(&self) -> Option<&Person> {
        self.origin.as_ref()?.run.person.as_ref()
    }
}

impl State {
    /// The person that a validated ID token names. `issued_at` becomes [`Person::confirmed_at`].
    ///
    /// # Errors
    /// The token matches no rule for people, or the person is suspended.
    pub fn person_in(
        &self,
        identity_provider: &IdentityProviderRecord,
        claims: &[ProviderClaim],
        issued_at: u64,
    ) -> Result<Person, Rejection> {
        let spec = &identity_provider.spec;
        let no_rule = || Rejection::new(Reason::ProviderNoRule, &spec.name);
        let (rule, people) = spec.people_rule_for(claims).ok_or_else(no_rule)?;

        let (id, naming) = (rule.agent_of(claims)?, self.naming(spec, claims));
        let suspension =
            (self.suspension_under_previous_rules(identity_provider, claims, None, |_| true))
                .or_else(|| self.suspension_of(&naming.as_ref()?.account, &id));
        if let Some(subject) = suspension {
            return Err(Rejection::new(Reason::ActorSuspended, subject));
        }
        let person = Person {
            id: naming.map_or(Ok(id), |it| self.kept_name(&it))?,
            identity_provider: spec.name.clone(),
            identity_provider_changed_at: identity_provider.changed_at,
            account: self.account_in(&spec.issuer, claims)?.0,
            tenant: self.tenant_in(spec, claims)?,
            rule: spec.hash_of(rule, people),
            grant_set: people.grant_set.clone(),
            confirmed_at: issued_at,
        };
        self.check_person(&person, None).map(|()| person)
    }

    /// Checks that what a node found in an ID token still holds, and that the person may run `agent`.
    ///
    /// # Errors
    /// Why it does not.
    pub fn check_person(&self, person: &Person, agent: Option<&SpiffeId>) -> Result<(), Rejection> {
        let identity_provider = (self.identity_provider(&person.identity_provider))
            .filter(|identity_provider| {
                identity_provider.changed_at == person.identity_provider_changed_at
            })
            .ok_or_else(|| {
                Rejection::new(Reason::IdentityProviderChanged, &person.identity_provider)
            })?;
        let actor = Actor::Person(person.id.clone());
        if self.is_suspended(&Subject::Agent(person.id.clone())) {
            return Err(Rejection::new(Reason::ActorSuspended, actor));
        }
        if let Some(tenant) = person
            .tenant
            .clone()
            .map(Subject::Owner)
            .filter(|it| self.is_suspended(it))
        {
            return Err(Rejection::new(Reason::ActorSuspended, tenant));
        }
        if self.agent(&person.id).is_some() {
            return Err(Rejection::new(Reason::PersonNameTaken, &person.id));
        }
        self.check_name(person)?;
        self.check_issued_after_resumption(&person.id, person.confirmed_at)?;
        match agent.filter(|agent| !person.agents(identity_provider).contains(agent)) {
            Some(agent) => Err(Rejection::new(Reason::AgentNotForPerson, agent)),
            None => Ok(()),
        }
    }

    fn person_in_row(&self, row: &RowKey) -> Option<&Person> {
        match row {
            RowKey::Login(key) => self.login(key).map(|login| &login.person),
            RowKey::Instance(number) => self.current_instance(*number)?.person(),
            RowKey::Enrolment(secret) => {
                self.enrolment(secret)?.origin.as_ref()?.run.person.as_ref()
            }
            _ => None,
        }
    }

    /// The account that the logins and runs under this name belong to; `None` if there are none.
    /// They all belong to the same account.
    fn account_in_rows(&self, name: &SpiffeId) -> Option<SecretHash> {
        let actor = Actor::Person(name.clone());
        let mut rows = self.tables.rows_of(&actor);
        rows.find_map(|row| Some(self.person_in_row(row)?.account))
    }

    /// Checks that the person has logged in within the last `person_login_s` seconds, unless that
    /// setting is 0. A recent ID token is not enough, because a provider may renew ID tokens
    /// without checking the account.
    ///
    /// # Errors
    /// The person must log in again.
    pub fn check_last_login(&self, person: &Person) -> Result<(), Rejection> {
        let limit_s = self.settings().map_or(0, |it| it.person_login_s);
        let last = (self.person_record(&person.account)).map_or(0, |it| it.logged_in_at);
        match limit_s != 0 && last.saturating_add(limit_s) <= self.wall_clock_ms() / 1_000 {
            true => Err(Rejection::new(Reason::LoginTooOld, limit_s)),
            false => Ok(()),
        }
    }

    /// Checks that `person` may replace the person of an instance.
    ///
    /// # Errors
    /// It is somebody else, or may not run the instance's agent.
    pub fn check_confirmation(
        &self,
        instance: &InstanceRecord,
        person: &Person,
    ) -> Result<(), Rejection> {
        // Compare the tenant too: a run holds one tenant's data, so it must not continue for
        // another tenant.
        let is_same = |it: &Person| {
            (&it.id, it.account, &it.tenant) == (&person.id, person.account, &person.tenant)
        };
        if !instance.person().is_some_and(is_same) {
            return Err(Rejection::new(Reason::OtherPerson, &person.id));
        }
        self.check_person(person, Some(&instance.agent))?;
        self.check_last_login(person)
    }

    /// When an instance stops acting for its person, in seconds since the Unix epoch. `None` if it has
    /// no person.
    #[must_use]
    pub fn person_valid_until(&self, instance: &InstanceRecord) -> Option<u64> {
        let person = instance.person()?;
        let identity_provider = self
            .identity_provider(&person.identity_provider)
            .map(|it| &**it);
        let grace_s = self.settings().map_or(0, |it| it.person_grace_s);
        Some(person.valid_until(&instance.agent, identity_provider, grace_s))
    }

    /// A person's login key.
    #[must_use]
    pub fn login(&self, key: &KeyThumbprint) -> Option<&Arc<LoginRecord>> {
        self.tables.logins.get(key)
    }

    /// The interactive runs that an operator or a person has started, in order of their numbers.
    pub fn runs_of<'a>(
        &'a self,
        actor: &'a Actor,
    ) -> impl Iterator<Item = &'a Arc<InstanceRecord>> {
        self.tables.rows_of(actor).filter_map(|key| match key {
            RowKey::Instance(number) => self.current_instance(*number),
            _ => None,
        })
    }

    /// The patterns of people's ids, for [`SpiffeId::matches_pattern`].
    #[must_use]
    pub fn people_patterns(&self) -> Vec<String> {
        let rules = self
            .identity_providers()
            .flat_map(|identity_provider| &identity_provider.spec.rules);
        let of_people = rules.filter(|rule| rule.people.is_some());
        let mut patterns: Vec<_> = of_people.map(ProviderRule::shape).collect();
        patterns.sort();
        patterns.dedup();
        patterns
    }

    /// Checks that a person's command is about their own run.
    pub(crate) fn check_own_run(&self, actor: &Actor, command: &Command) -> Result<(), Rejection> {
        let is_own = |number: &InstanceNumber| {
            let origin = self.instance(*number).and_then(|it| it.origin.as_ref());
            origin.is_some_and(|origin| origin.actor == *actor)
        };
        match command {
            // The same answer as for a number that does not exist, which reveals nothing.
            Command::EndInstance(number) if !is_own(number) => {
                Err(Rejection::new(Reason::InstanceUnknown, number))
            }
            _ => Ok(()),
        }
    }
}
