//! The resources that an agent uses: audiences, grants, keys, networks and delegators.

use arcstr::ArcStr;

/// A kind of resource that an agent uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// The audience of a token.
    Audience = 1,
    /// The grant that allowed a mint.
    Grant = 2,
    /// One of the agent's registered keys. Instance keys are short-lived, and not tracked.
    Key = 3,
    /// The network from which the agent requested a token.
    Network = 4,
    /// Another agent, or a person, on whose behalf the agent acts.
    Delegator = 5,
    /// A grant under which a token was minted in advance, which is not a use of the grant.
    Prefetched = 6,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::Audience,
        Self::Grant,
        Self::Key,
        Self::Network,
        Self::Delegator,
        Self::Prefetched,
    ];

    /// The name in lower case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Audience => "audience",
            Self::Grant => "grant",
            Self::Key => "key",
            Self::Network => "network",
            Self::Delegator => "delegator",
            Self::Prefetched => "prefetched",
        }
    }
}

/// A resource that an agent uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UsedResource {
    /// The kind of resource.
    pub kind: Kind,
    /// The resource's name, such as an audience or a network prefix.
    pub name: ArcStr,
}

/// An agent's use of one resource. Times are in seconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Use {
    /// The resource.
    pub thing: UsedResource,
    /// The first known use.
    pub first: u64,
    /// The most recent use.
    pub last: u64,
    /// How many tokens were minted with the resource.
    pub minted: u64,
}
