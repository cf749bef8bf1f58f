//! Binds people's names to their accounts.
//!
//! Suspensions, budgets, runs and records refer to a person by name, but an identity provider can
//! change a name or give it to someone else. So an account keeps the first name that a rule's pattern
//! gave it, and no other account gets that name until an admin releases it.

use std::{collections::BTreeSet, sync::Arc};

use chancery_credential::{KeyThumbprint, PrincipalName, SecretHash, SpiffeId, Subject};

use super::{MAX_CONFIRMED_AT_ONCE, Person};
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::identity_provider::IdentityProviderSpec;
use crate::identity_provider::rule::ProviderClaim;
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, refuse};

/// Maximum number of accounts. Token exchanges stop adding accounts at half of this limit, so that
/// they cannot block logins.
const MAX_ACCOUNTS: usize = 200_000;
/// Maximum number of names that one `ReleaseNames` command can list.
const MAX_RELEASED_AT_ONCE: usize = 64;

/// A person's account at an identity provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersonRecord {
    /// The primary key: the hash of the issuer and of the claim that identifies the account.
    pub account: SecretHash,
    /// A second lookup key for the account: the hash of a claim that is more stable than `sub`. It
    /// finds the account even after `sub` has changed. Set only if the primary key was derived from
    /// `sub`.
    pub alias: Option<SecretHash>,
    /// The account's names. Each identity provider rule builds a name from a pattern. If several
    /// names here come from the same pattern, the account uses the first.
    pub names: Vec<PersonName>,
    /// When the person last logged in, in seconds since the Unix epoch.
    pub logged_in_at: u64,
    /// When the account's newest ID token was issued. See [`Person::confirmed_at`].
    pub confirmed_at: u64,
    /// The public keys of the account's most recent logins, kept so that they cannot be used to log
    /// in again. A login requires an ID token whose nonce names the key. That alone does not
    /// prevent reuse, because a refreshed ID token may repeat the nonce.
    pub keys: Vec<KeyThumbprint>,
}

/// A name of an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersonName {
    /// The name in tokens, budgets and records.
    pub id: SpiffeId,
    /// The hash of the identity provider rule's name pattern that produced this name.
    pub pattern: SecretHash,
    /// The name that the pattern produces from the account's latest token. It differs from `id` if
    /// the provider has renamed the person.
    pub latest: SpiffeId,
}

/// The account that a validated token belongs to, and the name that the token gives the account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Naming {
    /// See [`PersonRecord::account`].
    pub account: SecretHash,
    /// See [`PersonRecord::alias`]. Set only if the account's stored record has no alias yet.
    pub alias: Option<SecretHash>,
    /// See [`PersonName::pattern`].
    pub pattern: SecretHash,
    /// The name that the pattern produces from the token's claims.
    pub name: SpiffeId,
    /// See [`Person::confirmed_at`]. 0 if only the name is to be stored.
    pub confirmed_at: u64,
}

impl PersonRecord {
    fn name_by(&self, pattern: &SecretHash) -> Option<&SpiffeId> {
        let name = self.names.iter().find(|it| it.pattern == *pattern);
        name.map(|it| &it.id)
    }

    /// The entries of `names` for which the identity provider has renamed the person, so that
    /// `latest` differs from `id`.
    pub(crate) fn renames(&self) -> impl Iterator<Item = &PersonName> {
        self.names.iter().filter(|it| it.latest != it.id)
    }

    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            account,
            alias,
            names,
            logged_in_at,
            confirmed_at,
            keys,
        } = self;
        out.fixed(account.as_bytes());
        out.list(names, |out, name| {
            out.text(name.id.as_str());
            out.fixed(name.pattern.as_bytes());
            out.text(name.latest.as_str());
        });
        out.u64(*logged_in_at);
        out.u64(*confirmed_at);
        out.list(keys, |out, key| out.fixed(key.as_bytes()));
        alias.iter().for_each(|it| out.fixed(it.as_bytes()));
    }
}

impl State {
    /// The record of an account.
    #[must_use]
    pub fn person_record(&self, account: &SecretHash) -> Option<&Arc<PersonRecord>> {
        self.tables.people.get(account)
    }

    /// The account and name that a token with these claims identifies. Returns `None` if the token
    /// has no account claim or matches no rule that names a person.
    #[must_use]
    pub fn naming(&self, spec: &IdentityProviderSpec, claims: &[ProviderClaim]) -> Option<Naming> {
        let (rule, _) = spec.people_rule_for(claims)?;
        let (account, alias) = self.account_in(&spec.issuer, claims).ok()?;
        Some(Naming {
            account,
            alias,
            pattern: SecretHash::of_secret(&rule.agent),
            name: rule.agent_of(claims).ok()?,
            confirmed_at: 0,
        })
    }

