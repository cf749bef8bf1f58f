//! The state as rows: what is written to disk after each command, streamed to a
//! joining node, and hashed.

use std::sync::Arc;

use chancery_credential::{
    Audience, ConnectionName, GrantSetName, InstanceNumber, KeyThumbprint, NodeNumber, OwnerName,
    PrincipalName, Revision, SecretHash, SigningKeyNumber, SpiffeId, Subject, TokenId, TrustDomain,
};

use crate::agent::AgentRecord;
use crate::audience::AudienceRecord;
use crate::budget::{BudgetRecord, BudgetSubject, PriceList};
use crate::cluster::{ClockRecord, MetaRecord, VersionRecord, WallClockRecord};
use crate::command::idempotency::{RequestKey, RequestRecord};
use crate::connection::ConnectionRecord;
use crate::finding::FindingRecord;
use crate::held_call::HeldCallRecord;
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
use crate::suspension::SuspensionRecord;
use crate::suspension::link::Link;
use crate::trust_domain::TrustDomainRecord;
use crate::workload_ca::{IssuingCaRecord, WorkloadRootRecord};

/// The tables, in the order in which their rows are listed.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// One row: how far the log has been applied. Changes with every entry.
    Clock = 1,
    /// One row: the cluster ID and the cluster-wide counters.
    Meta = 2,
    /// One row: the replicated settings.
    Settings = 3,
    /// One row: the newest epoch.
    Epoch = 4,
    /// Registered agents.
    Agent = 5,
    /// Owners.
    Owner = 6,
    /// Grant sets.
    GrantSet = 7,
    /// Operators.
    Operator = 8,
    /// Services and gateways.
    Service = 9,
    /// Nodes.
    Node = 10,
    /// Signing keys that have not expired.
    SigningKey = 11,
    /// Suspended subjects.
    Suspension = 12,
    /// The last revision at which a subject's tokens were revoked.
    Watermark = 13,
    /// Ids of revoked tokens.
    RevokedToken = 14,
    /// Requests and their outcomes.
    Request = 15,
    /// One row: the cluster version.
    Version = 16,
    /// One row: the offset of the cluster wall clock.
    WallClock = 17,
    /// Instances of agents.
    Instance = 18,
    /// Enrolment secrets that were not used yet.
    Enrolment = 19,
    /// Audiences that do not have the defaults.
    Audience = 20,
    /// Identity providers for workloads, people and operators.
    IdentityProvider = 21,
    /// Identity provider tokens that were used to enrol or sign in.
    ProviderToken = 22,
    /// The CAs of the nodes that certify workloads.
    IssuingCa = 23,
    /// One row, once an admin has created it: the root of the nodes' issuing CAs.
    WorkloadRoot = 24,
    /// [`PublicKeyRecord`], by [`KeyThumbprint`].
    PublicKey = 25,
    /// Other trust domains.
    TrustDomain = 26,
    /// Findings.
    Finding = 27,
    /// Commands that await approval.
    Pending = 28,
    /// Links that keep suspensions attached to removed agents and keys.
    Link = 29,
    /// Providers' rules that were replaced during a suspension.
    PreviousIdentityProvider = 30,
    /// Connections, including removed ones.
    Connection = 31,
    /// Budgets.
    Budget = 32,
    /// Price lists.
    Prices = 33,
    /// People's login keys.
    Login = 34,
    /// People's usage of the budgets for each person.
    PersonBudget = 35,
    /// Calls that need approval.
    HeldCall = 36,
    /// People's accounts.
    Person = 37,
    /// Replica pools.
    Pool = 38,
}

impl Table {
    /// All of them, in order.
    pub const ALL: [Self; 38] = [
        Self::Clock,
        Self::Meta,
        Self::Settings,
        Self::Epoch,
        Self::Agent,
        Self::Owner,
        Self::GrantSet,
        Self::Operator,
        Self::Service,
        Self::Node,
        Self::SigningKey,
        Self::Suspension,
        Self::Watermark,
        Self::RevokedToken,
        Self::Request,
        Self::Version,
        Self::WallClock,
        Self::Instance,
        Self::Enrolment,
        Self::Audience,
        Self::IdentityProvider,
        Self::ProviderToken,
        Self::IssuingCa,
        Self::WorkloadRoot,
        Self::PublicKey,
        Self::TrustDomain,
        Self::Finding,
        Self::Pending,
        Self::Link,
        Self::PreviousIdentityProvider,
        Self::Connection,
        Self::Budget,
        Self::Prices,
        Self::Login,
        Self::PersonBudget,
        Self::HeldCall,
        Self::Person,
        Self::Pool,
    ];

