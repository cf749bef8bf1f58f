//! The state that results from applying the Raft log.
//!
//! `tables` holds the records and their indexes. Storage sees each record as a `row`, and `loader`
//! rebuilds the state from rows. Nodes compare a `digest` of the rows' canonical `encoding`.
//! `validate` checks the invariants that the comments on record fields state, and `sweep` drops
//! obsolete rows.

mod digest;
pub(crate) mod encoding;
pub(crate) mod key_holders;
pub(crate) mod lists;
pub(crate) mod loader;
pub(crate) mod row;
mod sweep;
pub(crate) mod tables;
pub(crate) mod validate;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use crate::bounds::MIN_CLUSTER_VERSION;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use chancery_credential::{
    ClusterId, GrantSetName, KeyThumbprint, NodeNumber, OwnerName, PrincipalName, Revision,
    SigningKeyNumber, SpiffeId, Subject, TokenId,
};

use crate::agent::AgentRecord;
use crate::cluster::ClockRecord;
use crate::cluster::wall_clock::Now;
use crate::command::idempotency::request_horizon_ms;
use crate::node::NodeRecord;
use crate::principal::has_ended;
use crate::principal::operator::OperatorRecord;
use crate::principal::owner_and_grant_set::{GrantSetRecord, OwnerRecord};
use crate::principal::service::ServiceRecord;
use crate::settings::Settings;
use crate::signing_key::{EpochRecord, SigningKeyRecord};
use crate::state::key_holders::Holder;
use crate::state::row::{Row, RowKey, Table};
use crate::state::tables::{Tables, held_keys};
use crate::suspension::SuspensionRecord;

/// The replicated state. [`State::default`] is the state before the cluster was created.
///
/// It changes by [`apply`](Self::apply), [`advance`](Self::advance) and
/// [`load_row`](Self::load_row) only. Two states are equal when their rows are;
/// which rows wait to be written does not count.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub(crate) tables: Tables,
    changed: BTreeSet<RowKey>,
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.tables == other.tables
    }
}

impl Eq for State {}

/// Rows: how the state is written, streamed, loaded and compared.
impl State {
    /// The keys of the rows that changed since the last call, in order. Those that
    /// [`row`](Self::row) no longer finds are to be deleted.
    pub fn take_changed_rows(&mut self) -> Vec<RowKey> {
        std::mem::take(&mut self.changed).into_iter().collect()
    }

    /// A row as it is now.
    #[must_use]
    pub fn row(&self, key: &RowKey) -> Option<Row> {
        self.tables.row(key)
    }

    /// Every row, table by table, in order of their keys.
    pub fn rows(&self) -> impl Iterator<Item = Row> + '_ {
        self.tables.rows()
    }

    /// How many rows there are.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.tables.row_count()
    }

    /// Loads a row from disk or from a snapshot. All rows of a state, loaded in any order into a
    /// default one, make the same state. [`validate`](Self::validate) checks afterwards that they
    /// are consistent.
    pub fn load_row(&mut self, row: Row) {
        self.tables.put(row);
    }

    /// Records that a log entry without a command was applied: only the revision changes.
    pub fn advance(&mut self, revision: Revision) {
        let clock = self.clock();
        if self.tables.clock.is_none() || revision > clock.applied {
            self.put(Row::Clock(ClockRecord {
                applied: revision,
                ..clock
            }));
        }
    }

    /// A hash of every row, kept up to date with each: two nodes that applied the
    /// same log have the same.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        digest::combined(Table::ALL.into_iter().zip(&self.tables.hashes()))
    }

    /// [`digest`](Self::digest) without the clock, the cluster wall clock and the requests: it
    /// changes only when a command changed something, or when unreachable rows were dropped.
    #[must_use]
    pub fn registry_digest(&self) -> [u8; 32] {
        let counted =
            |table: Table| !matches!(table, Table::Clock | Table::WallClock | Table::Request);
        let hashes = self.tables.hashes();
        let tables = Table::ALL.into_iter().zip(&hashes);
        digest::combined(tables.filter(|(table, _)| counted(*table)))
    }

    pub(crate) fn put(&mut self, row: Row) {
        self.changed.insert(row.key());
        self.tables.put(row);
    }

    pub(crate) fn erase(&mut self, key: RowKey) {
        self.tables.erase(&key);
        self.changed.insert(key);
    }
}

