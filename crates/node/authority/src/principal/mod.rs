//! Principals, as the directory returns them.
//!
//! A principal is a caller with registered keys: an [`agent`](crate::agent), an `operator` or a
//! `service`. `transitions` changes operators, services, owners and grant sets.
//! `expiry_transitions` drops expired registrations.

mod expiry_transitions;
pub(crate) mod keys;
pub(crate) mod operator;
pub(crate) mod owner_and_grant_set;
pub(crate) mod service;
mod transitions;

use std::ops::Deref;
use std::sync::Arc;

use chancery_credential::{Audience, GrantSetName, OwnerName, SpiffeId};
use chancery_reasons::ReasonCode;

use crate::agent::AgentRecord;
use crate::instance::InstanceRecord;
use crate::person::{LoginRecord, Person};
use crate::principal::operator::OperatorRecord;
use crate::principal::owner_and_grant_set::{GrantSetRecord, OwnerRecord};
use crate::principal::service::ServiceRecord;

/// An agent's entry in the directory, with its suspension status. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentEntry {
    /// Its registration, as its templates limit it now.
    pub record: Arc<AgentRecord>,
    /// Whether it is itself suspended.
    pub suspended: bool,
    /// The instance that the key belongs to; none if it is a key of the agent itself.
    pub instance: Option<InstanceEntry>,
}

/// An instance's entry in the directory, with its suspension status. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceEntry {
    /// Its record.
    pub record: Arc<InstanceRecord>,
    /// Whether it is itself suspended.
    pub suspended: bool,
}

impl AgentEntry {
    /// The person for whom the calling instance acts.
    #[must_use]
    pub fn person(&self) -> Option<&Person> {
        self.instance.as_ref()?.record.person()
    }

    /// The names that the agent's credentials carry among their grant sets, so that suspending its
    /// instance or one of its templates revokes them at verifiers of any release.
    pub fn revocation_names(&self) -> impl Iterator<Item = GrantSetName> {
        let instance = self
            .instance
            .iter()
            .map(|instance| instance.record.number.set_name());
        instance.chain(self.templates.iter().map(GrantSetName::of_template))
    }
}

impl Deref for AgentEntry {
    type Target = AgentRecord;

    fn deref(&self) -> &AgentRecord {
        &self.record
    }
}

/// An owner's entry in the directory, with its suspension status. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerEntry {
    /// Its record.
    pub record: Arc<OwnerRecord>,
    /// Whether it is suspended, so that its agents cannot mint.
    pub suspended: bool,
}

/// A grant set's entry in the directory, with its suspension status. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantSetEntry {
    /// Its grants.
    pub record: Arc<GrantSetRecord>,
    /// Whether it is suspended, so that nothing is minted under it.
    pub suspended: bool,
}

/// The principal that a key belongs to. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// An agent.
    Agent(AgentEntry),
    /// An operator.
    Operator(Arc<OperatorRecord>),
    /// A service or a gateway.
    Service(Arc<ServiceRecord>),
    /// A person, by one of their login keys.
    Person(Arc<LoginRecord>),
}

impl Principal {
    /// Whether it is a gateway.
    #[must_use]
    pub fn is_gateway(&self) -> bool {
        matches!(self, Self::Service(record) if record.is_gateway())
    }

    /// A service's audiences; empty for gateways and other principals.
    #[must_use]
    pub fn audiences(&self) -> &[Audience] {
        match self {
            Self::Service(record) => &record.audiences,
            Self::Agent(_) | Self::Operator(_) | Self::Person(_) => &[],
        }
    }

    /// When its registration expires, in seconds since the Unix epoch; 0: never.
    #[must_use]
    pub fn expires_at(&self) -> u64 {
        match self {
            Self::Agent(entry) => entry.record.expires_at,
            Self::Operator(record) => record.expires_at,
            Self::Person(login) => login.expires_at,
            Self::Service(_) => 0,
        }
    }

    /// Whether its registration has expired at `now_s`.
    #[must_use]
    pub fn has_ended(&self, now_s: u64) -> bool {
        has_ended(self.expires_at(), now_s)
    }
}

/// Whether a registration with the expiry `expires_at` (0: never) has expired at `now_s`.
pub(crate) const fn has_ended(expires_at: u64, now_s: u64) -> bool {
    expires_at != 0 && expires_at <= now_s
}

/// Why a caller is not authorized.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenial {
    /// The key is not registered.
    #[error("the key is not registered")]
    Unknown,
    /// The registration has expired.
    #[error("the registration has expired")]
    Expired,
    /// The agent itself is suspended.
    #[error("the agent is suspended")]
    Suspended,
    /// The template that the agent was created from is suspended.
    #[error("the agent's template `{0}` is suspended")]
    TemplateSuspended(SpiffeId),
    /// The template that the agent was created from is no longer registered.
    #[error("the agent's template `{0}` was removed")]
    TemplateRemoved(SpiffeId),
    /// This instance of the agent is suspended.
    #[error("this instance of the agent is suspended")]
    InstanceSuspended,
    /// One of the agent's owners is suspended.
    #[error("the agent's owner `{0}` is suspended")]
    OwnerSuspended(OwnerName),
    /// The person, or the person for whom the instance acts, is suspended.
    #[error("the person `{0}` is suspended")]
    PersonSuspended(SpiffeId),
    /// The tenant that the token names, or the tenant of the person for whom the caller acts, is
    /// suspended.
    #[error("the tenant `{0}` is suspended")]
    TenantSuspended(OwnerName),
    /// The instance's person has presented no recent ID token that the current rules accept.
    #[error(
        "the identity provider has not recently confirmed that this run's person may run the agent"
    )]
    LoginRequired,
}

impl AccessDenial {
    /// The stable `UPPER_SNAKE` reason code.
    #[must_use]
    pub const fn code(&self) -> ReasonCode {
        match self {
            Self::Unknown => ReasonCode::UNKNOWN_KEY,
            Self::Expired => ReasonCode::REGISTRATION_EXPIRED,
            Self::Suspended | Self::TemplateSuspended(_) => ReasonCode::AGENT_SUSPENDED,
            Self::TemplateRemoved(_) => ReasonCode::AGENT_REMOVED,
            Self::InstanceSuspended => ReasonCode::INSTANCE_SUSPENDED,
            Self::OwnerSuspended(_) => ReasonCode::OWNER_SUSPENDED,
            Self::PersonSuspended(_) => ReasonCode::PERSON_SUSPENDED,
            Self::TenantSuspended(_) => ReasonCode::TENANT_SUSPENDED,
            Self::LoginRequired => ReasonCode::LOGIN_REQUIRED,
        }
    }

    /// Advice for the denied caller on how to get access.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Unknown => "register the key, or connect with a registered key",
            Self::Expired => {
                "if you signed in through SSO, run `chancery login`; otherwise ask a registrar to \
                 register the agent again, or an admin to register the operator again"
            }
            Self::PersonSuspended(_) | Self::TenantSuspended(_) => {
                "ask a responder about the suspension"
            }
            Self::TemplateRemoved(_) => "ask a registrar to register the template again",
            Self::LoginRequired => "run `chancery login`; the run then continues",
            Self::InstanceSuspended => {
                "ask a responder to resume the instance; `chancery history` shows why it was \
                 suspended. If its key was copied, the responder must remove the instance before \
                 resuming it, and the program then enrols again"
            }
            Self::Suspended | Self::TemplateSuspended(_) | Self::OwnerSuspended(_) => {
                "ask a responder to resume the suspended agent, template or owner; tokens minted \
                 before the suspension stay revoked"
            }
        }
    }
}