    /// Like `naming`, but starts from a `Person` that a node has already derived from a token.
    fn naming_of(&self, person: &Person) -> Option<Naming> {
        let spec = &self.identity_provider(&person.identity_provider)?.spec;
        let mut rules = spec.rules.iter().filter(|it| it.people.is_some());
        let own = rules.clone().zip(spec.people_rules());
        let mut own = own.filter_map(|(rule, (hash, _))| (hash == person.rule).then_some(rule));
        // The rule may have changed since the person was stored, so fall back to any rule that can
        // produce the name.
        let rule = (own.next()).or_else(|| rules.find(|it| it.may_name(&person.id)))?;
        Some(Naming {
            account: person.account,
            alias: None,
            pattern: SecretHash::of_secret(&rule.agent),
            name: person.id.clone(),
            confirmed_at: person.confirmed_at,
        })
    }

    /// The name under which a token's account acts: the name that is already bound to the account,
    /// or else the name in the token.
    ///
    /// # Errors
    /// The account has no name yet, and the token's name belongs to another account.
    pub fn kept_name(&self, naming: &Naming) -> Result<SpiffeId, Rejection> {
        let record = self.person_record(&naming.account);
        match record.and_then(|it| it.name_by(&naming.pattern)) {
            Some(id) => Ok(id.clone()),
            None if self.is_taken(&naming.name, &naming.account) => {
                refuse(Reason::PersonNameTaken, &naming.name)
            }
            None => Ok(naming.name.clone()),
        }
    }

    fn is_taken(&self, name: &SpiffeId, account: &SecretHash) -> bool {
        (self.tables.name_accounts.get(name)).is_some_and(|holder| holder != account)
    }

