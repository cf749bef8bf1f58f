//! Subjects by their real kinds, and their encoding in tokens, the feed of revocations and the state.
//!
//! Those formats know only agents, owners and grant sets. Instances, templates and connections are
//! encoded as grant sets with special names, which tokens list in their `set` claim. So verifiers of
//! every release revoke their tokens.

use std::fmt;

use crate::{
    Claims, ConnectionName, GrantSetName, InstanceNumber, KeyThumbprint, OwnerName, SpiffeId,
    Subject,
};

const INSTANCE: &str = "instance@";
const TEMPLATE: &str = "template@";
const CONNECTION: &str = "connection@";

/// What a suspension or a revocation covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypedSubject {
    /// The tokens of this agent, and those in which it is an actor.
    Agent(SpiffeId),
    /// The tokens of one process of an agent.
    Instance(InstanceNumber),
    /// The tokens of the agents that were created from a template.
    Template(TemplateHash),
    /// The tokens that act for this person.
    Person(SpiffeId),
    /// The tokens of every agent of this owner.
    Owner(OwnerName),
    /// The tokens that name this tenant.
    Tenant(OwnerName),
    /// The tokens that were minted under this grant set.
    GrantSet(GrantSetName),
    /// The tokens for this connection.
    Connection(ConnectionName),
    /// Every credential of the cluster.
    Everything,
}

/// The first half of the SHA-256 hash of a template's ID, which is too long for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TemplateHash(u128);

impl TemplateHash {
    /// The hash of this template.
    #[must_use]
    pub fn of(template: &SpiffeId) -> Self {
        let hash = KeyThumbprint::of_spki(template.as_str().as_bytes());
        let half = hash.as_bytes().first_chunk().copied().unwrap_or_default();
        Self(u128::from_be_bytes(half))
    }
}

impl fmt::Display for TemplateHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

impl TypedSubject {
    /// The subject as it is stored and sent.
    #[must_use]
    pub fn encode(self) -> Subject {
        match self {
            Self::Agent(id) | Self::Person(id) => Subject::Agent(id),
            Self::Owner(name) | Self::Tenant(name) => Subject::Owner(name),
            Self::GrantSet(name) => Subject::GrantSet(name),
            Self::Instance(number) => Subject::GrantSet(number.set_name()),
            Self::Template(hash) => Subject::GrantSet(GrantSetName::prefixed(TEMPLATE, hash)),
            Self::Connection(name) => Subject::GrantSet(name.set_name()),
            Self::Everything => Subject::Everything,
        }
    }

    /// The inverse of [`encode`](Self::encode), as far as names tell. Only the registry tells a
    /// person from an agent, and a tenant from an owner.
    #[must_use]
    pub fn decode(subject: &Subject) -> Self {
        match subject {
            Subject::Agent(id) => Self::Agent(id.clone()),
            Subject::Owner(name) => Self::Owner(name.clone()),
            Subject::GrantSet(name) => Self::of_set_name(name),
            Subject::Everything => Self::Everything,
        }
    }

    /// What a name in a token's `set` claim stands for.
    #[must_use]
    pub fn of_set_name(name: &GrantSetName) -> Self {
        if let Some(number) = InstanceNumber::from_set_name(name) {
            Self::Instance(number)
        } else if let Some(hash) = name.template_hash() {
            Self::Template(hash)
        } else if let Some(Ok(connection)) = name.connection_name().map(str::parse) {
            Self::Connection(connection)
        } else {
            Self::GrantSet(name.clone())
        }
    }
}

/// `KIND:NAME`, such as `instance:7`, or `everything`.
impl fmt::Display for TypedSubject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(id) => write!(formatter, "agent:{id}"),
            Self::Instance(number) => write!(formatter, "instance:{number}"),
            Self::Template(hash) => write!(formatter, "template:{hash}"),
            Self::Person(id) => write!(formatter, "person:{id}"),
            Self::Owner(name) => write!(formatter, "owner:{name}"),
            Self::Tenant(name) => write!(formatter, "tenant:{name}"),
            Self::GrantSet(name) => write!(formatter, "grant-set:{name}"),
            Self::Connection(name) => write!(formatter, "connection:{name}"),
            Self::Everything => formatter.write_str("everything"),
        }
    }
}

