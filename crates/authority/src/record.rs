//! The records of the tables. The comment on each field states an invariant that
//! [`State::validate`](crate::State::validate) checks.

use chancery_credential::{
    EpochNumber, Grant, GrantSetName, InstanceNumber, IssuerKeys, IssuerNumber, Lineage,
    NodeNumber, OwnerName, PrincipalName, Revision, SpiffeId,
};

use crate::event::Answer;
use crate::rejection::Rejection;
use crate::stamped::{Actor, RequestId};

/// An owner: responsible for agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerRecord {
    /// The primary key.
    pub name: OwnerName,
    /// At most 256 bytes.
    pub description: Box<str>,
    /// Never after the applied revision.
    pub added_at: Revision,
}

/// Grants that many agents share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantSetRecord {
    /// The primary key.
    pub name: GrantSetName,
    /// At most 64.
    pub grants: Box<[Grant]>,
    /// Never after the applied revision.
    pub changed_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
    /// The owners whose teams may assign this set to their agents. From cluster version 10 on.
    pub shared_with: Box<[OwnerName]>,
}

/// The suspension of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspensionRecord {
    /// The revision of the first suspension since the subject was last resumed. Never after the
    /// applied revision.
    pub since: Revision,
    /// Requests to resume the subject that were made before this time do not lift the suspension,
    /// in milliseconds since the Unix epoch. Set by the last suspension.
    pub asked_ms: u64,
    /// The latest request of each of the last 8 senders, the oldest first. From cluster version 12 on.
    pub by: Vec<SuspendedBy>,
}

/// Who suspended a subject, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspendedBy {
    /// The sender of the command.
    pub actor: Actor,
    /// The reason that it gave.
    pub reason: String,
}

/// An issuer: a numbered signing key of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerRecord {
    /// Below the next number to assign; never assigned twice.
    pub number: IssuerNumber,
    /// In the table of nodes.
    pub node: NodeNumber,
    /// Not after the newest epoch.
    pub epoch: EpochNumber,
    /// The process that registered the key. A node's active, non-persistent keys all have the same
    /// process and different epochs.
    pub process: u64,
    /// The public keys, which no other unexpired record shares.
    pub keys: IssuerKeys,
    /// Tokens with an earlier `rev` are refused.
    pub opened_at: Revision,
    /// How long after its retirement all tokens that it signed have expired, in milliseconds by the
    /// clock of the leader's maintenance: the longest time that the settings have demanded since it
    /// was opened.
    pub expiry_ms: u64,
    /// Its present status.
    pub standing: IssuerStanding,
    /// Set for a persistent signing key: the log time in milliseconds until which only its own node
    /// may retire it. A persistent key always supports ES256.
    pub lasts_until_ms: Option<u64>,
}

/// The status of a signing key. It only advances through the variants in order, until the key
/// expires and is deleted.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum IssuerStanding {
    /// The key is active and signs tokens.
    Open,
    /// Its tokens with a `rev` up to this revision are valid. Not before `opened_at`.
    Retired(Revision),
    /// None of its tokens is valid since this revision. Not before `opened_at`.
    Revoked(Revision),
}

/// The newest epoch.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct EpochRecord {
    /// Counts from 1.
    pub number: EpochNumber,
    /// Never after the applied revision.
    pub opened_at: Revision,
    /// Log time at that revision, in milliseconds. Never after log time.
    pub opened_at_ms: u64,
    /// Whether nodes use this epoch's keys immediately, without waiting for verifiers to learn
    /// them.
    pub emergency: bool,
}

/// The cluster ID and the cluster-wide counters.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct MetaRecord {
    /// Fixed when the cluster is created.
    pub lineage: Lineage,
    /// Greater than every number assigned.
    pub next_issuer: u32,
    /// Greater than every number assigned.
    pub next_node: u64,
    /// Tokens with an earlier `rev` are refused. Only rises; never after
    /// `view_revision`, so that a token minted now is above it.
    pub floor: Revision,
    /// The last revision that changed the revocation view, other than its time. Never after the
    /// applied revision.
    pub view_revision: Revision,
    /// The last revision under this cluster ID that removed a gateway. From cluster version 13 on.
    pub gateway_removed_at: Option<Revision>,
}

/// The cluster version: which kinds of commands and rows every node knows. Without this record it
/// is 1.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct VersionRecord {
    /// At least 2, and at most [`CLUSTER_VERSION`](crate::CLUSTER_VERSION).
    pub number: u32,
    /// Never after the applied revision.
    pub raised_at: Revision,
}

/// The offset between log time and the cluster wall clock. There is one from cluster version 2 on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalendarRecord {
    /// Log time minus the cluster wall clock, in milliseconds.
    pub ahead_ms: i64,
    /// The recent previous offsets, in the order in which they ended.
    pub former: Box<[FormerCalendar]>,
    /// The revision at which the cluster wall clock last went back so far that consumers have to
    /// discard the time that they were sent before; 0: never. Never after the applied revision.
    pub back_at: Revision,
}

/// An offset that the cluster wall clock had.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct FormerCalendar {
    /// Log time minus the cluster wall clock, in milliseconds.
    pub ahead_ms: i64,
    /// The log time at which it ended, in milliseconds.
    pub until_ms: u64,
}

/// How far the log has been applied, and the time.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockRecord {
    /// The last entry applied.
    pub applied: Revision,
    /// The greatest stamp so far, in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// The wall clock time that consumers were last sent, in seconds since the Unix epoch.
    pub announced_time_s: u64,
}

/// The key of a request. Ordered by time first, so that the oldest are dropped first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestKey {
    /// The id that the client chose, with its time converted to log time.
    pub id: RequestId,
    /// The requester: two actors may choose the same id.
    pub actor: Actor,
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestRecord {
    /// The digest of the command; another command under the same id is rejected.
    pub digest: [u8; 32],
    /// The revision at which it was decided.
    pub revision: Revision,
    /// The answer or the rejection.
    pub outcome: Result<Answer, Rejection>,
}

/// The principal or node that a key belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// An agent; its replicas may share the key.
    Agent(SpiffeId),
    /// An operator.
    Operator(PrincipalName),
    /// A service or a gateway.
    Service(PrincipalName),
    /// A node: its peer key.
    Node(NodeNumber),
    /// An instance of an agent.
    Instance(InstanceNumber),
}

/// The items, sorted and without duplicates.
pub(crate) fn sorted<T: Ord + Clone>(list: &[T]) -> Box<[T]> {
    if is_ordered(list) {
        return list.into();
    }
    let mut list = list.to_vec();
    list.sort_unstable();
    list.dedup();
    list.into_boxed_slice()
}

/// Whether the items are sorted and without duplicates.
pub(crate) fn is_ordered<T: Ord>(list: &[T]) -> bool {
    list.windows(2).all(|pair| match pair {
        [first, second] => first < second,
        _ => true,
    })
}