/// The tables that have one row, and registrations that have expired.
impl State {
    /// Whether the cluster was created.
    #[must_use]
    pub const fn is_bootstrapped(&self) -> bool {
        self.tables.meta.is_some()
    }

    /// The cluster ID, set when the cluster is created or restored.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.tables.meta.map(|meta| meta.cluster_id)
    }

    /// The last entry applied.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.clock().applied
    }

    /// The last revision that changed the revocation view.
    #[must_use]
    pub fn view_revision(&self) -> Revision {
        self.tables
            .meta
            .map_or(Revision(0), |meta| meta.view_revision)
    }

    /// The garbage-collection horizon. Tokens with an earlier `rev` are refused.
    #[must_use]
    pub fn gc_horizon(&self) -> Revision {
        self.tables.meta.map_or(Revision(0), |meta| meta.gc_horizon)
    }

    /// Log time: the latest leader timestamp applied, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn log_time_ms(&self) -> u64 {
        self.clock().log_time_ms
    }

    /// The cluster version, which determines the commands, rows and outcomes that are allowed.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.tables.version.map_or(1, |version| version.number)
    }

    /// Whether commands end the access that depends on what they remove (laws L10 and L11). Nodes
    /// of version 26 do not, and a mixed cluster has to agree.
    #[must_use]
    pub fn ends_dependants(&self) -> bool {
        self.version() >= 27
    }

    /// Checks that the cluster version is high enough for a command.
    ///
    /// # Errors
    /// The command needs a higher version.
    pub fn check_version(&self, command: &Command) -> Result<(), Rejection> {
        let needed = command.properties().first_version;
        // A state without a version is being created, and accepts what every node knows.
        match needed <= self.version().max(MIN_CLUSTER_VERSION) {
            true => Ok(()),
            false => Err(Rejection::new(Reason::VersionTooLow, needed)),
        }
    }

    /// Whether the cluster wall clock has started. Until then, log time is the wall clock.
    #[must_use]
    pub const fn has_wall_clock(&self) -> bool {
        self.tables.wall_clock.is_some()
    }

    /// The wall clock time, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn wall_clock_ms(&self) -> u64 {
        self.now().wall_clock_ms()
    }

    /// How far log time is ahead of the cluster wall clock, in milliseconds.
    #[must_use]
    pub fn ahead_ms(&self) -> i64 {
        self.now().ahead_ms
    }

    /// The wall clock time that consumers were last sent, in seconds.
    #[must_use]
    pub fn announced_time_s(&self) -> u64 {
        self.clock().announced_time_s
    }

    /// The revision at which the cluster wall clock last went back so far that consumers have to
    /// discard the time that they were sent before.
    #[must_use]
    pub fn went_back_at(&self) -> Revision {
        (self.tables.wall_clock.as_ref()).map_or(Revision(0), |wall_clock| wall_clock.back_at)
    }

    pub(crate) fn now(&self) -> Now {
        Now {
            log_ms: self.log_time_ms(),
            ahead_ms: (self.tables.wall_clock.as_ref()).map_or(0, |wall_clock| wall_clock.ahead_ms),
        }
    }

    /// The oldest time that a request id may have, by the clocks of clients.
    #[must_use]
    pub fn request_horizon_ms(&self) -> u64 {
        request_horizon_ms(self.wall_clock_ms())
    }

    /// The replicated settings; none before the cluster was created.
    #[must_use]
    pub fn settings(&self) -> Option<&Arc<Settings>> {
        self.tables.settings.as_ref()
    }

    /// The newest epoch; none before the cluster was created.
    #[must_use]
    pub const fn epoch(&self) -> Option<EpochRecord> {
        self.tables.epoch
    }

    /// Whether [`Command::ExpireRegistrations`] has work: registrations that have expired, or
    /// agents and instances whose source is gone or not recorded yet.
    #[must_use]
    pub fn has_expired_registrations(&self) -> bool {
        self.ended().next().is_some()
            || self.ends_dependants()
                && (self.agents_without_template().next().is_some()
                    || self.instances_without_rule().next().is_some()
                    || !self.tables.older_instances.is_empty())
    }

    /// The registrations that have expired and can be dropped, the earliest first.
    pub(crate) fn ended(&self) -> impl Iterator<Item = &Holder> {
        let log_ms = self.log_time_ms();
        let wall_clock = self.tables.wall_clock.as_ref();
        let ended_ms = wall_clock.map_or(log_ms, |wall_clock| wall_clock.ended_ms(log_ms));
        let ended = self.tables.ended(ended_ms / 1_000);
        ended.filter(|holder| !self.is_retained(holder))
    }

    /// Whether a registration stays although it has expired: that of an agent with a suspended
    /// owner, which could otherwise be registered again under another owner.
    fn is_retained(&self, holder: &Holder) -> bool {
        let Holder::Agent(id) = holder else {
            return false;
        };
        let suspended = |owner: &OwnerName| self.is_suspended(&Subject::Owner(owner.clone()));
        (self.agent(id)).is_some_and(|agent| agent.terms.owners.iter().any(suspended))
    }

    /// Whether `holder` is an expired registration or a stale instance whose name or keys may be
    /// reused. Always `false` for an agent with a suspended owner.
    pub(crate) fn is_replaceable(&self, holder: &Holder, now_ms: u64) -> bool {
        let expires_at = match holder {
            Holder::Agent(id) => self.agent(id).map(|agent| agent.expires_at),
            Holder::Operator(name) => self.operator(name).map(|operator| operator.expires_at),
            Holder::Login(key) => self.login(key).map(|login| login.expires_at),
            Holder::Service(_) | Holder::Node(_) => None,
            // An instance of a previous registration.
            Holder::Instance(number) => return self.current_instance(*number).is_none(),
        };
        expires_at.is_some_and(|at| has_ended(at, now_ms / 1_000)) && !self.is_retained(holder)
    }

    /// The other principals and nodes that have keys of a row which is about to be written.
    pub(crate) fn other_holders(&self, row: &Row) -> Vec<Holder> {
        let keys = held_keys(row).into_iter();
        let others =
            keys.filter_map(|(key, own)| self.holder(&key).filter(|holder| *holder != own));
        others.collect()
    }

    pub(crate) fn clock(&self) -> ClockRecord {
        self.tables.clock.unwrap_or_default()
    }
}

