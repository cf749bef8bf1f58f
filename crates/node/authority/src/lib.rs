//! The replicated state machine: the registry of agents, operators, services, nodes and signing
//! keys, with their suspensions and revocations.
//!
//! It is deterministic: it uses no clock, no randomness, no IO and no iteration order that differs
//! between nodes. The same log gives the same state on every node.
//!
//! ```text
//!            Stamped (Command, Meta, Stamp)                       rows ──► disk
//!  the log ───────────────► State::apply ──► changed rows ──────┘
//!                                │
//!                                ├──► events ──► Directory   (callers, mints)
//!                                │          └──► revocation  (what is valid)
//!                                └──► answer or rejection ──► requester
//! ```
//!
//! # Following a command
//!
//! Start at [`State::apply`], in `apply`. It takes a `command`, authorizes the sender (`access`),
//! and runs a `transition`, which validates the command and then writes rows of the `state`. The
//! resulting events update the `directory`, which request handlers read without locking. `bounds`
//! has the size limits.
//!
//! # Features
//!
//! Each feature's module has its records and queries. The commands that change them are beside
//! them, in files whose names end in `transitions`.
//!
//! | Area | Modules |
//! |---|---|
//! | Identities | `agent`, `instance`, `principal`, `public_key`, `identity_provider`, `sso`, `person` |
//! | Credentials | `signing_key`, `audience`, `workload_ca`, `trust_domain` |
//! | Safeguards | `suspension`, `revocation`, `finding`, `pending_change`, `held_call` |
//! | Outside APIs | `connection`, `budget` |
//! | Cluster | `cluster`, `node`, `pool`, `settings` |

#![forbid(unsafe_code)]

mod access;
mod agent;
mod apply;
mod audience;
mod bounds;
mod budget;
mod cluster;
mod command;
mod connection;
mod directory;
mod finding;
mod held_call;
mod identity_provider;
mod instance;
mod introspection;
mod node;
mod pending_change;
mod person;
mod pool;
mod principal;
mod public_key;
mod removed_access;
mod revocation;
mod settings;
mod signing_key;
mod sso;
mod state;
mod suspension;
mod transition;
mod trust_domain;
mod workload_ca;

pub use access::evidence::{Evidence, EvidenceKind};
pub use access::gains::{Effect, Gain, Grantee};
pub use access::role::{Role, Roles};
pub use access::{Operation, Rule, TABLE, Who};
pub use agent::{AgentRecord, AgentSpec, AgentTerms, Limits};

