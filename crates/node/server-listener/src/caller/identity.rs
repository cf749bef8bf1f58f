//! What a service knows about its caller.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use chancery_authority::{Actor, Evidence, Role, Roles, Who};
use chancery_credential::{
    CertificateThumbprint, InstanceNumber, PrincipalName, Revision, SpiffeId,
};
use chancery_revocation::BootTime;
use chancery_wire::reasons::ReasonCode;
use tonic::{Code, Status};

use super::{authorization::Authorization, certified::CertifiedCaller, refusal::refuse};

/// The principal that is calling.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Identity {
    /// Not identified: the route is open to anyone, as health and the JWKS are.
    Anyone,
    /// A person who operates the cluster, or a tool of theirs.
    Operator {
        /// Unique among operators.
        name: PrincipalName,
        roles: Roles,
    },
    /// A resource server, which verifies and checks.
    Service {
        /// Unique among services.
        name: PrincipalName,
    },
    /// An agent, which mints.
    Agent {
        /// Its SPIFFE ID.
        id: SpiffeId,
        /// The instance that is calling; none if it called with a key of the agent itself.
        instance: Option<InstanceNumber>,
    },
    /// A person who has logged in. They have no role.
    Person {
        /// Their SPIFFE ID.
        id: SpiffeId,
    },
}

impl Identity {
    /// Whether both are the same principal, even if its roles have changed.
    #[must_use]
    pub fn is_same_principal(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Anyone, Self::Anyone) => true,
            (Self::Operator { name, .. }, Self::Operator { name: other, .. })
            | (Self::Service { name }, Self::Service { name: other }) => name == other,
            (
                Self::Agent { id, instance },
                Self::Agent {
                    id: other,
                    instance: others,
                },
            ) => id == other && instance == others,
            (Self::Person { id }, Self::Person { id: other }) => id == other,
            _ => false,
        }
    }

    /// The instance of an agent that is calling.
    #[must_use]
    pub const fn instance(&self) -> Option<InstanceNumber> {
        match self {
            Self::Agent { instance, .. } => *instance,
            _ => None,
        }
    }

    /// Whether this identity is in the set `who`.
    #[must_use]
    pub fn is_among(&self, who: Who) -> bool {
        who.is_anyone()
            || match self {
                Self::Anyone => false,
                Self::Agent { .. } => who.has(Who::AGENT),
                Self::Service { .. } => who.has(Who::SERVICE),
                Self::Person { .. } => who.has(Who::PERSON),
                Self::Operator { roles, .. } => who.has(Who::of_roles(*roles)),
            }
    }

    /// Whether it is an operator with this role.
    #[must_use]
    pub fn has_role(&self, role: Role) -> bool {
        matches!(self, Self::Operator { roles, .. } if roles.contains(role))
    }

    /// Its roles; none unless it is an operator.
    #[must_use]
    pub fn roles(&self) -> Roles {
        match self {
            Self::Operator { roles, .. } => *roles,
            _ => Roles::NONE,
        }
    }

    /// The person's id, if it is one.
    #[must_use]
    pub fn person(&self) -> Option<&SpiffeId> {
        match self {
            Self::Person { id } => Some(id),
            _ => None,
        }
    }

    /// The agent's id, if it is one.
    #[must_use]
    pub fn agent(&self) -> Option<&SpiffeId> {
        match self {
            Self::Agent { id, .. } => Some(id),
            _ => None,
        }
    }
}

/// `agent:spiffe://…`, `operator:<name>`, `service:<name>`, `person:spiffe://…` or `anyone`.
impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anyone => f.write_str("anyone"),
            Self::Operator { name, .. } => write!(f, "operator:{name}"),
            Self::Service { name } => write!(f, "service:{name}"),
            Self::Agent { id, .. } => write!(f, "agent:{id}"),
            Self::Person { id } => write!(f, "person:{id}"),
        }
    }
}

/// The caller of a request. The layer puts it into the extensions of every request that it
/// authorizes.
#[derive(Clone)]
pub struct Caller {
    /// The principal, according to the registry.
    pub identity: Identity,
    /// How it proved its identity. On a route that is open to anyone, the key may be missing or
    /// not registered.
    pub evidence: Evidence,
    /// The certificate that carried the key. The `cnf` claim binds a token to it.
    pub certificate: Option<CertificateThumbprint>,
    /// The X.509-SVID that authenticated the caller, if it did not use a registered key.
    pub certified: Option<Arc<CertifiedCaller>>,
    /// The address that it called from.
    pub address: IpAddr,
    /// The revision of the registry by which it was authorized, or an earlier one.
    pub authorised_at: Revision,
    /// Whether the request says that it is a retry.
    pub retried: bool,
    /// The deadline for the response to a unary request.
    pub answer_by: BootTime,
    pub(super) authorization: Arc<Authorization>,
}

impl Caller {
    /// Takes the caller out of the extensions of `request`.
    ///
    /// # Errors
    ///
    /// `INTERNAL` when the service is not behind the layer: then the caller was not authorized,
    /// and nothing may be done for it.
    pub fn take<T>(request: &mut tonic::Request<T>) -> Result<Self, Status> {
        request.extensions_mut().remove().ok_or_else(|| {
            refuse(
                Code::Internal,
                ReasonCode::CALLER_NOT_JUDGED,
                "internal error: the request reached a service without being authenticated",
                "report this as a bug in Chancery, and use another node",
            )
        })
    }

    /// Checks the caller's authorization again. The layer does that at each frame of a stream;
    /// a service that acts on several messages of one frame does it before each of them. Costs
    /// one comparison when nothing has changed.
    ///
    /// # Errors
    ///
    /// The refusal, when the caller is no longer authorized.
    pub fn check_still_authorized(&self) -> Result<(), Status> {
        self.authorization.check().map_err(Status::from)
    }

    /// The newest cluster version that the caller says it knows.
    #[must_use]
    pub fn knows_version(&self) -> Option<u32> {
        self.authorization.knows_version()
    }

    /// Refuses a message of a stream while too many of the caller's messages have been
    /// rejected.
    ///
    /// # Errors
    ///
    /// `TOO_MANY_REJECTIONS`, for this message.
    pub fn hear(&self) -> Result<(), Status> {
        self.authorization.check_rejections().map_err(Status::from)
    }

    /// Counts the rejection of one message of a stream. The layer counts those of whole
    /// requests.
    pub fn count_refusal(&self, refusal: &Status) {
        if !super::rejections::is_about_tenant(refusal) {
            self.authorization.count(refusal.code());
        }
    }

    /// The actor that the log records for a command of this caller.
    ///
    /// # Errors
    ///
    /// `UNAUTHENTICATED` for [`Identity::Anyone`]: no method that sends commands is open to
    /// anyone.
    pub fn actor(&self) -> Result<Actor, Status> {
        match &self.identity {
            Identity::Operator { name, .. } => Ok(Actor::Operator(name.clone())),
            Identity::Service { name } => Ok(Actor::Service(name.clone())),
            Identity::Agent { id, .. } => Ok(Actor::Agent(id.clone())),
            Identity::Person { id } => Ok(Actor::Person(id.clone())),
            Identity::Anyone => Err(refuse(
                Code::Unauthenticated,
                ReasonCode::NO_CERTIFICATE,
                "this command requires a registered key, and the caller did not authenticate with \
                 one",
                "call with the certificate and key of an operator or agent",
            )),
        }
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller")
            .field("identity", &self.identity)
            .field("evidence", &self.evidence)
            .field("authorised_at", &self.authorised_at)
            .finish_non_exhaustive()
    }
}
