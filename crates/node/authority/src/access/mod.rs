//! Permissions. [`TABLE`] lists, for each operation, which callers may request it and how they
//! authenticate. Nodes check a request against the table when it arrives, and again when its
//! command is applied. `docs/reference/permissions.md` is generated from the table.
//!
//! `evidence` describes how callers authenticate, and `authorization` checks a sender against the
//! state. `gains` computes the access that a command adds. `team` and `limits` restrict operators
//! who manage only some owners' agents.

mod authorization;
pub(crate) mod evidence;
pub(crate) mod gains;
mod limits;
mod operation;
pub(crate) mod role;
mod team;
mod who;

use chancery_credential::Subject;

use crate::access::role::Roles;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::node::issuance_log_head::RecordsHead;

pub use operation::{Operation, Rule, TABLE};
pub use who::Who;

impl Command {
    /// The operation in the table that the command belongs to.
    #[must_use]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn operation(&self) -> Operation {
        match self {
            Self::Bootstrap(_) => Operation::Bootstrap,
            Self::RegisterAgent(_)
            | Self::RegisterAgents(_)
            | Self::UpdateAgent { .. }
            | Self::RemoveAgent(_)
            | Self::AddOwner { .. }
            | Self::KeepPublicKey(_)
            | Self::PutGrantSet { .. }
            | Self::RemoveGrantSet(_) => Operation::RegisterAgents,
            Self::PutIdentityProvider(spec) if spec.has_operators() => Operation::RegisterOperators,
            Self::AddEnrolment(spec) if spec.is_for_person() => Operation::StartRun,
            Self::AddEnrolment(_)
            | Self::PutIdentityProvider(_)
            | Self::RemoveIdentityProvider(_)
            | Self::ShareGrantSet { .. } => Operation::RegisterAgents,
            Self::SignIn(_) | Self::LogIn(_) => Operation::SignIn,
            Self::AnswerCall { .. } => Operation::AnswerCalls,
            Self::HoldCall(_) | Self::ClaimCall { .. } | Self::ReportCall { .. } => {
                Operation::HoldCalls
            }
            Self::ReleaseNames { .. } => Operation::ReleaseNames,
            Self::ExposeKey(_) => Operation::ExposeKey,
            Self::SignOut => Operation::SignOut,
            Self::Enrol { .. } | Self::EnrolByIdentityProvider(_) => Operation::Enrol,
            Self::RenewInstances(_) | Self::ConfirmPeople(_) | Self::NotePeople(_) => {
                Operation::RenewInstances
            }
            Self::EndInstance(_) => Operation::EndInstance,
            Self::BeginRun { .. } => Operation::BeginRun,
            Self::AddService(_)
            | Self::UpdateService(_)
            | Self::RemoveService(_)
            | Self::PutAudience { .. }
            | Self::RemoveAudience(_) => Operation::RegisterServices,
            Self::AddOperator(_) | Self::UpdateOperator(_) | Self::RemoveOperator(_) => {
                Operation::RegisterOperators
            }
            Self::Suspend(_) | Self::RevokeTokens(_) => Operation::Suspend,
            Self::Resume(_) => Operation::Resume,
            Self::RevokeToken { agent: Some(_), .. } => Operation::RevokeToken,
            // A bare id does not prove whose token it is.
            Self::RevokeToken { agent: None, .. } => Operation::RevokeTokenId,
            Self::RevokeSigningKey(_)
            | Self::RevokeEpoch(_)
            | Self::OpenEpoch { emergency: true } => Operation::RevokeKeys,
            Self::OpenEpoch { emergency: false } => Operation::RotateKeys,
            Self::AdmitNode(_)
            | Self::RevokeNode(_)
            | Self::RetireNode(_)
            | Self::ReadmitNode { .. }
            | Self::PromoteNode { .. }
            | Self::RemoveNode { .. }
            | Self::PutPool(_)
            | Self::RemovePool { .. } => Operation::ManageNodes,
            Self::JoinPool(_) => Operation::AdmitReplicas,
            Self::OfferIssuingCa { .. } => Operation::OfferIssuingCa,
            Self::NoteRecords(_) | Self::NoteCalls(_) => Operation::NoteRecords,
            Self::CloseFinding { .. } | Self::ThrottleAgent { .. } => Operation::SlowAgents,
            Self::Approve(_) | Self::Decline(_) => Operation::Approve,
            Self::CertifyIssuingCas(_) => Operation::CertifyIssuingCas,
            Self::PutTrustDomain(_) | Self::RemoveTrustDomain(_) => Operation::ManageTrustDomains,
            Self::PutGateway(_)
            | Self::RemoveGateway(_)
            | Self::PutConnection { .. }
            | Self::PutRoutes { .. }
            | Self::PutRecording { .. }
            | Self::PutProviderPolicy { .. }
            | Self::RemoveConnection(_) => Operation::ManageGateways,
            Self::PutBudget { .. } | Self::RemoveBudget(_) | Self::PutPrices(_) => {
                Operation::ManageBudgets
            }
            Self::LeaseBudgets(_) => Operation::LeaseBudgets,
            Self::UpdateAccount(_) => Operation::UpdateAccounts,
            Self::SetSettings(_) => Operation::ChangeSettings,
            Self::RaiseVersion(_) => Operation::RaiseVersion,
            Self::OpenSigningKey(_) => Operation::OpenSigningKey,
            Self::Tick
            | Self::ReleaseSigningKey(_)
            | Self::RetireSigningKey(_)
            | Self::ExpireSigningKey(_)
            | Self::ExpireRegistrations
            | Self::ExpireInstances
            | Self::RaiseGcHorizon(_)
            | Self::ForgetPrevious(_)
            | Self::RenewTrustBundle(_)
            | Self::RaiseFinding(_)
            | Self::CompareState { .. } => Operation::Maintain,
        }
    }

    /// Checks whether `actor` may send the command; `roles` are an operator's, and empty for
    /// others. `apply` checks whether the command's subject exists, and its state.
    ///
    /// # Errors
    /// [`Reason::RoleMissing`], [`Reason::NotYourToken`], [`Reason::NotYourNode`].
    pub fn check_permission(&self, actor: &Actor, roles: Roles) -> Result<(), Rejection> {
        self.check_permission_for(self.operation(), actor, roles)
    }

    /// Like [`check_permission`](Self::check_permission), for an `operation` that the caller
    /// derived from the state.
    pub(crate) fn check_permission_for(
        &self,
        operation: Operation,
        actor: &Actor,
        roles: Roles,
    ) -> Result<(), Rejection> {
        let who = operation.rule().who;
        let allowed = match (actor, self) {
            (Actor::Operator(_), _) => who.has(Who::of_roles(roles)),
            (Actor::Service(_), _) => who.has(Who::SERVICE),
            (Actor::Person(_), _) => who.has(Who::PERSON),
            (Actor::Agent(id), Self::RevokeToken { agent, .. }) if who.has(Who::AGENT) => {
                if agent.as_ref() != Some(id) {
                    return Err(Rejection::new(Reason::NotYourToken, id));
                }
                true
            }
            // `authorize` checks the secret, and whose instance it is.
            (
                Actor::Agent(_),
                Self::Enrol { .. } | Self::EndInstance(_) | Self::BeginRun { .. },
            ) => true,
            (Actor::Agent(_), _) => false,
            (Actor::Node(number), Self::OpenSigningKey(request)) => {
                if request.node != *number {
                    return Err(Rejection::new(Reason::NotYourNode, number));
                }
                true
            }
            (
                Actor::Node(number),
                Self::OfferIssuingCa { node, .. }
                | Self::NoteRecords(RecordsHead { node, .. })
                | Self::NoteCalls(crate::CallLogHead { node, .. }),
            ) => {
                if node != number {
                    return Err(Rejection::new(Reason::NotYourNode, number));
                }
                true
            }
            (
                Actor::Node(_),
                Self::RenewInstances(_)
                | Self::ConfirmPeople(_)
                | Self::NotePeople(_)
                | Self::JoinPool(_),
            ) => who.has(Who::NODE),
            // Which node leads is not part of the state, so here every node may send the leader's
            // commands. The leader refuses them from others (`propose/forwarded.rs`).
            (Actor::Node(_), _) => who.has(Who::LEADER),
            (Actor::Bootstrap, _) => who.has(Who::BOOTSTRAP),
            // `authorize` checks that the subject is an agent or an instance of the provider's rules.
            (
                Actor::IdentityProvider(_),
                Self::EnrolByIdentityProvider(_)
                | Self::SignIn(_)
                | Self::LogIn(_)
                | Self::Suspend(Subject::Agent(_) | Subject::GrantSet(_)),
            ) => true,
            (Actor::IdentityProvider(_), _) => false,
        };
        if allowed {
            Ok(())
        } else {
            Err(Rejection::new(Reason::RoleMissing, actor))
        }
    }
}
