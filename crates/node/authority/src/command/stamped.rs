//! The metadata of every command: the requester, the node that received the request, the reason,
//! the request id and the leader's timestamp.

use std::fmt;

use chancery_credential::{NodeNumber, PrincipalName, Revision, SpiffeId};

use crate::access::evidence::Evidence;
use crate::command::Command;

/// A command as it is in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamped {
    /// The command itself.
    pub command: Command,
    /// The requester, the reason and the request id.
    pub meta: Meta,
    /// The leader's stamp, with the time.
    pub stamp: Stamp,
}

/// The requester and its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The requester.
    pub actor: Actor,
    /// How the actor proved who it is. The proof has to hold when the command is applied, too.
    pub evidence: Evidence,
    /// The node that authenticated the actor.
    pub via: NodeNumber,
    /// The revision at which that node authorized the actor.
    pub authorised_at: Revision,
    /// The reason given for the change, for the audit log. At most 512 bytes.
    pub reason: String,
    /// Identifies the request, so that a retry is not carried out again.
    pub request: RequestId,
    /// SHA-256 over the canonical bytes of the client's request, without the stamp: tells a retry
    /// from another command under the same id.
    pub digest: [u8; 32],
    /// Whether a tool sent the command to make the registry match files. Never set below cluster
    /// version 27.
    pub is_from_files: bool,
}

/// The sender of a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Actor {
    /// An operator: a person, or a tool of that person.
    Operator(PrincipalName),
    /// A service. Only a gateway may send commands.
    Service(PrincipalName),
    /// An agent, which may revoke its own tokens and manage its own instances.
    Agent(SpiffeId),
    /// A node, which manages its own keys and, as the leader, sends maintenance commands.
    Node(NodeNumber),
    /// `chancery init`, which creates the cluster when there are no principals yet.
    Bootstrap,
    /// An identity provider whose token was presented, to enrol an instance, sign in or suspend an
    /// agent.
    IdentityProvider(PrincipalName),
    /// A person who has logged in. They can start and end their own runs, and answer their held calls.
    Person(SpiffeId),
}

impl Actor {
    /// Whether it is the operator with this name.
    #[must_use]
    pub fn is_operator(&self, name: &PrincipalName) -> bool {
        matches!(self, Self::Operator(own) if own == name)
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator(name) => write!(f, "operator:{name}"),
            Self::Service(name) => write!(f, "service:{name}"),
            Self::Agent(id) => write!(f, "agent:{id}"),
            Self::Node(number) => write!(f, "node:{number}"),
            Self::Bootstrap => f.write_str("birth"),
            Self::IdentityProvider(name) => write!(f, "platform:{name}"),
            Self::Person(id) => write!(f, "person:{id}"),
        }
    }
}

/// Names one request of one actor.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// When it was first sent, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Chosen at random by the client.
    pub random: [u8; 16],
}

/// What the leader adds to a command. Public: nothing secret may be derived from it.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Log time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The time that most nodes' clocks show, in milliseconds since the Unix epoch. Absent if the
    /// leader does not know it.
    pub wall_clock_ms: Option<u64>,
    /// Random bytes from the leader, identical on every node that applies the command.
    pub entropy: [u8; 32],
}
