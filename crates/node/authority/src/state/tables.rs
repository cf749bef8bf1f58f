//! The tables in memory. Every change of any of them goes through `put` and
//! `erase`, which keep the indexes and the sums in step. Only `loader` stores
//! agents and their keys itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use chancery_credential::{
    Audience, ConnectionName, Grant, GrantSetName, InstanceNumber, KeyThumbprint, NodeNumber,
    OwnerName, PrincipalName, Revision, SecretHash, SigningKeyNumber, SpiffeId, Subject, TokenId,
    TrustDomain,
};

use crate::agent::{AgentRecord, AgentTerms};
use crate::audience::AudienceRecord;
use crate::budget::{BudgetKey, BudgetRecord, BudgetSubject, PriceList};
use crate::cluster::{ClockRecord, MetaRecord, VersionRecord, WallClockRecord};
use crate::command::idempotency::{RequestKey, RequestRecord};
use crate::command::stamped::Actor;
use crate::connection::ConnectionRecord;
use crate::finding::FindingRecord;
use crate::held_call::HeldCallRecord;
use crate::identity_provider::source::RuleInstances;
use crate::identity_provider::{IdentityProviderRecord, ProviderTokenRecord};
use crate::instance::{EnrolmentRecord, InstanceRecord};
use crate::node::NodeRecord;
use crate::pending_change::PendingRecord;
use crate::person::{LoginRecord, PersonRecord};
use crate::pool::PoolRecord;
use crate::principal::operator::OperatorRecord;
use crate::principal::owner_and_grant_set::{GrantSetRecord, OwnerRecord};
use crate::principal::service::ServiceRecord;
use crate::public_key::PublicKeyRecord;
use crate::settings::Settings;
use crate::signing_key::{EpochRecord, SigningKeyRecord};
use crate::state::digest::RowSetHash;
use crate::state::key_holders::{Holder, KeyHolders};
use crate::state::row::{Row, RowKey, Table};
use crate::suspension::SuspensionRecord;
use crate::suspension::link::{Link, Linked};
use crate::trust_domain::TrustDomainRecord;
use crate::workload_ca::{IssuingCaRecord, WorkloadRootRecord};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tables {
    pub(crate) clock: Option<ClockRecord>,
    pub(crate) meta: Option<MetaRecord>,
    pub(crate) settings: Option<Arc<Settings>>,
    pub(crate) epoch: Option<EpochRecord>,
    pub(crate) agents: BTreeMap<SpiffeId, Arc<AgentRecord>>,
    pub(crate) owners: BTreeMap<OwnerName, Arc<OwnerRecord>>,
    pub(crate) grant_sets: BTreeMap<GrantSetName, Arc<GrantSetRecord>>,
    pub(crate) operators: BTreeMap<PrincipalName, Arc<OperatorRecord>>,
    pub(crate) services: BTreeMap<PrincipalName, Arc<ServiceRecord>>,
    pub(crate) nodes: BTreeMap<NodeNumber, Arc<NodeRecord>>,
    pub(crate) signing_keys: BTreeMap<SigningKeyNumber, Arc<SigningKeyRecord>>,
    pub(crate) suspensions: BTreeMap<Subject, SuspensionRecord>,
    pub(crate) watermarks: BTreeMap<Subject, Revision>,
    /// The ids of revoked tokens, by signing key, each with the revision of its revocation. No map is
    /// empty.
    pub(crate) revoked: BTreeMap<SigningKeyNumber, BTreeMap<TokenId, Option<Revision>>>,
    pub(crate) requests: BTreeMap<RequestKey, Arc<RequestRecord>>,
    pub(crate) version: Option<VersionRecord>,
    pub(crate) wall_clock: Option<Arc<WallClockRecord>>,
    pub(crate) instances: BTreeMap<InstanceNumber, Arc<InstanceRecord>>,
    pub(crate) enrolments: BTreeMap<SecretHash, Arc<EnrolmentRecord>>,
    pub(crate) audiences: BTreeMap<Audience, Arc<AudienceRecord>>,
    pub(crate) identity_providers: BTreeMap<PrincipalName, Arc<IdentityProviderRecord>>,
    pub(crate) provider_tokens: BTreeMap<SecretHash, Arc<ProviderTokenRecord>>,
    pub(crate) issuing_cas: BTreeMap<NodeNumber, Arc<IssuingCaRecord>>,
    pub(crate) workload_root: Option<Arc<WorkloadRootRecord>>,
    pub(crate) public_keys: BTreeMap<KeyThumbprint, Arc<PublicKeyRecord>>,
    pub(crate) trust_domains: BTreeMap<TrustDomain, Arc<TrustDomainRecord>>,
    pub(crate) findings: BTreeMap<Revision, Arc<FindingRecord>>,
    pub(crate) pending: BTreeMap<Revision, Arc<PendingRecord>>,
    /// All links, each with its expiry as log time in milliseconds; 0: never.
    pub(crate) links: BTreeMap<Link, u64>,
    pub(crate) previous_identity_providers: BTreeMap<Revision, Arc<IdentityProviderRecord>>,
    pub(crate) connections: BTreeMap<ConnectionName, Arc<ConnectionRecord>>,
    pub(crate) budgets: BTreeMap<Revision, Arc<BudgetRecord>>,
    pub(crate) prices: BTreeMap<ConnectionName, Arc<PriceList>>,
    pub(crate) logins: BTreeMap<KeyThumbprint, Arc<LoginRecord>>,
    pub(crate) person_budgets: BTreeMap<(Revision, BudgetSubject), Arc<BudgetRecord>>,
    pub(crate) held_calls: BTreeMap<Revision, Arc<HeldCallRecord>>,
    pub(crate) people: BTreeMap<SecretHash, Arc<PersonRecord>>,
    pub(crate) pools: BTreeMap<PrincipalName, Arc<PoolRecord>>,
    /// Index: maps each person's name to the identity provider account that it is bound to.
    pub(crate) name_accounts: BTreeMap<SpiffeId, SecretHash>,
    /// Index: maps the hash of an account's stable claim, such as `oid`, to the key of its record.
    pub(crate) alias_accounts: BTreeMap<SecretHash, SecretHash>,
    /// Index: maps a new name that an identity provider has given a person to the accounts that
    /// were renamed to it. No set is empty.
    pub(crate) renamed_accounts: BTreeMap<SpiffeId, BTreeSet<SecretHash>>,
    /// Index: for each person or operator (see `State::key_owner`), their logins and the instances
    /// that can read their keys. Never an empty set.
    pub(crate) owner_rows: BTreeMap<SecretHash, BTreeSet<RowKey>>,
    /// Index: the login keys of each person, and the instances and enrolment secrets of each person's
    /// and operator's interactive runs. Never an empty set.
    pub(crate) actor_rows: BTreeMap<Actor, BTreeSet<RowKey>>,
    /// Index: people's usage of budgets, ordered by the end of its period.
    pub(crate) person_budget_ends: BTreeSet<(u64, RowKey)>,
    /// Index: the held calls whose token names a subject. Never an empty set.
    pub(crate) call_subjects: BTreeMap<Subject, BTreeSet<Revision>>,
    /// Index: the id of each budget.
    pub(crate) budget_ids: BTreeMap<BudgetKey, Revision>,
    /// Index: the rows of `services` that are gateways.
    pub(crate) gateways: BTreeSet<PrincipalName>,
    /// Index: how many agents and grant sets have a grant that opens a connection of this name,
    /// whether it exists or not. Never 0.
    pub(crate) connection_holders: BTreeMap<String, u64>,
    /// Index: the subjects that are linked to each target. Never an empty set.
    pub(crate) link_subjects: BTreeMap<Linked, BTreeSet<Subject>>,
    /// Index: the principal or node of each key. Exactly the keys of the principals' and the nodes'
    /// records.
    pub(crate) keys: KeyHolders,
    /// Index: the watermarks by revision. Never an empty set.
    pub(crate) watermark_at: BTreeMap<Revision, BTreeSet<Subject>>,
    /// Index: the revoked tokens by the revision of their revocation. A command revokes one token.
    pub(crate) revoked_at: BTreeMap<Revision, TokenId>,
    /// Index: the registrations that expire, ordered by expiry in seconds since the Unix epoch.
    pub(crate) ends: BTreeSet<(u64, Holder)>,
    /// Index: the instances, enrolment secrets, identity providers' tokens, links and held calls,
    /// ordered by the log time at which they end.
    pub(crate) log_time_ends: BTreeSet<(u64, RowKey)>,
    /// Index: the instances of each agent.
    pub(crate) agent_instances: BTreeSet<(SpiffeId, InstanceNumber)>,
    /// Index: the instances of each pod or job. Never an empty set.
    pub(crate) workload_instances: BTreeMap<SecretHash, BTreeSet<InstanceNumber>>,
    /// Index: the agents that were created from each template, which may have been removed since.
    /// Never an empty set.
    pub(crate) derived_from: BTreeMap<SpiffeId, BTreeSet<SpiffeId>>,
    /// Index: the hashes of the identity providers' rules that enrol instances.
    pub(crate) enrolment_rules: BTreeSet<SecretHash>,
    /// Index: the instances of each such rule, which may have been removed since. Never an empty
    /// map.
    pub(crate) rule_instances: BTreeMap<SecretHash, RuleInstances>,
    /// Index: the identity providers' instances from before version 27, which name no rule.
    pub(crate) older_instances: BTreeSet<InstanceNumber>,
    /// Index: the tombstones of removed access, ordered by the log time at which they end.
    pub(crate) removed_access: BTreeSet<(u64, SecretHash)>,
    /// Index: the unused enrolment secrets of each agent.
    pub(crate) agent_enrolments: BTreeSet<(SpiffeId, SecretHash)>,
    /// Index: how many agents refer to a grant set. Never 0.
    pub(crate) agents_under: BTreeMap<GrantSetName, u64>,
    /// Index: how many agents are in both of two grant sets, the lesser name first. Never 0.
    pub(crate) set_pairs: BTreeMap<(GrantSetName, GrantSetName), u64>,
    /// Index: how many agents have the same terms. Never 0.
    pub(crate) agents_with_terms: BTreeMap<Arc<AgentTerms>, u64>,
    /// The hash of each table except the clock, for the state digest.
    pub(crate) hashes: TableHashes,
}