/// Principals, owners and grant sets.
impl State {
    /// A registered agent.
    #[must_use]
    pub fn agent(&self, id: &SpiffeId) -> Option<&Arc<AgentRecord>> {
        self.tables.agents.get(id)
    }

    /// Registered agents in order of their ids, those after `id` only: for paging.
    pub fn agents_after(&self, id: Option<&SpiffeId>) -> impl Iterator<Item = &Arc<AgentRecord>> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        let range = (self.tables.agents).range::<SpiffeId, _>((from, Bound::Unbounded));
        range.map(|(_, record)| record)
    }

    /// How many agents are registered.
    #[must_use]
    pub fn agent_count(&self) -> usize {
        self.tables.agents.len()
    }

    /// An owner.
    #[must_use]
    pub fn owner(&self, name: &OwnerName) -> Option<&Arc<OwnerRecord>> {
        self.tables.owners.get(name)
    }

    /// Owners in order of their names, those after `name` only: for paging.
    pub fn owners_after(
        &self,
        name: Option<&OwnerName>,
    ) -> impl Iterator<Item = &Arc<OwnerRecord>> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        let range = (self.tables.owners).range::<OwnerName, _>((from, Bound::Unbounded));
        range.map(|(_, record)| record)
    }

    /// A grant set.
    #[must_use]
    pub fn grant_set(&self, name: &GrantSetName) -> Option<&Arc<GrantSetRecord>> {
        self.tables.grant_sets.get(name)
    }

    /// Every grant set, in order.
    pub fn grant_sets(&self) -> impl Iterator<Item = &Arc<GrantSetRecord>> {
        self.tables.grant_sets.values()
    }

    /// Grant sets in order of their names, those after `name` only: for paging.
    pub fn grant_sets_after(
        &self,
        name: Option<&GrantSetName>,
    ) -> impl Iterator<Item = &Arc<GrantSetRecord>> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        let range = (self.tables.grant_sets).range::<GrantSetName, _>((from, Bound::Unbounded));
        range.map(|(_, record)| record)
    }

    /// How many agents refer to a grant set.
    #[must_use]
    pub fn agents_under(&self, set: &GrantSetName) -> u64 {
        self.tables.agents_under.get(set).copied().unwrap_or(0)
    }

    /// How many agents were created from a template, directly or through another template.
    #[must_use]
    pub fn derived_from(&self, template: &SpiffeId) -> u64 {
        let derived = self.tables.derived_from.get(template);
        derived.map_or(0, |agents| agents.len() as u64)
    }

    /// An operator.
    #[must_use]
    pub fn operator(&self, name: &PrincipalName) -> Option<&Arc<OperatorRecord>> {
        self.tables.operators.get(name)
    }

    /// Every operator, in order.
    pub fn operators(&self) -> impl Iterator<Item = &Arc<OperatorRecord>> {
        self.tables.operators.values()
    }

    /// Operators in order of their names, those after `name` only: for paging.
    pub fn operators_after(
        &self,
        name: Option<&PrincipalName>,
    ) -> impl Iterator<Item = &Arc<OperatorRecord>> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        let range = (self.tables.operators).range::<PrincipalName, _>((from, Bound::Unbounded));
        range.map(|(_, record)| record)
    }

    /// A service. Gateways have [methods of their own](Self::gateway).
    #[must_use]
    pub fn service(&self, name: &PrincipalName) -> Option<&Arc<ServiceRecord>> {
        self.tables
            .services
            .get(name)
            .filter(|service| !service.is_gateway())
    }

    /// Every service, in order.
    pub fn services(&self) -> impl Iterator<Item = &Arc<ServiceRecord>> {
        self.services_after(None)
    }

    /// Services in order of their names, those after `name` only: for paging.
    pub fn services_after(
        &self,
        name: Option<&PrincipalName>,
    ) -> impl Iterator<Item = &Arc<ServiceRecord>> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        let range = (self.tables.services).range::<PrincipalName, _>((from, Bound::Unbounded));
        (range.map(|(_, record)| record)).filter(|service| !service.is_gateway())
    }

    /// The principal or node that a key belongs to.
    #[must_use]
    pub fn holder(&self, key: &KeyThumbprint) -> Option<Holder> {
        self.tables.keys.get(key)
    }

    /// Whether the subject itself is suspended. The suspension of an owner, of its grant sets or of
    /// everything also keeps an agent from minting.
    #[must_use]
    pub fn is_suspended(&self, subject: &Subject) -> bool {
        self.suspension(subject).is_some()
    }

    /// The revision since which the subject itself is suspended.
    #[must_use]
    pub fn suspended_since(&self, subject: &Subject) -> Option<Revision> {
        self.suspension(subject).map(|record| record.since)
    }

    /// The suspension of the subject itself.
    #[must_use]
    pub fn suspension(&self, subject: &Subject) -> Option<&SuspensionRecord> {
        self.tables.suspensions.get(subject)
    }
}

