//! Tombstones of the access that operators' commands took away, so that `chancery apply` does not
//! give it back from stale files without being told to (law L11).
//!
//! A command from files leaves no tombstone, so that a change of the files can be reverted. Any command
//! that gives the access back deletes its tombstone.

use std::collections::BTreeSet;
use std::fmt;

use chancery_credential::{
    Audience, Conditions, Grant, GrantSetName, KeyThumbprint, SecretHash, SpiffeId, Subject,
};

use crate::agent::{AgentSpec, is_covered, unlimited_last};
use crate::audience::token_rules::TokenRules;
use crate::bounds::{MAX_REMOVED_ACCESS, TOMBSTONE_MS};
use crate::budget::BudgetKey;
use crate::command::Command;
use crate::command::stamped::Actor;
use crate::connection::Connection;
use crate::state::State;
use crate::state::encoding::canonical_hash;
use crate::state::row::{Row, RowKey, Table};
use crate::suspension::link::Linked;
use crate::transition::Transition;

/// One part of the access that an object in the registry gives.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// The registration of an agent, a service or a gateway.
    Registration {
        /// When it expires, in seconds since the Unix epoch; `u64::MAX`: never.
        until: u64,
    },
    /// An agent's mints per second; `u64::MAX`: no limit.
    Rate(u64),
    /// What a budget allows in each period; `u64::MAX`: there is no budget.
    Spending(u64),
    /// A key, whoever has it.
    Key(KeyThumbprint),
    /// One scope or tool rule of a grant.
    Grant(Grant),
    /// An agent's membership of a grant set.
    GrantSet(GrantSetName),
    /// An agent gets tokens without a person.
    WithoutPerson,
    /// An agent may act for every tenant.
    AnyTenant,
    /// A service may check this audience's tokens.
    Audience(Audience),
    /// This agent may check an audience's tokens.
    AudienceAgent(SpiffeId),
    /// An audience's onward rule, as text.
    Onward(String),
    /// A connection's sealed secret, by its hash.
    Secret(SecretHash),
}

/// Describes the access for an operator, as in "the key …".
impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Registration { .. } => f.write_str("the registration"),
            Self::Rate(_) => f.write_str("a higher rate limit"),
            Self::Spending(_) => f.write_str("a higher limit"),
            Self::Key(key) => write!(f, "the key {key}"),
            Self::Grant(grant) => {
                write!(f, "the grant for {}", grant.audience)?;
                (grant.scopes.iter()).try_for_each(|scope| write!(f, " {scope}"))?;
                let mut rules = grant.conditions().tool_calls.iter();
                rules.try_for_each(|rule| write!(f, " {}", rule.tool))
            }
            Self::GrantSet(name) => write!(f, "the grant set {name}"),
            Self::WithoutPerson => {
                f.write_str("the agent's own tokens, which `--people-only` forbade")
            }
            Self::AnyTenant => f.write_str("access to every tenant"),
            Self::Audience(audience) => write!(f, "the audience {audience}"),
            Self::AudienceAgent(id) => write!(f, "the agent {id}"),
            Self::Onward(rule) => write!(f, "the onward rule {rule}"),
            Self::Secret(_) => f.write_str("a previous secret"),
        }
    }
}

/// An object that files can define.
pub(crate) struct Object {
    stored_at: StorageKey,
    name: String,
}

/// Where an object is stored. A budget's row has a number that only the state knows.
enum StorageKey {
    Row(RowKey),
    Budget(BudgetKey),
}

impl Object {
    fn new(row: RowKey, name: impl fmt::Display) -> Self {
        let (stored_at, name) = (StorageKey::Row(row), name.to_string());
        Self { stored_at, name }
    }

    /// The objects that a command adds, changes or removes.
    fn changed_by(command: &Command) -> Vec<Self> {
        let agent = |id: &SpiffeId| Self::new(RowKey::Agent(id.clone()), id);
        let service = |name: &chancery_credential::PrincipalName| {
            Self::new(RowKey::Service(name.clone()), name)
        };
        vec![match command {
            Command::RegisterAgents(specs) => {
                return specs.iter().map(|spec| agent(&spec.id)).collect();
            }
            Command::RegisterAgent(spec) | Command::UpdateAgent { spec, .. } => agent(&spec.id),
            Command::RemoveAgent(id) => agent(id),
            Command::PutGrantSet { name, .. } | Command::RemoveGrantSet(name) => {
                Self::new(RowKey::GrantSet(name.clone()), name)
            }
            Command::AddService(spec) => service(&spec.name),
            Command::UpdateService(change) => service(&change.name),
            Command::PutGateway(spec) => service(&spec.name),
            Command::RemoveService(name) | Command::RemoveGateway(name) => service(name),
            Command::PutAudience { audience, .. } | Command::RemoveAudience(audience) => {
                Self::new(RowKey::Audience(audience.clone()), audience)
            }
            Command::PutConnection { connection, .. } => {
                let name = &connection.spec.name;
                Self::new(RowKey::Connection(name.clone()), name)
            }
            Command::PutBudget { key, .. } | Command::RemoveBudget(key) => Self {
                stored_at: StorageKey::Budget(key.clone()),
                name: key.to_string(),
            },
            _ => return Vec::new(),
        }]
    }

