//! Declares, for each command, how nodes name, schedule and answer it.

use self::{
    Class::{Growth, Other, Removal, Stop},
    DefaultWait::{Committed, Enforced, Verifiers},
    OnFullDisk::{Accept, Refuse},
    OnLongReason::{Reject, Truncate},
    OnRetry::{Recall, Repeat},
    Priority::{Queued, Urgent},
};
use crate::bounds::MIN_CLUSTER_VERSION;
use crate::command::Command;
use crate::held_call::CallAnswer;

/// How nodes treat a command. There is no default, so a new command has to state each property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Properties {
    /// The command's stable `UPPER_SNAKE` name in the audit log.
    pub name: &'static str,
    /// What the command does to access.
    pub class: Class,
    /// Whether the command waits behind others.
    pub priority: Priority,
    /// Whether the outcome is remembered under the request ID.
    pub on_retry: OnRetry,
    /// What the answer waits for, unless the request says otherwise.
    pub default_wait: DefaultWait,
    /// Whether the command is accepted while the disks are nearly full.
    pub on_full_disk: OnFullDisk,
    /// What happens to a reason that is too long for the audit log.
    pub on_long_reason: OnLongReason,
    /// The first cluster version in which the command may enter the log. A build that knows only
    /// lower versions would stop at it, or ignore one of its fields.
    pub first_version: u32,
}

impl Properties {
    /// Whether the class is [`Class::Stop`].
    #[must_use]
    pub const fn is_stop(self) -> bool {
        matches!(self.class, Stop)
    }
}

/// What a command does to access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Only suspends or revokes, and is therefore safe to repeat. It is never rejected for the time
    /// in its request ID, and is retried until it is applied.
    Stop,
    /// Removes an object. It is not a stop, because a late retry could remove a newer object of the
    /// same name.
    Removal,
    /// Adds an object, or replaces one.
    Growth,
    /// Anything else.
    Other,
}

/// Whether a command waits behind others. The nodes' own commands never do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Enters the log at once. Besides stops, raising the cluster version does, because the check
    /// that every node supports the version happens just before.
    Urgent,
    /// Shares a small in-flight budget with other commands.
    Queued,
}

/// What a retry of a command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRetry {
    /// Gets the outcome that was recorded under the request ID.
    Recall,
    /// Runs again, because the command is idempotent or has its own sequence numbers. Such a
    /// command works even if the table of requests is full, or log time is far ahead.
    Repeat,
}

/// What the answer to a command waits for by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultWait {
    /// Enforcement at every subscribed verifier, because the command ends access that they may
    /// still give. This applies to an operator; other callers wait as for `Enforced`.
    Verifiers,
    /// Enforcement on every node, because the command changes or ends something that exists.
    Enforced,
    /// Only the commit. What the command adds is available on the node that answered, and soon on
    /// the others.
    Committed,
}

/// What happens to a command while the disks are nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFullDisk {
    /// It is refused, because commands of its kind can fill a disk.
    Refuse,
    /// It may use the reserved space.
    Accept,
}

/// What happens to a command whose reason is too long for the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLongReason {
    /// The reason is shortened, because the command may be needed in an emergency.
    Truncate,
    /// The command is rejected.
    Reject,
}

/// Defines [`Command::properties`] and [`Command::NAMES`] from one table, whose columns are the
/// fields of [`Properties`] in order.
macro_rules! properties {
    ($($command:pat => $name:literal, $class:expr, $priority:expr, $on_retry:expr,
        $default_wait:expr, $on_full_disk:expr, $on_long_reason:expr, $first_version:expr;)*) => {
        /// Every [`name`](Self::name). A command whose properties depend on its fields is listed
        /// once for each case.
        pub const NAMES: [&str; [$($name),*].len()] = [$($name),*];
        /// The class of each of [`NAMES`](Self::NAMES).
        pub const CLASSES: [Class; Self::NAMES.len()] = [$($class),*];

        /// How nodes treat the command.
        #[must_use]
        #[deny(clippy::wildcard_enum_match_arm)]
        pub const fn properties(&self) -> Properties {
            match self {
                $($command => Properties {
                    name: $name,
                    class: $class,
                    priority: $priority,
                    on_retry: $on_retry,
                    default_wait: $default_wait,
                    on_full_disk: $on_full_disk,
                    on_long_reason: $on_long_reason,
                    first_version: $first_version,
                },)*
            }
        }
    };
}