/// One hash for each table. Arrays of this length do not implement `Default`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableHashes([RowSetHash; Table::ALL.len()]);

impl Default for TableHashes {
    fn default() -> Self {
        Self([RowSetHash::default(); Table::ALL.len()])
    }
}

impl Tables {
    /// Writes a row, in place of the one with the same key if there is one.
    pub(crate) fn put(&mut self, row: Row) {
        let key = row.key();
        if let Some(previous) = self.row(&key) {
            self.sum(key.table(), |sum| sum.subtract(&previous));
            self.unindex(&previous);
        }
        let row = self.count_in(row);
        for (key, holder) in held_keys(&row) {
            self.keys.insert(key, holder);
        }
        self.insert(row);
    }

    /// Adds a new row to its table's hash and to every index except the key index. Returns the row
    /// to store.
    pub(crate) fn count_in(&mut self, row: Row) -> Row {
        self.sum(row.key().table(), |sum| sum.add(&row));
        let row = self.with_shared_terms(row);
        self.index(&row);
        row
    }

    /// Interns an agent row's terms, so that agents with equal terms share one allocation.
    fn with_shared_terms(&self, mut row: Row) -> Row {
        if let Row::Agent(agent) = &mut row
            && let Some((terms, _)) = self.agents_with_terms.get_key_value(&agent.terms)
            && !Arc::ptr_eq(terms, &agent.terms)
        {
            Arc::make_mut(agent).spec.terms = Arc::clone(terms);
        }
        row
    }