impl InstanceNumber {
    /// The instance's name in the `set` claim.
    #[must_use]
    pub fn set_name(self) -> GrantSetName {
        GrantSetName::prefixed(INSTANCE, self)
    }

    /// The instance that a name from [`set_name`](Self::set_name) stands for.
    #[must_use]
    pub fn from_set_name(name: &GrantSetName) -> Option<Self> {
        let digits = name.as_str().strip_prefix(INSTANCE)?;
        let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
        digits.parse().ok().filter(|_| !has_leading_zero).map(Self)
    }

    /// The encoded subject that covers the tokens of the instance and no others.
    #[must_use]
    pub fn subject(self) -> Subject {
        TypedSubject::Instance(self).encode()
    }
}

impl ConnectionName {
    /// The connection's name in the `set` claim.
    #[must_use]
    pub fn set_name(&self) -> GrantSetName {
        GrantSetName::prefixed(CONNECTION, self)
    }

    /// The encoded subject that covers the connection's tokens.
    #[must_use]
    pub fn subject(&self) -> Subject {
        TypedSubject::Connection(self.clone()).encode()
    }
}

impl GrantSetName {
    /// A template's name in the `set` claim.
    #[must_use]
    pub fn of_template(template: &SpiffeId) -> Self {
        Self::prefixed(TEMPLATE, TemplateHash::of(template))
    }

    fn template_hash(&self) -> Option<TemplateHash> {
        let digits = self.as_str().strip_prefix(TEMPLATE)?;
        let hash = u128::from_str_radix(digits, 16).ok()?;
        (digits.len() == 32).then_some(TemplateHash(hash))
    }

    /// Whether the name has the form that [`of_template`](Self::of_template) gives.
    #[must_use]
    pub fn is_of_template(&self) -> bool {
        self.template_hash().is_some()
    }

    /// The connection's name, if this has the form that [`ConnectionName::set_name`] gives.
    #[must_use]
    pub fn connection_name(&self) -> Option<&str> {
        self.as_str().strip_prefix(CONNECTION)
    }

    /// Whether the name stands for an instance of an agent or is reserved for one.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.as_str().starts_with(INSTANCE)
    }
}

impl Claims {
    /// The first instance that the token names.
    #[must_use]
    pub fn instance(&self) -> Option<InstanceNumber> {
        self.set.iter().find_map(InstanceNumber::from_set_name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_keeps_its_released_encoding() {
        let template = TemplateHash::of(&"spiffe://example.org/ci".parse().unwrap());
        for (subject, encoded) in [
            (
                TypedSubject::Instance(InstanceNumber(48_213)),
                "grant-set:instance@48213",
            ),
            (
                TypedSubject::Template(template),
                "grant-set:template@041ceda7d37cb2fd37d118588d722d29",
            ),
            (
                TypedSubject::Connection("api".parse().unwrap()),
                "grant-set:connection@api",
            ),
            (
                TypedSubject::GrantSet("readers".parse().unwrap()),
                "grant-set:readers",
            ),
        ] {
            assert_eq!(subject.clone().encode().to_string(), encoded);
            assert_eq!(TypedSubject::decode(&encoded.parse().unwrap()), subject);
        }
    }

    #[test]
    fn a_name_that_only_resembles_another_kind_is_a_grant_set() {
        for name in [
            "instance@",
            "instance@07",
            "Instance@7",
            "template@ci",
            "connection@API",
        ] {
            let name: GrantSetName = name.parse().unwrap();
            assert_eq!(
                TypedSubject::of_set_name(&name),
                TypedSubject::GrantSet(name)
            );
        }
    }
}