    /// All names by which an account can be suspended: the names bound to it, and its new names if
    /// the identity provider has renamed the person. Omits a new name that is bound to another
    /// account, and any name that a registered agent has.
    fn names_of(&self, account: &SecretHash) -> impl Iterator<Item = &SpiffeId> + use<'_> {
        let record = self.person_record(account);
        record.into_iter().flat_map(|record| {
            let new = record.renames().map(|it| &it.latest);
            let new = new.filter(|it| !self.is_taken(it, &record.account));
            let all = record.names.iter().map(|it| &it.id).chain(new);
            all.filter(|it| self.agent(it).is_none())
        })
    }

    /// Whether an account has this name, or has been renamed to it at its identity provider.
    #[must_use]
    pub fn has_account_named(&self, name: &SpiffeId) -> bool {
        self.tables.name_accounts.contains_key(name)
            || self.tables.renamed_accounts.contains_key(name)
    }

    /// The other names of the person who has `name`. All of a person's names are suspended and
    /// resumed together.
    pub(crate) fn other_names(&self, name: &SpiffeId) -> BTreeSet<&SpiffeId> {
        let holder = self.tables.name_accounts.get(name);
        let renamed = (self.tables.renamed_accounts.get(name)).filter(|_| holder.is_none());
        let accounts = holder.into_iter().chain(renamed.into_iter().flatten());
        let names = accounts.flat_map(|it| self.names_of(it));
        (names.filter(|it| *it != name && self.agent(name).is_none())).collect()
    }

    /// The people whom a provider has renamed, as pairs of the new name and the name that the
    /// person keeps in Chancery. Omits new names that are bound to an account.
    pub fn renamed_people(&self) -> impl Iterator<Item = (&SpiffeId, &SpiffeId)> {
        let renamed = self.tables.renamed_accounts.iter();
        let renamed = renamed.filter(|(new, _)| !self.tables.name_accounts.contains_key(*new));
        renamed.filter_map(|(new, accounts)| {
            let mut renames = self.person_record(accounts.first()?)?.renames();
            Some((new, &renames.find(|it| it.latest == *new)?.id))
        })
    }

    /// The people whom a provider has renamed to a name that another account also has. Each pair is
    /// the name that the person keeps in Chancery, and the new name.
    pub fn namesakes(&self) -> impl Iterator<Item = (&SpiffeId, &SpiffeId)> {
        self.tables
            .renamed_accounts
            .iter()
            .flat_map(move |(new, accounts)| {
                let is_shared =
                    accounts.len() > 1 || accounts.iter().any(|it| self.is_taken(new, it));
                let records = accounts
                    .iter()
                    .filter(move |_| is_shared)
                    .filter_map(|it| self.person_record(it));
                let names = records
                    .flat_map(|it| it.renames())
                    .filter(move |it| it.latest == *new);
                names.map(move |it| (&it.id, new))
            })
    }

    /// Checks `name` and all names of `account`, and returns the first one that is suspended, if
    /// any.
    pub(crate) fn suspension_of(&self, account: &SecretHash, name: &SpiffeId) -> Option<Subject> {
        let names = self.names_of(account).chain([name]);
        let mut subjects = names.map(|it| Subject::Agent(it.clone()));
        subjects.find(|it| self.is_suspended(it))
    }

    /// Checks that the person is not suspended under any of their names, and that `person.id` is
    /// bound to their account or can be bound to it.
    pub(super) fn check_name(&self, person: &Person) -> Result<(), Rejection> {
        if let Some(subject) = self.suspension_of(&person.account, &person.id) {
            return refuse(Reason::ActorSuspended, subject);
        }
        let changed = || Rejection::new(Reason::IdentityProviderChanged, &person.identity_provider);
        let naming = self.naming_of(person).ok_or_else(changed)?;
        if self.kept_name(&naming)? != person.id {
            return Err(changed());
        }
        match self.with_name(&naming, MAX_ACCOUNTS) {
            Some(_) => Ok(()),
            None => refuse(Reason::PeopleFull, MAX_ACCOUNTS),
        }
    }

    /// Returns the account's record with the name, alias and time from `naming` applied. The name
    /// is added only if the account has no name from the same rule pattern yet.
    ///
    /// Returns `None` if the name to add belongs to another account, or if the account is new and
    /// `limit` accounts already exist.
    fn with_name(&self, naming: &Naming, limit: usize) -> Option<PersonRecord> {
        let mut record = match self.person_record(&naming.account) {
            Some(known) => PersonRecord::clone(known),
            None if self.tables.people.len() >= limit => return None,
            None => PersonRecord {
                account: naming.account,
                alias: None,
                names: Vec::new(),
                logged_in_at: 0,
                confirmed_at: 0,
                keys: Vec::new(),
            },
        };
        if record.name_by(&naming.pattern).is_none() {
            record.names.push(name_in(naming));
            self.kept_name(naming).ok()?;
        }
        record.confirmed_at = record.confirmed_at.max(naming.confirmed_at);
        let is_free = |it: &SecretHash| !self.tables.alias_accounts.contains_key(it);
        record.alias = record.alias.or(naming.alias.filter(is_free));
        Some(record)
    }

    /// The record that [`Command::NotePeople`](crate::Command::NotePeople) would store for this
    /// account, or `None` if the command would change nothing.
    #[must_use]
    pub fn noted(&self, naming: &Naming) -> Option<PersonRecord> {
        // Do not bind a suspended name to this account if it is also another account's new name at
        // the provider. The suspension blocks that other account only while the name is unbound, so
        // binding the name would unblock it.
        let mut renamed = self
            .tables
            .renamed_accounts
            .get(&naming.name)
            .into_iter()
            .flatten();
        let is_suspended = self.is_suspended(&Subject::Agent(naming.name.clone()));
        if is_suspended && renamed.any(|it| *it != naming.account) {
            return None;
        }
        let mut record = self.with_name(naming, MAX_ACCOUNTS / 2)?;
        let name = (record.names.iter_mut()).find(|it| it.pattern == naming.pattern)?;
        // `id` is the account's name in Chancery, and `latest` is its newest name at the provider.
        // Both are suspended and resumed together, so do not change `latest` during a suspension.
        //
        // Allow the change if `latest` was suspended before `id`. That suspension may be meant for
        // someone else, so resuming this account must not lift it.
        let since = |id: &SpiffeId| self.suspended_since(&Subject::Agent(id.clone()));
        let is_older = since(&name.latest).is_some_and(|it| Some(it) < since(&name.id));
        if is_older || self.suspension_of(&naming.account, &name.id).is_none() {
            name.latest = naming.name.clone();
        }
        let known = self.person_record(&naming.account);
        known.is_none_or(|it| **it != record).then_some(record)
    }
}

fn name_in(naming: &Naming) -> PersonName {
    PersonName {
        id: naming.name.clone(),
        pattern: naming.pattern,
        latest: naming.name.clone(),
    }
}