    /// Deletes a row, if it is there.
    pub(crate) fn erase(&mut self, key: &RowKey) {
        if let Some(previous) = self.row(key) {
            self.sum(key.table(), |sum| sum.subtract(&previous));
            self.unindex(&previous);
            self.remove(key);
        }
    }

    pub(crate) fn row(&self, key: &RowKey) -> Option<Row> {
        match key {
            RowKey::Clock => self.clock.map(Row::Clock),
            RowKey::Meta => self.meta.map(Row::Meta),
            RowKey::Settings => self.settings.clone().map(Row::Settings),
            RowKey::Epoch => self.epoch.map(Row::Epoch),
            RowKey::Agent(id) => self.agents.get(id).cloned().map(Row::Agent),
            RowKey::Owner(name) => self.owners.get(name).cloned().map(Row::Owner),
            RowKey::GrantSet(name) => self.grant_sets.get(name).cloned().map(Row::GrantSet),
            RowKey::Operator(name) => self.operators.get(name).cloned().map(Row::Operator),
            RowKey::Service(name) => self.services.get(name).cloned().map(Row::Service),
            RowKey::Node(number) => self.nodes.get(number).cloned().map(Row::Node),
            RowKey::SigningKey(number) => {
                self.signing_keys.get(number).cloned().map(Row::SigningKey)
            }
            RowKey::Suspension(subject) => self
                .suspensions
                .get(subject)
                .map(|record| Row::Suspension(subject.clone(), record.clone())),
            RowKey::Watermark(subject) => self
                .watermarks
                .get(subject)
                .map(|revision| Row::Watermark(subject.clone(), *revision)),
            RowKey::RevokedToken(token) => Some(Row::RevokedToken(
                *token,
                *self.revoked.get(&token.issuer())?.get(token)?,
            )),
            RowKey::Request(key) => self
                .requests
                .get(key)
                .map(|record| Row::Request(key.clone(), Arc::clone(record))),
            RowKey::Version => self.version.map(Row::Version),
            RowKey::WallClock => self.wall_clock.clone().map(Row::WallClock),
            RowKey::Instance(number) => self.instances.get(number).cloned().map(Row::Instance),
            RowKey::Enrolment(secret) => self.enrolments.get(secret).cloned().map(Row::Enrolment),
            RowKey::Audience(name) => self.audiences.get(name).cloned().map(Row::Audience),
            RowKey::IssuingCa(node) => self.issuing_cas.get(node).cloned().map(Row::IssuingCa),
            RowKey::Finding(number) => self.findings.get(number).cloned().map(Row::Finding),
            RowKey::Pending(number) => self.pending.get(number).cloned().map(Row::Pending),
            RowKey::Link(link) => (self.links.get(link)).map(|ends| Row::Link(link.clone(), *ends)),
            RowKey::PreviousIdentityProvider(at) => {
                (self.previous_identity_providers.get(at).cloned())
                    .map(Row::PreviousIdentityProvider)
            }
            RowKey::Connection(name) => self.connections.get(name).cloned().map(Row::Connection),
            RowKey::Budget(id) => self.budgets.get(id).cloned().map(Row::Budget),
            RowKey::Prices(name) => self.prices.get(name).cloned().map(Row::Prices),
            RowKey::Login(key) => self.logins.get(key).cloned().map(Row::Login),
            RowKey::PersonBudget(key) => {
                self.person_budgets.get(key).cloned().map(Row::PersonBudget)
            }
            RowKey::HeldCall(number) => self.held_calls.get(number).cloned().map(Row::HeldCall),
            RowKey::Person(account) => self.people.get(account).cloned().map(Row::Person),
            RowKey::Pool(name) => self.pools.get(name).cloned().map(Row::Pool),
            RowKey::WorkloadRoot => self.workload_root.clone().map(Row::WorkloadRoot),
            RowKey::PublicKey(key) => self.public_keys.get(key).cloned().map(Row::PublicKey),
            RowKey::TrustDomain(name) => {
                self.trust_domains.get(name).cloned().map(Row::TrustDomain)
            }
            RowKey::IdentityProvider(name) => self
                .identity_providers
                .get(name)
                .cloned()
                .map(Row::IdentityProvider),
            RowKey::ProviderToken(token) => {
                (self.provider_tokens.get(token).cloned()).map(Row::ProviderToken)
            }
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> + '_ {
        let single = self
            .clock
            .map(Row::Clock)
            .into_iter()
            .chain(self.meta.map(Row::Meta))
            .chain(self.settings.clone().map(Row::Settings))
            .chain(self.epoch.map(Row::Epoch));
        let registry = (self.agents.values().cloned().map(Row::Agent))
            .chain(self.owners.values().cloned().map(Row::Owner))
            .chain(self.grant_sets.values().cloned().map(Row::GrantSet))
            .chain(self.operators.values().cloned().map(Row::Operator))
            .chain(self.services.values().cloned().map(Row::Service))
            .chain(self.nodes.values().cloned().map(Row::Node))
            .chain(self.signing_keys.values().cloned().map(Row::SigningKey));
        let suspensions = (self.suspensions.iter())
            .map(|(subject, record)| Row::Suspension(subject.clone(), record.clone()));
        let watermarks = (self.watermarks.iter())
            .map(|(subject, revision)| Row::Watermark(subject.clone(), *revision));
        let revoked =
            (self.revoked.values().flatten()).map(|(token, at)| Row::RevokedToken(*token, *at));
        let requests = (self.requests.iter())
            .map(|(key, record)| Row::Request(key.clone(), Arc::clone(record)));
        single
            .chain(registry)
            .chain(suspensions)
            .chain(watermarks)
            .chain(revoked)
            .chain(requests)
            .chain(self.version.map(Row::Version))
            .chain(self.wall_clock.clone().map(Row::WallClock))
            .chain(self.instances.values().cloned().map(Row::Instance))
            .chain(self.enrolments.values().cloned().map(Row::Enrolment))
            .chain(self.audiences.values().cloned().map(Row::Audience))
            .chain(
                self.identity_providers
                    .values()
                    .cloned()
                    .map(Row::IdentityProvider),
            )
            .chain((self.provider_tokens.values().cloned()).map(Row::ProviderToken))
            .chain(self.issuing_cas.values().cloned().map(Row::IssuingCa))
            .chain(self.workload_root.clone().map(Row::WorkloadRoot))
            .chain(self.public_keys.values().cloned().map(Row::PublicKey))
            .chain(self.trust_domains.values().cloned().map(Row::TrustDomain))
            .chain(self.findings.values().cloned().map(Row::Finding))
            .chain(self.pending.values().cloned().map(Row::Pending))
            .chain((self.links.iter()).map(|(link, ends)| Row::Link(Box::new(link.clone()), *ends)))
            .chain(
                (self.previous_identity_providers.values().cloned())
                    .map(Row::PreviousIdentityProvider),
            )
            .chain(self.connections.values().cloned().map(Row::Connection))
            .chain(self.budgets.values().cloned().map(Row::Budget))
            .chain(self.prices.values().cloned().map(Row::Prices))
            .chain(self.logins.values().cloned().map(Row::Login))
            .chain(self.person_budgets.values().cloned().map(Row::PersonBudget))
            .chain(self.held_calls.values().cloned().map(Row::HeldCall))
            .chain(self.people.values().cloned().map(Row::Person))
            .chain(self.pools.values().cloned().map(Row::Pool))
    }

    pub(crate) fn row_count(&self) -> usize {
        let single = [
            self.clock.is_some(),
            self.meta.is_some(),
            self.settings.is_some(),
            self.epoch.is_some(),
            self.version.is_some(),
            self.wall_clock.is_some(),
            self.workload_root.is_some(),
        ];
        let single = single.into_iter().filter(|there| *there).count();
        single
            + self.agents.len()
            + self.owners.len()
            + self.grant_sets.len()
            + self.operators.len()
            + self.services.len()
            + self.nodes.len()
            + self.signing_keys.len()
            + self.suspensions.len()
            + self.watermarks.len()
            + self.revoked.values().map(BTreeMap::len).sum::<usize>()
            + self.requests.len()
            + self.instances.len()
            + self.enrolments.len()
            + self.audiences.len()
            + self.identity_providers.len()
            + self.provider_tokens.len()
            + self.issuing_cas.len()
            + self.public_keys.len()
            + self.trust_domains.len()
            + self.findings.len()
            + self.pending.len()
            + self.links.len()
            + self.previous_identity_providers.len()
            + self.connections.len()
            + self.budgets.len()
            + self.prices.len()
            + self.logins.len()
            + self.person_budgets.len()
            + self.held_calls.len()
            + self.people.len()
            + self.pools.len()
    }

    pub(crate) fn is_revoked(&self, token: &TokenId) -> bool {
        self.revoked
            .get(&token.issuer())
            .is_some_and(|tokens| tokens.contains_key(token))
    }

    /// The registrations that have expired by `now_s`, the earliest first.
    pub(crate) fn ended(&self, now_s: u64) -> impl Iterator<Item = &Holder> {
        let ended = self.ends.iter().take_while(move |(at, _)| *at <= now_s);
        ended.map(|(_, holder)| holder)
    }

    /// The instances, enrolment secrets, provider tokens and links that have expired by log time
    /// `log_ms`, the earliest first.
    pub(crate) fn ended_by_log_time(&self, log_ms: u64) -> impl Iterator<Item = &RowKey> {
        let ended = (self.log_time_ends.iter()).take_while(move |(at, _)| *at <= log_ms);
        ended.map(|(_, key)| key)
    }

    /// The instances of an agent with a number above `after`.
    pub(crate) fn instances_of<'a>(
        &'a self,
        agent: &'a SpiffeId,
        after: InstanceNumber,
    ) -> impl Iterator<Item = &'a Arc<InstanceRecord>> {
        let from = (Bound::Excluded((agent.clone(), after)), Bound::Unbounded);
        let range = self.agent_instances.range(from);
        let own = range.take_while(move |(id, _)| id == agent);
        own.filter_map(|(_, number)| self.instances.get(number))
    }

    /// The rows of an actor in [`actor_rows`](Self::actor_rows).
    pub(crate) fn rows_of(&self, actor: &Actor) -> impl Iterator<Item = &RowKey> + use<'_> {
        self.actor_rows.get(actor).into_iter().flatten()
    }

    /// The unused enrolment secrets of an agent.
    pub(crate) fn enrolments_of<'a>(
        &'a self,
        agent: &'a SpiffeId,
    ) -> impl Iterator<Item = SecretHash> + 'a {
        let from = (agent.clone(), SecretHash::from_bytes([0; 32]));
        let own = (self.agent_enrolments.range(from..)).take_while(move |(id, _)| id == agent);
        own.map(|(_, secret)| *secret)
    }

    /// The hashes of the tables, in the order of [`Table::ALL`].
    pub(crate) fn hashes(&self) -> [RowSetHash; Table::ALL.len()] {
        let mut hashes = self.hashes.0;
        if let (Some(sum), Some(clock)) = (hashes.get_mut(sum_index(Table::Clock)), self.clock) {
            sum.add(&Row::Clock(clock));
        }
        hashes
    }

    fn insert(&mut self, row: Row) {
        match row {
            Row::Clock(record) => self.clock = Some(record),
            Row::Meta(record) => self.meta = Some(record),
            Row::Settings(record) => self.settings = Some(record),
            Row::Epoch(record) => self.epoch = Some(record),
            Row::Agent(record) => {
                self.agents.insert(record.id.clone(), record);
            }
            Row::Owner(record) => {
                self.owners.insert(record.name.clone(), record);
            }
            Row::GrantSet(record) => {
                self.grant_sets.insert(record.name.clone(), record);
            }
            Row::Operator(record) => {
                self.operators.insert(record.name.clone(), record);
            }
            Row::Service(record) => {
                self.services.insert(record.name.clone(), record);
            }
            Row::Node(record) => {
                self.nodes.insert(record.number, record);
            }
            Row::SigningKey(record) => {
                self.signing_keys.insert(record.number, record);
            }
            Row::Suspension(subject, record) => {
                self.suspensions.insert(subject, record);
            }
            Row::Watermark(subject, revision) => {
                self.watermarks.insert(subject, revision);
            }
            Row::RevokedToken(token, revoked_at) => {
                (self.revoked.entry(token.issuer()).or_default()).insert(token, revoked_at);
            }
            Row::Request(key, record) => {
                self.requests.insert(key, record);
            }
            Row::Version(record) => self.version = Some(record),
            Row::WallClock(record) => self.wall_clock = Some(record),
            Row::Instance(record) => {
                self.instances.insert(record.number, record);
            }
            Row::Enrolment(record) => {
                self.enrolments.insert(record.secret, record);
            }
            Row::Audience(record) => {
                self.audiences.insert(record.audience.clone(), record);
            }
            Row::IdentityProvider(record) => {
                self.identity_providers
                    .insert(record.spec.name.clone(), record);
            }
            Row::ProviderToken(record) => {
                self.provider_tokens.insert(record.token, record);
            }
            Row::IssuingCa(record) => {
                self.issuing_cas.insert(record.node, record);
            }
            Row::WorkloadRoot(record) => self.workload_root = Some(record),
            Row::PublicKey(record) => {
                self.public_keys.insert(record.key, record);
            }
            Row::TrustDomain(record) => {
                self.trust_domains.insert(record.spec.name.clone(), record);
            }
            Row::Finding(record) => {
                self.findings.insert(record.number, record);
            }
            Row::Pending(record) => {
                self.pending.insert(record.number, record);
            }
            Row::Link(link, ends_ms) => {
                self.links.insert(*link, ends_ms);
            }
            Row::PreviousIdentityProvider(record) => {
                self.previous_identity_providers
                    .insert(record.changed_at, record);
            }
            Row::Login(record) => {
                self.logins.insert(record.key, record);
            }
            Row::PersonBudget(record) => {
                self.person_budgets.insert(record.person_key(), record);
            }
            Row::HeldCall(record) => {
                self.held_calls.insert(record.number, record);
            }
            Row::Person(record) => {
                self.people.insert(record.account, record);
            }
            Row::Pool(record) => {
                self.pools.insert(record.name.clone(), record);
            }
            Row::Prices(list) => {
                self.prices.insert(list.connection.clone(), list);
            }
            Row::Budget(record) => {
                // A budget's key never changes.
                self.budget_ids.insert(record.key.clone(), record.id);
                self.budgets.insert(record.id, record);
            }
            Row::Connection(record) => {
                self.connections.insert(record.name.clone(), record);
            }
        }
    }

    fn remove(&mut self, key: &RowKey) {
        match key {
            RowKey::Clock => self.clock = None,
            RowKey::Meta => self.meta = None,
            RowKey::Settings => self.settings = None,
            RowKey::Epoch => self.epoch = None,
            RowKey::Agent(id) => {
                self.agents.remove(id);
            }
            RowKey::Owner(name) => {
                self.owners.remove(name);
            }
            RowKey::GrantSet(name) => {
                self.grant_sets.remove(name);
            }
            RowKey::Operator(name) => {
                self.operators.remove(name);
            }
            RowKey::Service(name) => {
                self.services.remove(name);
            }
            RowKey::Node(number) => {
                self.nodes.remove(number);
            }
            RowKey::SigningKey(number) => {
                self.signing_keys.remove(number);
            }
            RowKey::Suspension(subject) => {
                self.suspensions.remove(subject);
            }
            RowKey::Watermark(subject) => {
                self.watermarks.remove(subject);
            }
            RowKey::RevokedToken(token) => {
                let tokens = self.revoked.entry(token.issuer()).or_default();
                tokens.remove(token);
                if tokens.is_empty() {
                    self.revoked.remove(&token.issuer());
                }
            }
            RowKey::Request(key) => {
                self.requests.remove(key);
            }
            RowKey::Version => self.version = None,
            RowKey::WallClock => self.wall_clock = None,
            RowKey::Instance(number) => {
                self.instances.remove(number);
            }
            RowKey::Enrolment(secret) => {
                self.enrolments.remove(secret);
            }
            RowKey::Audience(name) => {
                self.audiences.remove(name);
            }
            RowKey::IdentityProvider(name) => {
                self.identity_providers.remove(name);
            }
            RowKey::ProviderToken(token) => {
                self.provider_tokens.remove(token);
            }
            RowKey::IssuingCa(node) => {
                self.issuing_cas.remove(node);
            }
            RowKey::WorkloadRoot => self.workload_root = None,
            RowKey::PublicKey(key) => {
                self.public_keys.remove(key);
            }
            RowKey::TrustDomain(name) => {
                self.trust_domains.remove(name);
            }
            RowKey::Finding(number) => {
                self.findings.remove(number);
            }
            RowKey::Pending(number) => {
                self.pending.remove(number);
            }
            RowKey::Link(link) => {
                self.links.remove(link);
            }
            RowKey::PreviousIdentityProvider(at) => {
                self.previous_identity_providers.remove(at);
            }
            RowKey::Login(key) => {
                self.logins.remove(key);
            }
            RowKey::PersonBudget(key) => {
                self.person_budgets.remove(key);
            }
            RowKey::HeldCall(number) => {
                self.held_calls.remove(number);
            }
            RowKey::Person(account) => {
                self.people.remove(account);
            }
            RowKey::Pool(name) => {
                self.pools.remove(name);
            }
            RowKey::Prices(name) => {
                self.prices.remove(name);
            }
            RowKey::Budget(id) => {
                if let Some(record) = self.budgets.remove(id) {
                    self.budget_ids.remove(&record.key);
                }
            }
            RowKey::Connection(name) => {
                self.connections.remove(name);
            }
        }
    }

    fn index(&mut self, row: &Row) {
        if let Some(actor) = actor_of(row) {
            self.actor_rows.entry(actor).or_default().insert(row.key());
        }
        for owner in key_owners(row) {
            self.owner_rows.entry(owner).or_default().insert(row.key());
        }
        if let Row::Person(person) = row {
            let names = person
                .names
                .iter()
                .map(|it| (it.id.clone(), person.account));
            self.name_accounts.extend(names);
            self.alias_accounts
                .extend(person.alias.map(|it| (it, person.account)));
            for name in person.renames() {
                let accounts = self.renamed_accounts.entry(name.latest.clone());
                accounts.or_default().insert(person.account);
            }
        }
        if let Row::PersonBudget(budget) = row {
            self.person_budget_ends
                .insert((budget.ledger.resets_ms, row.key()));
        }
        if let Row::HeldCall(call) = row {
            for subject in call.spec.subjects() {
                self.call_subjects
                    .entry(subject)
                    .or_default()
                    .insert(call.number);
            }
        }
        if let Row::Watermark(subject, revision) = row {
            (self.watermark_at.entry(*revision).or_default()).insert(subject.clone());
        }
        if let Row::RevokedToken(token, Some(revision)) = row {
            self.revoked_at.insert(*revision, *token);
        }
        if let Row::Link(link, ends_ms) = row {
            let subjects = self.link_subjects.entry(link.to.clone()).or_default();
            subjects.insert(link.subject.clone());
            if let Linked::RemovedAccess(hash) = link.to {
                self.removed_access.insert((*ends_ms, hash));
            }
        }
        if let Row::IdentityProvider(identity_provider) = row {
            let rules = identity_provider.spec.enrolment_rules();
            self.enrolment_rules.extend(rules.map(|(hash, _)| hash));
        }
        if let Row::Service(service) = row
            && service.is_gateway()
        {
            self.gateways.insert(service.name.clone());
        }
        self.ends.extend(end_of(row));
        for name in granted_connections(row) {
            increment(&mut self.connection_holders, &name);
        }
        self.log_time_ends.extend(log_time_end_of(row));
        if let Row::Agent(agent) = row {
            increment(&mut self.agents_with_terms, &agent.terms);
            for set in &agent.terms.grant_sets {
                increment(&mut self.agents_under, set);
                for lesser in agent.terms.grant_sets.iter().take_while(|it| *it != set) {
                    increment(&mut self.set_pairs, &(lesser.clone(), set.clone()));
                }
            }
            for template in &agent.templates {
                let derived = self.derived_from.entry(template.clone()).or_default();
                derived.insert(agent.id.clone());
            }
        }
        if let Row::Instance(instance) = row {
            let entry = (instance.agent.clone(), instance.number);
            self.agent_instances.insert(entry);
            if let Some(source) = &instance.source {
                for rule in &source.rules {
                    let groups = self.rule_instances.entry(*rule).or_default();
                    let group = groups.entry(source.covered_by.clone()).or_default();
                    group.insert(instance.number);
                }
            }
            if instance.provider_token.is_some() && instance.source.is_none() {
                self.older_instances.insert(instance.number);
            }
            if let Some(workload) = instance.workload.as_deref() {
                (self.workload_instances.entry(*workload).or_default()).insert(instance.number);
            }
        }
        if let Row::Enrolment(enrolment) = row {
            let entry = (enrolment.agent.clone(), enrolment.secret);
            self.agent_enrolments.insert(entry);
        }
    }

    fn unindex(&mut self, row: &Row) {
        if let Some(actor) = actor_of(row) {
            remove_from(&mut self.actor_rows, &actor, &row.key());
        }
        for owner in key_owners(row) {
            remove_from(&mut self.owner_rows, &owner, &row.key());
        }
        if let Row::Person(person) = row {
            if let Some(alias) = &person.alias {
                self.alias_accounts.remove(alias);
            }
            for name in &person.names {
                self.name_accounts.remove(&name.id);
                remove_from(&mut self.renamed_accounts, &name.latest, &person.account);
            }
        }
        if let Row::PersonBudget(budget) = row {
            self.person_budget_ends
                .remove(&(budget.ledger.resets_ms, row.key()));
        }
        if let Row::HeldCall(call) = row {
            for subject in call.spec.subjects() {
                remove_from(&mut self.call_subjects, &subject, &call.number);
            }
        }
        if let Row::Watermark(subject, revision) = row {
            remove_from(&mut self.watermark_at, revision, subject);
        }
        if let Row::RevokedToken(_, Some(revision)) = row {
            self.revoked_at.remove(revision);
        }
        if let Row::Link(link, ends_ms) = row {
            remove_from(&mut self.link_subjects, &link.to, &link.subject);
            if let Linked::RemovedAccess(hash) = link.to {
                self.removed_access.remove(&(*ends_ms, hash));
            }
        }
        if let Row::IdentityProvider(identity_provider) = row {
            for (hash, _) in identity_provider.spec.enrolment_rules() {
                self.enrolment_rules.remove(&hash);
            }
        }
        if let Row::Service(service) = row {
            self.gateways.remove(&service.name);
        }
        for name in granted_connections(row) {
            decrement(&mut self.connection_holders, &name);
        }
        if let Some(end) = end_of(row) {
            self.ends.remove(&end);
        }
        if let Some(end) = log_time_end_of(row) {
            self.log_time_ends.remove(&end);
        }
        for (key, _) in held_keys(row) {
            self.keys.remove(&key);
        }
        if let Row::Agent(agent) = row {
            decrement(&mut self.agents_with_terms, &agent.terms);
            for set in &agent.terms.grant_sets {
                decrement(&mut self.agents_under, set);
                for lesser in agent.terms.grant_sets.iter().take_while(|it| *it != set) {
                    decrement(&mut self.set_pairs, &(lesser.clone(), set.clone()));
                }
            }
            for template in &agent.templates {
                remove_from(&mut self.derived_from, template, &agent.id);
            }
        }
        if let Row::Instance(instance) = row {
            let entry = (instance.agent.clone(), instance.number);
            self.agent_instances.remove(&entry);
            if let Some(source) = &instance.source {
                for rule in &source.rules {
                    let groups = self.rule_instances.entry(*rule).or_default();
                    remove_from(groups, &source.covered_by, &instance.number);
                    if groups.is_empty() {
                        self.rule_instances.remove(rule);
                    }
                }
            }
            self.older_instances.remove(&instance.number);
            if let Some(workload) = instance.workload.as_deref() {
                remove_from(&mut self.workload_instances, workload, &instance.number);
            }
        }
        if let Row::Enrolment(enrolment) = row {
            let entry = (enrolment.agent.clone(), enrolment.secret);
            self.agent_enrolments.remove(&entry);
        }
    }

    /// Applies `change` to a table's hash. Skips the clock table, which changes several times with
    /// every entry: [`Self::hashes`] covers it on demand.
    fn sum(&mut self, table: Table, change: impl FnOnce(&mut RowSetHash)) {
        if table == Table::Clock {
            return;
        }
        if let Some(sum) = self.hashes.0.get_mut(sum_index(table)) {
            change(sum);
        }
    }
}