    /// Whether the table is one of the first, which enter the digest even if they are empty.
    pub(crate) const fn is_first(self) -> bool {
        (self as u8) <= Self::Request as u8
    }
}

/// The key of a row, with its table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKey {
    /// The row of [`Table::Clock`].
    Clock,
    /// The row of [`Table::Meta`].
    Meta,
    /// The row of [`Table::Settings`].
    Settings,
    /// The row of [`Table::Epoch`].
    Epoch,
    /// A row of [`Table::Agent`].
    Agent(SpiffeId),
    /// A row of [`Table::Owner`].
    Owner(OwnerName),
    /// A row of [`Table::GrantSet`].
    GrantSet(GrantSetName),
    /// A row of [`Table::Operator`].
    Operator(PrincipalName),
    /// A row of [`Table::Service`].
    Service(PrincipalName),
    /// A row of [`Table::Node`].
    Node(NodeNumber),
    /// A row of [`Table::SigningKey`].
    SigningKey(SigningKeyNumber),
    /// A row of [`Table::Suspension`].
    Suspension(Subject),
    /// A row of [`Table::Watermark`].
    Watermark(Subject),
    /// A row of [`Table::RevokedToken`].
    RevokedToken(TokenId),
    /// A row of [`Table::Request`].
    Request(RequestKey),
    /// The row of [`Table::Version`].
    Version,
    /// The row of [`Table::WallClock`].
    WallClock,
    /// A row of [`Table::Instance`].
    Instance(InstanceNumber),
    /// A row of [`Table::Enrolment`].
    Enrolment(SecretHash),
    /// A row of [`Table::Audience`].
    Audience(Audience),
    /// A row of [`Table::IdentityProvider`].
    IdentityProvider(PrincipalName),
    /// A row of [`Table::ProviderToken`].
    ProviderToken(SecretHash),
    /// A row of [`Table::IssuingCa`].
    IssuingCa(NodeNumber),
    /// The row of [`Table::WorkloadRoot`].
    WorkloadRoot,
    /// A row of [`Table::PublicKey`].
    PublicKey(KeyThumbprint),
    /// A row of [`Table::TrustDomain`].
    TrustDomain(TrustDomain),
    /// A row of [`Table::Finding`].
    Finding(Revision),
    /// A row of [`Table::Pending`].
    Pending(Revision),
    /// A row of [`Table::Link`].
    Link(Box<Link>),
    /// A row of [`Table::PreviousIdentityProvider`]: the revision at which the rules were replaced.
    PreviousIdentityProvider(Revision),
    /// A row of [`Table::Connection`].
    Connection(ConnectionName),
    /// A row of [`Table::Budget`]: the budget's id.
    Budget(Revision),
    /// A row of [`Table::Prices`].
    Prices(ConnectionName),
    /// A row of [`Table::Login`].
    Login(KeyThumbprint),
    /// A row of [`Table::PersonBudget`]: the budget's id, and the person.
    PersonBudget(Box<(Revision, BudgetSubject)>),
    /// A row of [`Table::HeldCall`].
    HeldCall(Revision),
    /// A row of [`Table::Person`].
    Person(SecretHash),
    /// A row of [`Table::Pool`].
    Pool(PrincipalName),
}

