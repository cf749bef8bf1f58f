//! Sets of callers.

use std::fmt;

use crate::access::role::{Role, Roles};

/// A set of callers, by kind and role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Who(u16);

impl Who {
    /// Every caller, also one without a certificate or with a key that is not registered.
    pub const ANYONE: Self = Self(1);
    /// Agents, acting on their own behalf.
    pub const AGENT: Self = Self(1 << 1);
    /// Services.
    pub const SERVICE: Self = Self(1 << 2);
    /// Operators with the role registrar.
    pub const REGISTRAR: Self = Self(1 << 3);
    /// Operators with the role responder.
    pub const RESPONDER: Self = Self(1 << 4);
    /// Operators with the role admin.
    pub const ADMIN: Self = Self(1 << 5);
    /// Operators with the role auditor.
    pub const AUDITOR: Self = Self(1 << 6);
    /// Nodes, acting on their own behalf.
    pub const NODE: Self = Self(1 << 7);
    /// The node that leads.
    pub const LEADER: Self = Self(1 << 8);
    /// The run of `chancery init` that creates the cluster.
    pub const BOOTSTRAP: Self = Self(1 << 9);
    /// People who have logged in.
    pub const PERSON: Self = Self(1 << 10);

    /// Every operator, whatever its role.
    pub const OPERATOR: Self = Self::REGISTRAR
        .or(Self::RESPONDER)
        .or(Self::ADMIN)
        .or(Self::AUDITOR);
    /// Every registered operator, agent and service, and every person who has logged in.
    pub const PRINCIPAL: Self = Self::OPERATOR
        .or(Self::AGENT)
        .or(Self::SERVICE)
        .or(Self::PERSON);

    /// The empty set.
    pub const NOBODY: Self = Self(0);

    /// The union of the two sets.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The subset that can call the client API. Excludes nodes, which use the peer listener, and
    /// `chancery init`.
    #[must_use]
    pub const fn callers(self) -> Self {
        Self(self.0 & Self::PRINCIPAL.or(Self::ANYONE).0)
    }

    /// Whether the sets share a kind or a role.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether the set has every caller, known or not.
    #[must_use]
    pub const fn is_anyone(self) -> bool {
        self.has(Self::ANYONE)
    }

    /// The set for an operator with these roles.
    #[must_use]
    pub fn of_roles(roles: Roles) -> Self {
        roles.iter().fold(Self::NOBODY, |who, role| {
            who.or(match role {
                Role::Registrar => Self::REGISTRAR,
                Role::Responder => Self::RESPONDER,
                Role::Admin => Self::ADMIN,
                Role::Auditor => Self::AUDITOR,
            })
        })
    }
}

/// Formats the set as a list, such as `agents, services, operators`.
impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [(Who, &str); 12] = [
            (Who::ANYONE, "anyone"),
            (Who::AGENT, "agents"),
            (Who::SERVICE, "services"),
            (Who::PERSON, "people"),
            (Who::OPERATOR, "operators"),
            (Who::REGISTRAR, "registrars"),
            (Who::RESPONDER, "responders"),
            (Who::ADMIN, "admins"),
            (Who::AUDITOR, "auditors"),
            (Who::NODE, "nodes"),
            (Who::LEADER, "the leader"),
            (Who::BOOTSTRAP, "the operator who creates the cluster"),
        ];
        let mut left = *self;
        let mut separator = "";
        for (who, name) in NAMES {
            if left.0 & who.0 == who.0 {
                write!(f, "{separator}{name}")?;
                separator = ", ";
                left = Self(left.0 & !who.0);
            }
        }
        Ok(())
    }
}