/// The index of a table in [`Table::ALL`].
const fn sum_index(table: Table) -> usize {
    (table as usize).saturating_sub(1)
}

/// When the registration in a row expires, and the principal; none if it has no expiry.
fn end_of(row: &Row) -> Option<(u64, Holder)> {
    let (at, holder) = match row {
        Row::Agent(agent) => (agent.expires_at, Holder::Agent(agent.id.clone())),
        Row::Operator(operator) => (operator.expires_at, Holder::Operator(operator.name.clone())),
        Row::Login(login) => (login.expires_at, Holder::Login(login.key)),
        _ => return None,
    };
    (at != 0).then_some((at, holder))
}

/// The person whose login key a row is, or whoever started its interactive run.
fn actor_of(row: &Row) -> Option<Actor> {
    match row {
        Row::Login(login) => Some(Actor::Person(login.person.id.clone())),
        Row::Instance(instance) => Some(instance.origin.as_ref()?.actor.clone()),
        Row::Enrolment(enrolment) => Some(enrolment.origin.as_ref()?.actor.clone()),
        _ => None,
    }
}

/// The keys under which `owner_rows` indexes a row: a login's account, or the people and operators
/// whose keys an instance can read.
fn key_owners(row: &Row) -> Vec<SecretHash> {
    match row {
        Row::Login(login) => vec![login.person.account],
        Row::Instance(instance) => instance.exposed_owners().collect(),
        _ => Vec::new(),
    }
}