impl RowKey {
    /// The table of the row.
    #[must_use]
    pub const fn table(&self) -> Table {
        match self {
            Self::Clock => Table::Clock,
            Self::Meta => Table::Meta,
            Self::Settings => Table::Settings,
            Self::Epoch => Table::Epoch,
            Self::Agent(_) => Table::Agent,
            Self::Owner(_) => Table::Owner,
            Self::GrantSet(_) => Table::GrantSet,
            Self::Operator(_) => Table::Operator,
            Self::Service(_) => Table::Service,
            Self::Node(_) => Table::Node,
            Self::SigningKey(_) => Table::SigningKey,
            Self::Suspension(_) => Table::Suspension,
            Self::Watermark(_) => Table::Watermark,
            Self::RevokedToken(_) => Table::RevokedToken,
            Self::Request(_) => Table::Request,
            Self::Version => Table::Version,
            Self::WallClock => Table::WallClock,
            Self::Instance(_) => Table::Instance,
            Self::Enrolment(_) => Table::Enrolment,
            Self::Audience(_) => Table::Audience,
            Self::IdentityProvider(_) => Table::IdentityProvider,
            Self::ProviderToken(_) => Table::ProviderToken,
            Self::IssuingCa(_) => Table::IssuingCa,
            Self::WorkloadRoot => Table::WorkloadRoot,
            Self::PublicKey(_) => Table::PublicKey,
            Self::TrustDomain(_) => Table::TrustDomain,
            Self::Finding(_) => Table::Finding,
            Self::Pending(_) => Table::Pending,
            Self::Link(_) => Table::Link,
            Self::PreviousIdentityProvider(_) => Table::PreviousIdentityProvider,
            Self::Connection(_) => Table::Connection,
            Self::Budget(_) => Table::Budget,
            Self::Prices(_) => Table::Prices,
            Self::Login(_) => Table::Login,
            Self::PersonBudget(_) => Table::PersonBudget,
            Self::HeldCall(_) => Table::HeldCall,
            Self::Person(_) => Table::Person,
            Self::Pool(_) => Table::Pool,
        }
    }
}

/// A row, key and value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// The row of [`Table::Clock`].
    Clock(ClockRecord),
    /// The row of [`Table::Meta`].
    Meta(MetaRecord),
    /// The row of [`Table::Settings`].
    Settings(Arc<Settings>),
    /// The row of [`Table::Epoch`].
    Epoch(EpochRecord),
    /// A row of [`Table::Agent`].
    Agent(Arc<AgentRecord>),
    /// A row of [`Table::Owner`].
    Owner(Arc<OwnerRecord>),
    /// A row of [`Table::GrantSet`].
    GrantSet(Arc<GrantSetRecord>),
    /// A row of [`Table::Operator`].
    Operator(Arc<OperatorRecord>),
    /// A row of [`Table::Service`].
    Service(Arc<ServiceRecord>),
    /// A row of [`Table::Node`].
    Node(Arc<NodeRecord>),
    /// A row of [`Table::SigningKey`].
    SigningKey(Arc<SigningKeyRecord>),
    /// A row of [`Table::Suspension`].
    Suspension(Subject, SuspensionRecord),
    /// A row of [`Table::Watermark`]: the subject's tokens with an earlier `rev` are revoked.
    Watermark(Subject, Revision),
    /// A row of [`Table::RevokedToken`], with the revision of the revocation. Cluster versions
    /// before 27 did not store that.
    RevokedToken(TokenId, Option<Revision>),
    /// A row of [`Table::Request`].
    Request(RequestKey, Arc<RequestRecord>),
    /// The row of [`Table::Version`].
    Version(VersionRecord),
    /// The row of [`Table::WallClock`].
    WallClock(Arc<WallClockRecord>),
    /// A row of [`Table::Instance`].
    Instance(Arc<InstanceRecord>),
    /// A row of [`Table::Enrolment`].
    Enrolment(Arc<EnrolmentRecord>),
    /// A row of [`Table::Audience`].
    Audience(Arc<AudienceRecord>),
    /// A row of [`Table::IdentityProvider`].
    IdentityProvider(Arc<IdentityProviderRecord>),
    /// A row of [`Table::ProviderToken`].
    ProviderToken(Arc<ProviderTokenRecord>),
    /// A row of [`Table::IssuingCa`].
    IssuingCa(Arc<IssuingCaRecord>),
    /// The row of [`Table::WorkloadRoot`].
    WorkloadRoot(Arc<WorkloadRootRecord>),
    /// A row of [`Table::PublicKey`].
    PublicKey(Arc<PublicKeyRecord>),
    /// A row of [`Table::TrustDomain`].
    TrustDomain(Arc<TrustDomainRecord>),
    /// A row of [`Table::Finding`].
    Finding(Arc<FindingRecord>),
    /// A row of [`Table::Pending`].
    Pending(Arc<PendingRecord>),
    /// A row of [`Table::Link`], with the log time at which it expires, in milliseconds; 0: never.
    Link(Box<Link>, u64),
    /// A row of [`Table::PreviousIdentityProvider`]. `changed_at` is when its rules were replaced.
    PreviousIdentityProvider(Arc<IdentityProviderRecord>),
    /// A row of [`Table::Connection`].
    Connection(Arc<ConnectionRecord>),
    /// A row of [`Table::Budget`].
    Budget(Arc<BudgetRecord>),
    /// A row of [`Table::Prices`].
    Prices(Arc<PriceList>),
    /// A row of [`Table::Login`].
    Login(Arc<LoginRecord>),
    /// A row of [`Table::PersonBudget`]. Its id is that of the budget, and its subject is the person.
    PersonBudget(Arc<BudgetRecord>),
    /// A row of [`Table::HeldCall`].
    HeldCall(Arc<HeldCallRecord>),
    /// A row of [`Table::Person`].
    Person(Arc<PersonRecord>),
    /// A row of [`Table::Pool`].
    Pool(Arc<PoolRecord>),
}

