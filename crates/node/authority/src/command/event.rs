//! The result of a command: the events that each consumer must publish, and the response.

use std::net::IpAddr;

use chancery_credential::{
    Audience, EpochNumber, GrantSetName, InstanceNumber, KeyThumbprint, NodeNumber, OwnerName,
    PrincipalName, Revision, SigningKeyNumber, SpiffeId,
};
use chancery_revocation::Change;

use crate::command::rejection::{Reason, Rejection};

/// One consequence of a command, in the order in which they have to be published.
/// The changed records are read from the [`State`](crate::State).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A change to the revocation view, which decides whether tokens are valid.
    View(Change),
    /// An agent was registered, changed, suspended, resumed or removed, or one of its instances
    /// enrolled or ended.
    AgentChanged(SpiffeId),
    /// An owner was added, suspended or resumed.
    OwnerChanged(OwnerName),
    /// A grant set was created, changed, removed, suspended or resumed.
    GrantSetChanged(GrantSetName),
    /// An audience's token settings were set or removed.
    AudienceChanged(Audience),
    /// An operator was added, changed or removed.
    OperatorChanged(PrincipalName),
    /// A service or a gateway was added, changed or removed.
    ServiceChanged(PrincipalName),
    /// A connection, a budget or a price was created, changed or removed. Leases do not count.
    ConnectionsChanged,
    /// An identity provider was added, changed or removed.
    IdentityProvidersChanged,
    /// A key was registered or removed, or its holder's record changed.
    KeyChanged(KeyThumbprint),
    /// A node was admitted, quarantined, retired, readmitted or removed.
    NodeChanged(NodeNumber),
    /// A finding was raised, updated or closed, or a throttle was applied or lifted.
    FindingsChanged,
    /// The settings changed.
    SettingsChanged,
    /// A new epoch began, so every minting process must register a new signing key.
    EpochOpened {
        /// The epoch.
        epoch: EpochNumber,
        /// Whether the new keys sign immediately, without waiting for verifiers to learn them.
        emergency: bool,
    },
    /// All minting in the cluster was suspended (`true`) or resumed (`false`).
    EverythingSuspended(bool),
    /// The cluster wall clock went back: consumers have to discard the time that they were sent.
    TimeWentBack,
    /// A caller may have lost its authorization: open streams have to check theirs again.
    AuthorizationLost,
    /// The command revoked tokens only because it took grants away. A gateway's open stream may
    /// continue if the remaining grants allow it.
    OnlyGrantsNarrowed,
    /// The answer to the requester. It is the last event of every accepted command.
    Answer {
        /// The revision of the change; for a retry, that of the first attempt.
        revision: Revision,
        /// The answer.
        answer: Answer,
    },
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Done; there is nothing to return.
    Nothing,
    /// The id of the registered agent.
    Agent(SpiffeId),
    /// The number of the node admitted.
    Node(NodeNumber),
    /// The number of the signing key that was registered.
    SigningKey(SigningKeyNumber),
    /// The number of the epoch opened.
    Epoch(EpochNumber),
    /// The signing keys revoked or retired.
    SigningKeys(Vec<SigningKeyNumber>),
    /// Whether updating an agent or a grant set revoked its existing tokens.
    TokensRevoked(bool),
    /// For a resumption, and for the revocation of a subject's tokens: whether the subject can mint
    /// again at once. It cannot while something that covers it is suspended. Its previous tokens
    /// stay revoked either way.
    MayMintAnew(bool),
    /// How many expired registrations or other expired rows were dropped.
    Expired(u32),
    /// The number of the instance that enrolled.
    Instance(InstanceNumber),
    /// The instance's key was copied: another run with the same key began from this address.
    KeyCopied(IpAddr),
    /// The command awaits approval, under this number.
    Pending(Revision),
}

impl Answer {
    /// For a command that awaits approval, the rejection that reports this; otherwise `None`.
    #[must_use]
    pub fn pending(&self) -> Option<Rejection> {
        match self {
            Self::Pending(number) => Some(Rejection::new(Reason::TwoPersonApprovalNeeded, number)),
            _ => None,
        }
    }
}
