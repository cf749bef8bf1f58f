//! The replicated state machine: the agents, operators, services, nodes and signing keys that there
//! are, and what was suspended, revoked or removed.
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
//! - requests: `command`, `stamped` (the requester, the reason and the time), `evidence` (how the
//!   requester proves who it is), `access` (who may do what);
//! - guards: `gains` (what a command widens), and its consumers `escape` (suspensions), `approval` with
//!   `sensitive` and `removal` (two-person approval), `team` and `limits` (budgets and throttles);
//! - state: `link`, `agent`, `instance`, `platform`, `trust_domain`, `operator`, `service`, `gateway`,
//!   `connection`, `budget`, `audience`, `node`, `record`, `row`, `state`, `settings`, `bounds`;
//! - outcomes: `event`, `rejection`, `directory`, and `precheck` and `dry_run`, which predict them.

#![forbid(unsafe_code)]

mod about;
mod access;
mod agent;
mod apply;
mod approval;
mod audience;
mod authorization;
mod bounds;
mod budget;
mod calendar;
mod command;
mod connection;
mod details;
mod digest;
mod directory;
mod dry_run;
mod encoding;
mod escape;
mod event;
mod evidence;
mod finding;
mod former_rules;
mod gains;
mod gateway;
mod inequality;
mod instance;
mod key_holders;
mod keys;
mod lasting_issuer;
mod limits;
mod link;
mod loader;
mod node;
mod operator;
mod platform;
mod platform_rule;
mod precheck;
mod principal;
mod public_key;
mod record;
mod records_head;
mod rejection;
mod removal;
mod requests;
mod restore;
mod role;
mod row;
mod sensitive;
mod service;
mod settings;
mod sign_in;
mod stamped;
mod state;
mod sweep;
mod tables;
mod team;
mod transition;
mod trust_domain;
mod validate;
mod view;
mod workload_ca;

pub use access::{Operation, Rule, TABLE, Who};
pub use agent::{AgentRecord, AgentSpec, AgentTerms, Limits};
pub use approval::{
    APPROVALS_SINCE, MAX_PENDING, MAX_TEAM_PENDING, PendingRecord, RESERVED_REMOVALS,
};
pub use audience::{ALGORITHMS_SINCE, AudienceRecord, STATUS_LISTS_SINCE};
pub use bounds::*;
pub use budget::{
    BUDGET_SIGNAL, BudgetKey, BudgetLedger, BudgetPeriod, BudgetRecord, BudgetSubject, BudgetUnit,
    BudgetUsage, MAX_BUDGET_FINDINGS, MAX_BUDGET_LIMIT, MAX_BUDGETS, MAX_SLICE_REPORTS, MAX_SLICES,
    Slice, SliceLease, SliceReport,
};
pub use chancery_transparency::RecordsTree;
pub use command::{Bootstrap, Command, OpenIssuer, ProvedP256Key, Seat};
pub use connection::{
    Connection, ConnectionRecord, ConnectionSpec, MAX_CIPHERTEXT_BYTES, MAX_CONNECTION_NAMES,
    MAX_CONNECTIONS, MAX_UPSTREAMS, Provider, ProviderSetting, SealedSecret, Upstream,
    UpstreamCredential,
};
pub use directory::{Connections, Directory, TokenForm};
pub use dry_run::DryRun;
pub use escape::Escape;
pub use event::{Answer, Event};
pub use evidence::{Evidence, EvidenceKind};
pub use finding::{
    ClosedFinding, FINDINGS_SINCE, FindingRecord, FindingSpec, HOLDS_SINCE, IDLE,
    MAX_FINDING_BYTES, MAX_FINDINGS, MAX_SLOWED_AN_HOUR, SLOWED_BY_OPERATOR, Slowed, Slowing,
};
pub use gains::{Effect, Gain, Grantee};
pub use gateway::{GATEWAYS_SINCE, GatewaySpec, GatewayTerms, MAX_GATEWAY_ADDRESSES, MAX_GATEWAYS};
pub use inequality::Inequality;
pub use instance::{EnrolmentRecord, EnrolmentSpec, InstanceRecord, Run};
pub use keys::KeyChange;
pub use link::{Link, Linked};
pub use loader::StateLoader;
pub use node::{NodeRecord, NodeSpec};
pub use operator::{MAX_OPERATOR_OWNERS, OperatorChange, OperatorRecord, OperatorSpec};
pub use platform::{
    PASSED_STOPS_SINCE, PlatformEnrolment, PlatformKeys, PlatformRecord, PlatformSpec,
    PlatformTokenRecord,
};
pub use platform_rule::{People, PlatformClaim, PlatformRule};
pub use precheck::Prechecked;
pub use principal::{
    AccessDenial, AgentEntry, GrantSetEntry, InstanceEntry, OwnerEntry, Principal,
};
pub use public_key::PublicKeyRecord;
pub use record::{
    CalendarRecord, ClockRecord, EpochRecord, FormerCalendar, GrantSetRecord, Holder, IssuerRecord,
    IssuerStanding, MetaRecord, OwnerRecord, RequestKey, RequestRecord, SuspendedBy,
    SuspensionRecord, VersionRecord,
};
pub use records_head::{RECORDS_HEADS_SINCE, RecordsHead, SumsHead};
pub use rejection::{Kind, Reason, Rejection};
pub use restore::first_node_after;
pub use role::{Role, Roles};
pub use row::{Row, RowKey, Table};
pub use sensitive::Sensitivity;
pub use service::{ServiceChange, ServiceRecord, ServiceSpec};
pub use settings::{FormerSpans, ParseWhenBehindError, Settings, SettingsChange, WhenBehind};
pub use sign_in::{
    LONGEST_SIGN_IN_MS, NONCE, Operators, SHORTEST_SIGN_IN_MS, SIGN_INS_SINCE, SignIn, SignInTerms,
    SignedIn,
};
pub use stamped::{Actor, Meta, RequestId, Stamp, Stamped};
pub use state::State;
pub use transition::open_issuer_message;
pub use trust_domain::{
    BUNDLE_ENDPOINT, BundleProfile, BundleRenewal, FetchedBundle, RefreshFailure,
    TRUST_DOMAINS_SINCE, TrustBundle, TrustDomainRecord, TrustDomainSpec,
};
pub use validate::Broken;
pub use view::ViewCursor;
pub use workload_ca::{
    CERTIFICATES_SINCE, IssuingCaCertificate, IssuingCaRecord, WorkloadCertification,
    WorkloadRootRecord,
};