impl Row {
    /// The key that it is stored under.
    #[must_use]
    pub fn key(&self) -> RowKey {
        match self {
            Self::Clock(_) => RowKey::Clock,
            Self::Meta(_) => RowKey::Meta,
            Self::Settings(_) => RowKey::Settings,
            Self::Epoch(_) => RowKey::Epoch,
            Self::Agent(record) => RowKey::Agent(record.id.clone()),
            Self::Owner(record) => RowKey::Owner(record.name.clone()),
            Self::GrantSet(record) => RowKey::GrantSet(record.name.clone()),
            Self::Operator(record) => RowKey::Operator(record.name.clone()),
            Self::Service(record) => RowKey::Service(record.name.clone()),
            Self::Node(record) => RowKey::Node(record.number),
            Self::SigningKey(record) => RowKey::SigningKey(record.number),
            Self::Suspension(subject, _) => RowKey::Suspension(subject.clone()),
            Self::Watermark(subject, _) => RowKey::Watermark(subject.clone()),
            Self::RevokedToken(token, _) => RowKey::RevokedToken(*token),
            Self::Request(key, _) => RowKey::Request(key.clone()),
            Self::Version(_) => RowKey::Version,
            Self::WallClock(_) => RowKey::WallClock,
            Self::Instance(record) => RowKey::Instance(record.number),
            Self::Enrolment(record) => RowKey::Enrolment(record.secret),
            Self::Audience(record) => RowKey::Audience(record.audience.clone()),
            Self::IdentityProvider(record) => RowKey::IdentityProvider(record.spec.name.clone()),
            Self::ProviderToken(record) => RowKey::ProviderToken(record.token),
            Self::IssuingCa(record) => RowKey::IssuingCa(record.node),
            Self::WorkloadRoot(_) => RowKey::WorkloadRoot,
            Self::PublicKey(record) => RowKey::PublicKey(record.key),
            Self::TrustDomain(record) => RowKey::TrustDomain(record.spec.name.clone()),
            Self::Finding(record) => RowKey::Finding(record.number),
            Self::Pending(record) => RowKey::Pending(record.number),
            Self::Link(link, _) => RowKey::Link(link.clone()),
            Self::PreviousIdentityProvider(record) => {
                RowKey::PreviousIdentityProvider(record.changed_at)
            }
            Self::Connection(record) => RowKey::Connection(record.name.clone()),
            Self::Budget(record) => RowKey::Budget(record.id),
            Self::Prices(list) => RowKey::Prices(list.connection.clone()),
            Self::Login(record) => RowKey::Login(record.key),
            Self::PersonBudget(record) => RowKey::PersonBudget(Box::new(record.person_key())),
            Self::HeldCall(record) => RowKey::HeldCall(record.number),
            Self::Person(record) => RowKey::Person(record.account),
            Self::Pool(record) => RowKey::Pool(record.name.clone()),
        }
    }
}