/// Nodes, signing keys and what was revoked.
impl State {
    /// A node.
    #[must_use]
    pub fn node(&self, number: NodeNumber) -> Option<&Arc<NodeRecord>> {
        self.tables.nodes.get(&number)
    }

    /// Every node on record, including removed ones, in order of their numbers.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = &Arc<NodeRecord>> {
        self.tables.nodes.values()
    }

    /// Like [`nodes`](Self::nodes), without pool replicas.
    pub fn permanent_nodes(&self) -> impl DoubleEndedIterator<Item = &Arc<NodeRecord>> {
        self.nodes().filter(|node| !node.is_pooled())
    }

    /// Whether the node is on record as a pool replica.
    #[must_use]
    pub fn is_pooled(&self, number: NodeNumber) -> bool {
        self.node(number).is_some_and(|node| node.is_pooled())
    }

    /// The node that an admin last asked to lead, and the revision of that request. Only the leader
    /// of that time acts on it.
    #[must_use]
    pub fn requested_leader(&self) -> Option<(NodeNumber, Revision)> {
        let asked = self.nodes().filter_map(|node| {
            let at = node.lead_asked_at?;
            Some((node.number, at))
        });
        asked.max_by_key(|(_, at)| *at)
    }

    /// A signing key that has not expired.
    #[must_use]
    pub fn signing_key(&self, number: SigningKeyNumber) -> Option<&Arc<SigningKeyRecord>> {
        self.tables.signing_keys.get(&number)
    }

    /// Every signing key that has not expired, in order.
    pub fn signing_keys(&self) -> impl Iterator<Item = &Arc<SigningKeyRecord>> {
        self.tables.signing_keys.values()
    }

    /// A node's signing keys that have not expired, in order.
    pub fn signing_keys_of(
        &self,
        node: NodeNumber,
    ) -> impl Iterator<Item = &Arc<SigningKeyRecord>> {
        self.signing_keys()
            .filter(move |signing_key| signing_key.node == node)
    }

    /// The number of epochs with unexpired signing keys, including the newest. Persistent keys are
    /// excluded, because they are few and each spans many epochs.
    #[must_use]
    pub fn live_epochs(&self) -> usize {
        let newest = self.epoch().map(|epoch| epoch.number);
        let signing_keys = self
            .signing_keys()
            .filter(|signing_key| !signing_key.is_persistent());
        let live: BTreeSet<_> = (signing_keys.map(|signing_key| signing_key.epoch))
            .chain(newest)
            .collect();
        live.len()
    }

    /// How long it takes until every token that was signed before has expired, in milliseconds by
    /// the leader's monotonic clock: the longest expiry by the current settings and of any signing
    /// key that has not expired.
    #[must_use]
    pub fn longest_expiry_ms(&self) -> u64 {
        let present = self
            .settings()
            .map(|settings| settings.signing_key_expiry_ms());
        let of_issuers = self.signing_keys().map(|signing_key| signing_key.expiry_ms);
        of_issuers.chain(present).max().unwrap_or(u64::MAX)
    }

    /// The revision at which the subject's tokens were last revoked, as long as it is above the
    /// garbage-collection horizon.
    #[must_use]
    pub fn watermark(&self, subject: &Subject) -> Option<Revision> {
        let revision = self.tables.watermarks.get(subject).copied();
        revision.filter(|revision| *revision > self.gc_horizon())
    }

    /// Whether the token was revoked by its id. Always `false` once its signing key has expired.
    #[must_use]
    pub fn is_revoked(&self, token: &TokenId) -> bool {
        self.tables.signing_keys.contains_key(&token.issuer()) && self.tables.is_revoked(token)
    }

    /// How many tokens of a signing key were revoked by their id.
    #[must_use]
    pub fn revoked_tokens(&self, signing_key: SigningKeyNumber) -> usize {
        self.tables
            .revoked
            .get(&signing_key)
            .map_or(0, std::collections::BTreeMap::len)
    }
}