    /// What the object gives now.
    fn access(&self, state: &State) -> BTreeSet<Access> {
        let row = match &self.stored_at {
            StorageKey::Row(row) => state.row(row),
            StorageKey::Budget(key) => {
                let limit = state.budget(key).map_or(u64::MAX, |it| it.ledger.limit);
                return [Access::Spending(limit)].into();
            }
        };
        match row {
            Some(Row::Agent(agent)) => of_agent(&agent),
            Some(Row::GrantSet(set)) => of_grants(&set.grants).collect(),
            Some(Row::Service(service)) => of_service(&service.keys, &service.audiences),
            Some(Row::Audience(record)) => {
                of_audience(record.agent.as_ref().map(|it| &it.id), &record.token_rules)
            }
            Some(Row::Connection(record)) => record.current.iter().flat_map(secret_of).collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Ignores the conditions of a grant, the expiry of a registration and the value of a limit, so
    /// that the files cannot pass it by differing in those.
    fn tombstone_of(&self, access: &Access) -> Linked {
        Linked::RemovedAccess(canonical_hash(|out| {
            if !matches!(access, Access::Key(_)) {
                out.u8(match &self.stored_at {
                    StorageKey::Row(row) => row.table(),
                    StorageKey::Budget(_) => Table::Budget,
                } as u8);
                out.text(&self.name);
            }
            match access {
                Access::Registration { .. } => out.u8(1),
                Access::Key(key) => out.keys(&[*key]),
                Access::Grant(grant) => {
                    out.display(&grant.audience);
                    match grant.conditions().tool_calls.first() {
                        Some(rule) => out.display(&rule.tool),
                        None => out.list(&grant.scopes, |out, scope| out.display(scope)),
                    }
                }
                Access::GrantSet(name) => out.text(name.as_str()),
                Access::WithoutPerson => out.u8(2),
                Access::AnyTenant => out.u8(3),
                Access::Rate(_) | Access::Spending(_) => out.u8(4),
                Access::Audience(audience) => out.display(audience),
                Access::AudienceAgent(id) => out.text(id.as_str()),
                Access::Onward(rule) => out.text(rule),
                Access::Secret(hash) => out.fixed(hash.as_bytes()),
            }
        }))
    }
}

/// The access that a command gives its one object.
fn requested_by(command: &Command) -> BTreeSet<Access> {
    match command {
        Command::RegisterAgent(spec) | Command::UpdateAgent { spec, .. } => of_agent(spec),
        Command::PutGrantSet { grants, .. } => of_grants(grants).collect(),
        Command::AddService(spec) => of_service(&spec.keys, &spec.audiences),
        Command::UpdateService(change) => {
            let audiences = change.audiences.as_deref().unwrap_or_default();
            of_service(&change.keys.added, audiences)
        }
        Command::PutGateway(spec) => of_service(&spec.keys, &[]),
        Command::PutAudience {
            agent, token_rules, ..
        } => of_audience(agent.as_ref().and_then(Option::as_ref), token_rules),
        Command::PutConnection { connection, .. } => secret_of(connection).into_iter().collect(),
        Command::PutBudget { limit, .. } => [Access::Spending(*limit)].into(),
        Command::RemoveBudget(_) => [Access::Spending(u64::MAX)].into(),
        _ => BTreeSet::new(),
    }
}

fn of_agent(agent: &AgentSpec) -> BTreeSet<Access> {
    let terms = &agent.terms;
    let until = unlimited_last(agent.expires_at);
    let rate = Access::Rate(unlimited_last(terms.limits.rate.into()));
    let mut access = BTreeSet::from([Access::Registration { until }, rate]);
    access.extend(agent.keys.iter().copied().map(Access::Key));
    access.extend(of_grants(&terms.grants));
    access.extend(terms.grant_sets.iter().cloned().map(Access::GrantSet));
    access.extend((!terms.limits.people_only).then_some(Access::WithoutPerson));
    access.extend(terms.limits.any_tenant.then_some(Access::AnyTenant));
    access
}

fn of_service(keys: &[KeyThumbprint], audiences: &[Audience]) -> BTreeSet<Access> {
    let keys = keys.iter().copied().map(Access::Key);
    let audiences = audiences.iter().cloned().map(Access::Audience);
    keys.chain(audiences)
        .chain([Access::Registration { until: u64::MAX }])
        .collect()
}

fn of_audience(agent: Option<&SpiffeId>, rules: &TokenRules) -> BTreeSet<Access> {
    let onward = rules.onward().iter();
    let onward = onward.map(|rule| Access::Onward(rule.to_string()));
    onward
        .chain(agent.cloned().map(Access::AudienceAgent))
        .collect()
}

fn secret_of(connection: &Connection) -> Option<Access> {
    let secret = connection.secret.as_ref()?;
    let hash = canonical_hash(|out| out.bytes(&secret.ciphertext));
    Some(Access::Secret(hash))
}

/// Splits grants by tool rule, or else by scope. A removed scope is then recognized even after the
/// files have added another one to its grant.
fn of_grants(grants: &[Grant]) -> impl Iterator<Item = Access> {
    let parts = grants.iter().flat_map(|grant| {
        let part = |scopes: &[_], tool_calls: &[_]| {
            let conditions = Conditions {
                tool_calls: tool_calls.into(),
                ..*grant.conditions()
            };
            Grant {
                audience: grant.audience.clone(),
                scopes: scopes.to_vec(),
                limited: conditions.boxed(),
                ..*grant
            }
        };
        match (&*grant.scopes, &*grant.conditions().tool_calls) {
            ([], []) => vec![part(&[], &[])],
            (scopes, []) => scopes.chunks(1).map(|scope| part(scope, &[])).collect(),
            (scopes, rules) => rules.chunks(1).map(|rule| part(scopes, rule)).collect(),
        }
    });
    parts.map(Access::Grant)
}

impl State {
    /// The parts of `access` that `other` does not give.
    fn access_beyond(&self, access: &BTreeSet<Access>, other: &BTreeSet<Access>) -> Vec<Access> {
        let grants = other.iter().filter_map(|it| match it {
            Access::Grant(grant) => Some(grant.clone()),
            _ => None,
        });
        let grants: Vec<_> = grants.collect();
        let has_at_least = |it: &Access, most: Access| other.range(it..=&most).next().is_some();
        let is_given = |it: &Access| match it {
            Access::Grant(grant) => is_covered(grant, &grants, self),
            Access::Registration { .. } => {
                has_at_least(it, Access::Registration { until: u64::MAX })
            }
            Access::Rate(_) => has_at_least(it, Access::Rate(u64::MAX)),
            Access::Spending(_) => has_at_least(it, Access::Spending(u64::MAX)),
            _ => false,
        };
        let beyond = access.difference(other).filter(|it| !is_given(it));
        beyond.cloned().collect()
    }

    /// The access that a command for one object would give back, after an operator's command that was
    /// not from files took it away.
    #[must_use]
    pub fn access_restored_by(&self, command: &Command) -> Vec<Access> {
        let object = Object::changed_by(command).pop();
        let Some(object) = object.filter(|_| !self.tables.removed_access.is_empty()) else {
            return Vec::new();
        };
        let present = object.access(self);
        let mut added = self.access_beyond(&requested_by(command), &present);
        added.retain(|it| self.links_to(&object.tombstone_of(it)).next().is_some());
        // A removed registration stands for all of its parts, except keys, which may be stolen.
        if present.is_empty() && matches!(added.first(), Some(Access::Registration { .. })) {
            added.retain(|it| matches!(it, Access::Registration { .. } | Access::Key(_)));
        }
        added
    }
}

impl Transition<'_> {
    /// What the objects of an operator's command give before it is carried out.
    pub(crate) fn access_before(&self, command: &Command) -> Vec<(Object, BTreeSet<Access>)> {
        if !self.state.ends_dependants() || !matches!(self.actor, Actor::Operator(_)) {
            return Vec::new();
        }
        let with_access = |object: Object| {
            let access = object.access(&self.state);
            (object, access)
        };
        let objects = Object::changed_by(command).into_iter();
        objects.map(with_access).collect()
    }

    /// Writes a tombstone for what each object has lost since [`Self::access_before`], and deletes
    /// those of what it has gained.
    pub(crate) fn record_removed_access(&mut self, objects: Vec<(Object, BTreeSet<Access>)>) {
        for (object, before) in objects {
            if before.is_empty() && self.state.tables.removed_access.is_empty() {
                continue;
            }
            let after = object.access(&self.state);
            for gained in self.state.access_beyond(&after, &before) {
                self.unlink(Subject::Everything, object.tombstone_of(&gained));
            }
            if self.is_from_files {
                continue;
            }
            for lost in self.state.access_beyond(&before, &after) {
                self.link_for(
                    Subject::Everything,
                    object.tombstone_of(&lost),
                    TOMBSTONE_MS,
                );
                let all = &self.state.tables.removed_access;
                if let Some(&(_, oldest)) = all.first().filter(|_| all.len() > MAX_REMOVED_ACCESS) {
                    self.unlink(Subject::Everything, Linked::RemovedAccess(oldest));
                }
            }
        }
    }
}