impl Transition<'_> {
    /// Updates the account's record from `person`, applies `change` to the record, and stores it.
    /// The caller must have validated `person`.
    pub(super) fn confirm_account(
        &mut self,
        person: &Person,
        change: impl FnOnce(&mut PersonRecord),
    ) {
        let naming = self.state.naming_of(person);
        if let Some(mut record) = naming.and_then(|it| self.state.with_name(&it, MAX_ACCOUNTS)) {
            change(&mut record);
            self.put_person(record);
        }
    }

    pub(crate) fn note_people(&mut self, namings: &[Naming]) -> Result<Answer, Rejection> {
        if namings.len() > MAX_CONFIRMED_AT_ONCE {
            return refuse(Reason::InstancesCount, namings.len());
        }
        for naming in namings {
            if let Some(record) = self.state.noted(naming) {
                let names = record.names.clone();
                self.put_person(record);
                // If the provider has renamed the person, a responder may have suspended the new
                // name before Chancery knew that it belongs to this account. In that case, suspend
                // the account's existing names too.
                for PersonName { id, .. } in names {
                    if let Some(suspended) = self.state.suspension_of(&naming.account, &id)
                        && self.state.agent(&id).is_none()
                    {
                        self.extend_suspension(&suspended, &Subject::Agent(id));
                    }
                }
            }
        }
        Ok(Answer::Nothing)
    }

    /// Stores an account's record. If the account has taken over a released name, this ends the
    /// logins and runs of the name's previous holder.
    fn put_person(&mut self, record: PersonRecord) {
        for PersonName { id, .. } in &record.names {
            if (self.state.account_in_rows(id)).is_some_and(|it| it != record.account) {
                self.end_runs_of(&Actor::Person(id.clone()));
            }
        }
        self.put(Row::Person(Arc::new(record)));
    }

    /// Unbinds the names in `people` from their accounts, so that other accounts can take them. An
    /// empty list means all of the provider's names that are not suspended.
    pub(crate) fn release_names(
        &mut self,
        identity_provider: &PrincipalName,
        people: &[SpiffeId],
    ) -> Result<Answer, Rejection> {
        let state = &*self.state;
        let Some(spec) = state
            .identity_provider(identity_provider)
            .map(|it| &it.spec)
        else {
            return refuse(Reason::IdentityProviderUnknown, identity_provider);
        };
        if people.len() > MAX_RELEASED_AT_ONCE {
            let why = "one command can release at most 64 names";
            return refuse(Reason::IdentityProviderInvalid, why);
        }
        let holders = &state.tables.name_accounts;
        let is_own =
            |id: &SpiffeId| (spec.rules.iter()).any(|it| it.people.is_some() && it.may_name(id));
        let mut released = Vec::new();
        for id in people {
            let Some(account) = holders.get(id).filter(|_| is_own(id)) else {
                return refuse(Reason::PersonUnknown, id);
            };
            if let Some(subject) = state.suspension_of(account, id) {
                return refuse(Reason::SuspensionBypassed, subject);
            }
            released.push((id.clone(), *account));
        }
        if people.is_empty() {
            let all = holders.iter().filter(|(id, _)| is_own(id));
            let free = all.filter(|(id, account)| state.suspension_of(account, id).is_none());
            released.extend(free.map(|(id, account)| (id.clone(), *account)));
        }
        for (id, account) in released {
            let Some(record) = self.state.person_record(&account) else {
                continue;
            };
            let mut record = PersonRecord::clone(record);
            record.names.retain(|it| it.id != id);
            // Erase the record if it has no names left. Keep it while the account still has logins,
            // because it lists their keys and so prevents those keys from being registered again.
            match record.names.is_empty() && self.state.logins_of(&account).next().is_none() {
                true => self.erase(RowKey::Person(account)),
                false => self.put(Row::Person(Arc::new(record))),
            }
            self.void_calls(&Subject::Agent(id));
        }
        Ok(Answer::Nothing)
    }

    /// Binds the names in existing logins and runs to their accounts. A step of the migration.
    pub(crate) fn bind_existing_names(&mut self) {
        let state = &*self.state;
        let rows = state.tables.actor_rows.values().flatten();
        let people = rows.filter_map(|row| state.person_in_row(row));
        let mut namings: Vec<_> = people.filter_map(|it| state.naming_of(it)).collect();
        // Sort the newest first, so that a renamed account keeps the name that it used last.
        namings.sort_by_key(|it| std::cmp::Reverse(it.confirmed_at));
        for naming in namings {
            let record = self.state.with_name(&naming, MAX_ACCOUNTS);
            let is_bound = self.state.tables.name_accounts.contains_key(&naming.name);
            if let Some(mut record) = record.filter(|_| !is_bound) {
                if record.names.iter().all(|it| it.id != naming.name) {
                    record.names.push(name_in(&naming));
                }
                record.keys =
                    Vec::from_iter(self.state.logins_of(&record.account).map(|it| it.key));
                record.logged_in_at = self.now.wall_clock_ms() / 1_000;
                self.put(Row::Person(Arc::new(record)));
            }
        }
    }
}