/// The log time at which an instance, an enrolment secret, an identity provider's token, a link or a
/// held call ends.
fn log_time_end_of(row: &Row) -> Option<(u64, RowKey)> {
    match row {
        Row::Instance(instance) => Some((instance.ends_ms, row.key())),
        Row::Enrolment(enrolment) => Some((enrolment.ends_ms, row.key())),
        Row::ProviderToken(token) => Some((token.ends_ms, row.key())),
        Row::HeldCall(call) => Some((call.ends_ms, row.key())),
        Row::Link(_, ends_ms) if *ends_ms != 0 => Some((*ends_ms, row.key())),
        _ => None,
    }
}

/// The names of the connections that the grants in a row open.
fn granted_connections(row: &Row) -> BTreeSet<String> {
    let grants: &[Grant] = match row {
        Row::Agent(agent) => &agent.terms.grants,
        Row::GrantSet(set) => &set.grants,
        _ => &[],
    };
    let names = grants.iter().filter_map(Grant::connection_name);
    names.map(str::to_owned).collect()
}

/// The keys in a row, each with its principal or node.
pub(crate) fn held_keys(row: &Row) -> Vec<(KeyThumbprint, Holder)> {
    match row {
        Row::Agent(agent) => with_holder(&agent.keys, &Holder::Agent(agent.id.clone())),
        Row::Operator(operator) => {
            with_holder(&operator.keys, &Holder::Operator(operator.name.clone()))
        }
        Row::Service(service) => with_holder(&service.keys, &Holder::Service(service.name.clone())),
        Row::Node(node) => vec![(node.peer_key.thumbprint(), Holder::Node(node.number))],
        Row::Instance(instance) => vec![(instance.key, Holder::Instance(instance.number))],
        Row::Login(login) => vec![(login.key, Holder::Login(login.key))],
        _ => Vec::new(),
    }
}

fn increment<K: Ord + Clone>(index: &mut BTreeMap<K, u64>, key: &K) {
    if let Some(count) = index.get_mut(key) {
        *count = count.saturating_add(1);
    } else {
        index.insert(key.clone(), 1);
    }
}

fn decrement<K: Ord>(index: &mut BTreeMap<K, u64>, key: &K) {
    if let Some(count) = index.get_mut(key) {
        *count = count.saturating_sub(1);
        if *count == 0 {
            index.remove(key);
        }
    }
}

fn remove_from<K: Ord, V: Ord>(index: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if let Some(values) = index.get_mut(key) {
        values.remove(value);
        if values.is_empty() {
            index.remove(key);
        }
    }
}

fn with_holder(keys: &[KeyThumbprint], holder: &Holder) -> Vec<(KeyThumbprint, Holder)> {
    keys.iter().map(|key| (*key, holder.clone())).collect()
}
