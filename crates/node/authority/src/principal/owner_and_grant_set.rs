//! Owners and grant sets, which agents refer to by name.

use chancery_credential::{Grant, GrantSetName, OwnerName, Revision};

/// An owner: responsible for agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerRecord {
    /// The primary key.
    pub name: OwnerName,
    /// A human-readable description of the owner, at most 256 bytes.
    pub description: Box<str>,
    /// Whether the owner is a tenant. This never changes.
    pub is_tenant: bool,
    /// The revision that created the record. Never after the applied revision.
    pub added_at: Revision,
}

/// Grants that many agents share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantSetRecord {
    /// The primary key.
    pub name: GrantSetName,
    /// The set's grants, at most 64.
    pub grants: Box<[Grant]>,
    /// The revision of the last change. Never after the applied revision.
    pub changed_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
    /// The owners whose teams may assign this set to their agents.
    pub shared_with: Box<[OwnerName]>,
}