pub use audience::token_rules::TokenRules;
pub use audience::{AudienceAgent, AudienceRecord};
pub use bounds::*;
pub use budget::{
    BUDGET_SIGNAL, BudgetKey, BudgetLedger, BudgetPeriod, BudgetRecord, BudgetScope, BudgetSubject,
    BudgetUnit, BudgetUsage, MAX_BUDGET_FINDINGS, MAX_BUDGET_LIMIT, MAX_BUDGETS, MAX_SLICE_REPORTS,
    MAX_SLICES, ModelPrice, OverdraftClaim, OverdraftState, PriceList, PriceRate, RateDetails,
    Requirements, ReservationRule, Slice, SliceLease, SliceReport,
};
pub use chancery_transparency::RecordsTree;
pub use cluster::restore::{entries_between, first_node_after};
pub use cluster::{ClockRecord, MetaRecord, PreviousClockOffset, VersionRecord, WallClockRecord};
pub use command::about_kind::AboutKind;
pub use command::consequences::Consequences;
pub use command::dry_run::DryRun;
pub use command::event::{Answer, Event};
pub use command::idempotency::{RequestKey, RequestRecord};
pub use command::precheck::Prechecked;
pub use command::properties::{
    Class, DefaultWait, OnFullDisk, OnLongReason, OnRetry, Priority, Properties,
};
pub use command::rejection::{Kind, Reason, Rejection};
pub use command::stamped::{Actor, Meta, RequestId, Stamp, Stamped};
pub use command::{Bootstrap, Command, OpenSigningKey, Promotion, ProvedP256Key};
pub use connection::account::{
    ACCOUNT_PROVIDER, ACCOUNT_TOKENS_PREFIX, Account, AccountPhase, AccountPosition, AccountStep,
    AccountUpdate,
};
pub use connection::gateway::{GatewaySpec, GatewayTerms, MAX_GATEWAY_ADDRESSES, MAX_GATEWAYS};
pub use connection::recording::Recording;
pub use connection::{
    Connection, ConnectionRecord, ConnectionSpec, MAX_CIPHERTEXT_BYTES, MAX_CONNECTION_NAMES,
    MAX_CONNECTIONS, MAX_UPSTREAMS, Provider, ProviderSetting, SealedSecret, Upstream,
    UpstreamCredential,
};
pub use directory::{Connections, Directory, TokenForm};
pub use finding::{
    ClosedFinding, FindingRecord, FindingSpec, IDLE, MANUAL_THROTTLE_SIGNAL,
    MAX_AUTO_THROTTLES_PER_HOUR, MAX_FINDING_BYTES, MAX_FINDINGS, Slowing, Throttle,
};
pub use held_call::{
    CallAnswer, CallHeaders, CallSpec, CallState, HeldCallRecord, MAX_CALL_HEADERS, MAX_HELD_CALLS,
    MAX_HELD_CALLS_OF_RUN,
};
pub use identity_provider::rule::{People, ProviderClaim, ProviderRule};
pub use identity_provider::source::InstanceSource;
pub use identity_provider::{
    IdentityProviderRecord, IdentityProviderSpec, ProviderEnrolment, ProviderKeySource,
    ProviderTokenRecord, REMOTE_INSTANCE_CLAIM,
};
pub use instance::{EnrolmentRecord, EnrolmentSpec, InstanceRecord, Run};
pub use introspection::{Checks, IntrospectedCalls, Introspection};
pub use node::issuance_log_head::{CallLogHead, RecordsHead, RollupsHead};
pub use node::{NodeRecord, NodeSpec};
pub use pending_change::sensitive::Sensitivity;
pub use pending_change::{MAX_PENDING, MAX_TEAM_PENDING, PendingRecord, RESERVED_REMOVALS};
pub use person::{
    LogIn, LoginRecord, MAX_CONFIRMED_AT_ONCE, MAX_LOGINS, MAX_OPERATOR_RUNS, MAX_PERSON_RUNS,
    Naming, Origin, Person, PersonName, PersonRecord, RunStart,
};
pub use pool::{
    MAX_POOLED_REPLICAS, MAX_REPLICA_RECORDS, PoolChange, PoolJoin, PoolRecord, PoolSecret, Pooled,
    SecretChange,
};
pub use principal::keys::KeyChange;
pub use principal::operator::{MAX_OPERATOR_OWNERS, OperatorChange, OperatorRecord, OperatorSpec};
pub use principal::owner_and_grant_set::{GrantSetRecord, OwnerRecord};
pub use principal::service::{ServiceChange, ServiceRecord, ServiceSpec};
pub use principal::{
    AccessDenial, AgentEntry, GrantSetEntry, InstanceEntry, OwnerEntry, Principal,
};
pub use public_key::PublicKeyRecord;
pub use removed_access::Access;
pub use revocation::ViewCursor;
pub use settings::inequality::Inequality;
pub use settings::server_names::required_names;
pub use settings::{
    DEFAULT_PERSON_GRACE_S, ParseWhenBehindError, PreviousDurations, Settings, SettingsChange,
    WhenBehind,
};
pub use signing_key::persistent::MAX_ES256_KEYS;
pub use signing_key::registration_transitions::open_signing_key_message;
pub use signing_key::shared::{KeyRelease, MAX_STANDBYS, NO_NODE, SharedKey};
pub use signing_key::{EpochRecord, SigningKeyRecord, SigningKeyStatus};
pub use sso::{
    LONGEST_SIGN_IN_MS, NONCE, Operators, SHORTEST_SIGN_IN_MS, SignIn, SignInTerms, SignedIn,
};
pub use state::State;
pub use state::key_holders::Holder;
pub use state::loader::StateLoader;
pub use state::row::{Row, RowKey, Table};
pub use state::validate::Broken;
pub use suspension::bypass::SuspensionBypass;
pub use suspension::link::{Link, Linked};
pub use suspension::{SuspendedBy, SuspensionRecord};
pub use trust_domain::{
    BUNDLE_ENDPOINT, BundleProfile, BundleRenewal, FetchedBundle, RefreshFailure, TrustBundle,
    TrustDomainRecord, TrustDomainSpec,
};
pub use workload_ca::{
    IssuingCaCertificate, IssuingCaRecord, WorkloadCertification, WorkloadRootRecord,
};