impl Command {
    /// The command's stable `UPPER_SNAKE` name in the audit log.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.properties().name
    }

    properties! {
        Self::SignIn(_) =>
            "SIGN_IN", Growth, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::SignOut =>
            "SIGN_OUT", Removal, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ShareGrantSet { .. } =>
            "SHARE_GRANT_SET", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::KeepPublicKey(_) =>
            "KEEP_PUBLIC_KEY", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::Bootstrap(bootstrap) =>
            "BIRTH", Other, Queued, Recall, Committed, Accept, Reject, if bootstrap.version.is_some() { 27 } else { MIN_CLUSTER_VERSION };
        Self::Tick =>
            "TICK", Other, Queued, Repeat, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RegisterAgent(_) =>
            "REGISTER_AGENT", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::RegisterAgents(_) =>
            "REGISTER_AGENTS", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::UpdateAgent { .. } =>
            "UPDATE_AGENT", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveAgent(_) =>
            "REMOVE_AGENT", Removal, Queued, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::Suspend(_) =>
            "SUSPEND", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::Resume(_) =>
            "RESUME", Other, Queued, Recall, Enforced, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::RevokeTokens(_) =>
            "REVOKE_HELD", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::RevokeToken { .. } =>
            "REVOKE_TOKEN", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::AddOwner { .. } =>
            "ADD_OWNER", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::PutGrantSet { .. } =>
            "PUT_GRANT_SET", Growth, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveGrantSet(_) =>
            "REMOVE_GRANT_SET", Removal, Queued, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::AddOperator(_) =>
            "ADD_OPERATOR", Growth, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::AddService(_) =>
            "ADD_SERVICE", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::UpdateOperator(_) =>
            "UPDATE_OPERATOR", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::UpdateService(change) =>
            "UPDATE_SERVICE", Other, Queued, Recall, if change.audiences.is_some() || change.introspection.checks.is_some() { Verifiers } else { Enforced }, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveOperator(_) =>
            "REMOVE_OPERATOR", Removal, Queued, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::RemoveService(_) =>
            "REMOVE_SERVICE", Removal, Queued, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::OpenEpoch { .. } =>
            "OPEN_EPOCH", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::OpenSigningKey(_) =>
            "OPEN_ISSUER", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ReleaseSigningKey(_) =>
            "RELEASE_ISSUER", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RetireSigningKey(_) =>
            "RETIRE_ISSUER", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ExpireSigningKey(_) =>
            "EXPIRE_ISSUER", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RevokeSigningKey(_) =>
            "REVOKE_ISSUER", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::RevokeEpoch(_) =>
            "REVOKE_EPOCH", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::RevokeNode(_) =>
            "REVOKE_NODE", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::AdmitNode(_) =>
            "ADMIT_NODE", Growth, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RetireNode(_) =>
            "RETIRE_NODE", Removal, Queued, Recall, Enforced, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::ReadmitNode { .. } =>
            "READMIT_NODE", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PromoteNode { .. } =>
            "SEAT_NODE", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveNode { .. } =>
            "REMOVE_NODE", Removal, Queued, Recall, Enforced, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::ExpireRegistrations =>
            "EXPIRE_REGISTRATIONS", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RaiseGcHorizon(_) =>
            "RAISE_FLOOR", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::SetSettings(_) =>
            "SET_SETTINGS", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ForgetPrevious(_) =>
            "FORGET_FORMER", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::CompareState { .. } =>
            "COMPARE_STATE", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RaiseVersion(_) =>
            "RAISE_VERSION", Other, Urgent, Repeat, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::AddEnrolment(_) =>
            "ADD_ENROLMENT", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::Enrol { .. } =>
            "ENROL", Growth, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RenewInstances(_) =>
            "RENEW_INSTANCES", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::EndInstance(_) =>
            "END_INSTANCE", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::ExpireInstances =>
            "EXPIRE_INSTANCES", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::BeginRun { .. } =>
            "BEGIN_RUN", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutAudience { .. } =>
            "PUT_AUDIENCE", Growth, Queued, Recall, Enforced, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveAudience(_) =>
            "REMOVE_AUDIENCE", Removal, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutIdentityProvider(_) =>
            "PUT_PLATFORM", Growth, Queued, Recall, Enforced, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveIdentityProvider(_) =>
            "REMOVE_PLATFORM", Removal, Queued, Recall, Verifiers, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::EnrolByIdentityProvider(_) =>
            "ENROL_BY_PLATFORM", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::OfferIssuingCa { .. } =>
            "OFFER_ISSUING_CA", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::CertifyIssuingCas(_) =>
            "CERTIFY_ISSUING_CAS", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutTrustDomain(_) =>
            "PUT_TRUST_DOMAIN", Growth, Queued, Recall, Enforced, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveTrustDomain(_) =>
            "REMOVE_TRUST_DOMAIN", Removal, Queued, Recall, Verifiers, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RenewTrustBundle(_) =>
            "RENEW_TRUST_BUNDLE", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::NoteRecords(_) =>
            "NOTE_RECORDS", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RaiseFinding(_) =>
            "RAISE_FINDING", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::CloseFinding { .. } =>
            "CLOSE_FINDING", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ThrottleAgent { .. } =>
            "SLOW_AGENT", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::Approve(_) =>
            "APPROVE", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::Decline(_) =>
            "DECLINE", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutGateway(_) =>
            "PUT_GATEWAY", Growth, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveGateway(_) =>
            "REMOVE_GATEWAY", Removal, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutConnection { replaces, .. } =>
            "PUT_CONNECTION", Growth, Queued, Recall, Enforced, if replaces.is_none() { Refuse } else { Accept }, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveConnection(_) =>
            "REMOVE_CONNECTION", Removal, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutBudget { .. } =>
            "PUT_BUDGET", Growth, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RemoveBudget(_) =>
            "REMOVE_BUDGET", Removal, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::LeaseBudgets(_) =>
            "LEASE_BUDGETS", Other, Queued, Repeat, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutPrices(_) =>
            "PUT_PRICES", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutRoutes { .. } =>
            "PUT_ROUTES", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::UpdateAccount(_) =>
            "UPDATE_ACCOUNT", Other, Queued, Repeat, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutRecording { .. } =>
            "PUT_RECORDING", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::NoteCalls(_) =>
            "NOTE_CALLS", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutProviderPolicy { .. } =>
            "PUT_PROVIDER_POLICY", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::LogIn(_) =>
            "LOG_IN", Growth, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ConfirmPeople(_) =>
            "CONFIRM_PEOPLE", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::HoldCall(_) =>
            "HOLD_CALL", Growth, Queued, Recall, Committed, Refuse, Reject, MIN_CLUSTER_VERSION;
        Self::AnswerCall { answer: CallAnswer::Once | CallAnswer::For(_), .. } =>
            "APPROVE_CALL", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::AnswerCall { answer: CallAnswer::No, .. } =>
            "DECLINE_CALL", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ClaimCall { release: false, .. } =>
            "CLAIM_CALL", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ClaimCall { .. } =>
            "RELEASE_CALL", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ReportCall { .. } =>
            "REPORT_CALL", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::NotePeople(_) =>
            "NOTE_PEOPLE", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ReleaseNames { .. } =>
            "RELEASE_NAMES", Other, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::ExposeKey(_) =>
            "EXPOSE_KEY", Other, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::PutPool(_) =>
            "PUT_POOL", Growth, Queued, Recall, Enforced, Accept, Reject, MIN_CLUSTER_VERSION;
        Self::RemovePool { compromised: false, .. } =>
            "REMOVE_POOL", Removal, Queued, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::RemovePool { compromised: true, .. } =>
            "REMOVE_POOL", Stop, Urgent, Recall, Verifiers, Accept, Truncate, MIN_CLUSTER_VERSION;
        Self::JoinPool(_) =>
            "JOIN_POOL", Growth, Queued, Recall, Committed, Accept, Reject, MIN_CLUSTER_VERSION;
    }
}
