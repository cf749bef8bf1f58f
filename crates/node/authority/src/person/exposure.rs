//! Tracks which people's and operators' private keys a program can read because it runs without
//! isolation. The program could use those keys to approve its own calls.
//!
//! If a person's login exists at any time during such a run, the login is marked as exposed. The
//! mark is stored on the login, so that it remains after the run's instance is erased. An operator
//! keeps their key long-term, so its exposure is stored only on the instance, and ends with the
//! run.

use std::sync::Arc;

use chancery_credential::{InstanceNumber, KeyThumbprint, SecretHash};

use super::LoginRecord;
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::instance::InstanceRecord;
use crate::state::State;
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, refuse};

/// Maximum number of people and operators whose keys one instance can read.
const MAX_EXPOSED: usize = 64;

impl InstanceRecord {
    /// The people and operators whose keys the instance's program can read, as
    /// [hashes](State::key_owner).
    pub(crate) fn exposed_owners(&self) -> impl Iterator<Item = SecretHash> {
        let run = self.origin.as_ref().map(|it| &it.run);
        let person = run.and_then(|it| it.person.as_ref().filter(|_| !it.is_isolated));
        (person.map(|it| it.account).into_iter()).chain(self.exposes.iter().copied())
    }
}

impl State {
    /// Returns a hash that identifies who owns the actor's key. For a person, or an operator who
    /// signed in through an identity provider, this is their account. For any other operator, it is
    /// the hash of their name. Returns `None` if the actor is not an operator and `key` is not a
    /// login key.
    pub(crate) fn key_owner(
        &self,
        actor: &Actor,
        key: Option<&KeyThumbprint>,
    ) -> Option<SecretHash> {
        let Some(operator) = self.operator_of(actor) else {
            return Some(self.login(key?)?.person.account);
        };
        let signed_in = operator.signed_in.as_deref();
        let account = signed_in.and_then(|it| {
            let issuer = &self.identity_provider(&it.identity_provider)?.spec.issuer;
            Some(self.account_in(issuer, &it.claims).ok()?.0)
        });
        account.or_else(|| Some(SecretHash::of_secret(operator.name.as_str())))
    }

    /// Whether an instance is already known to be able to read the actor's key.
    #[must_use]
    pub fn is_exposed_to(
        &self,
        instance: &InstanceRecord,
        actor: &Actor,
        key: Option<&KeyThumbprint>,
    ) -> bool {
        let owner = self.key_owner(actor, key);
        let origin = instance.origin.as_deref();
        origin.is_some_and(|it| !it.run.is_isolated && it.actor == *actor)
            || instance.exposed_owners().any(|it| Some(it) == owner)
    }

    fn rows_of_owner(&self, owner: &SecretHash) -> impl Iterator<Item = &RowKey> + use<'_> {
        self.tables.owner_rows.get(owner).into_iter().flatten()
    }

    pub(super) fn logins_of(
        &self,
        account: &SecretHash,
    ) -> impl Iterator<Item = &Arc<LoginRecord>> + use<'_> {
        self.rows_of_owner(account).filter_map(|row| match row {
            RowKey::Login(key) => self.login(key),
            _ => None,
        })
    }

    /// Whether the account's login keys are readable by a current run without isolation.
    pub(super) fn has_unisolated_run(&self, account: &SecretHash) -> bool {
        self.rows_of_owner(account)
            .any(|row| matches!(row, RowKey::Instance(it) if self.current_instance(*it).is_some()))
    }
}

impl Transition<'_> {
    /// Records that an instance can read the actor's key. Does nothing if the instance has already
    /// ended.
    pub(crate) fn expose_key(&mut self, number: InstanceNumber) -> Result<Answer, Rejection> {
        let owner = self.state.key_owner(self.actor, self.evidence.key());
        match owner.zip(self.state.current_instance(number).cloned()) {
            Some((_, instance)) if instance.exposes.len() >= MAX_EXPOSED => {
                return refuse(Reason::ExposedKeysFull, number);
            }
            Some((owner, instance)) => self.expose(&instance, Some(owner)),
            None => {}
        }
        Ok(Answer::Nothing)
    }

    /// If the instance runs without isolation, marks the keys of the person or operator who started
    /// it as exposed.
    pub(crate) fn expose_starter(&mut self, number: InstanceNumber) {
        let instance = self.state.current_instance(number).cloned();
        if let Some(instance) = instance
            && let Some(origin) = instance.origin.as_ref().filter(|it| !it.run.is_isolated)
        {
            self.expose(&instance, self.state.key_owner(&origin.actor, None));
        }
    }

    /// Marks the keys of everyone who has started a current run without isolation as exposed,
    /// because the run's program can read them. A step of the migration.
    pub(crate) fn expose_existing_logins(&mut self) {
        let rows = self.state.tables.actor_rows.values().flatten();
        for row in rows.cloned().collect::<Vec<_>>() {
            if let RowKey::Instance(number) = row {
                self.expose_starter(number);
            }
        }
    }

    /// Records that the instance's program can read the keys of `owner`, if given. Then sets
    /// `is_exposed` on the logins of everyone whose keys the program can read.
    fn expose(&mut self, instance: &InstanceRecord, owner: Option<SecretHash>) {
        let mut instance = instance.clone();
        if let Some(owner) = owner.filter(|new| instance.exposed_owners().all(|it| it != *new)) {
            instance.exposes = [&*instance.exposes, &[owner]].concat().into();
            self.keys_changed(&[instance.key]);
            self.put(Row::Instance(Arc::new(instance.clone())));
        }
        let owners = instance.exposed_owners();
        let logins = owners.flat_map(|it| self.state.logins_of(&it));
        let logins = logins.filter(|it| !it.is_exposed).cloned();
        for login in logins.collect::<Vec<_>>() {
            self.put_login(LoginRecord {
                is_exposed: true,
                ..LoginRecord::clone(&login)
            });
        }
    }
}
