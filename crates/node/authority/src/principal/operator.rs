//! Operators: people and their tools. As in [`agent`](crate::agent), each function destructures all
//! fields.

use std::ops::Deref;

use chancery_credential::{KeyThumbprint, OwnerName, PrincipalName, Revision};

use crate::access::role::{Role, Roles};
use crate::bounds::MAX_KEYS;
use crate::command::details::Details;
use crate::command::rejection::{Reason, Rejection};
use crate::principal::keys::KeyChange;
use crate::sso::SignedIn;
use crate::state::encoding::Canonical;
use crate::state::validate::within;

/// Maximum number of owners that an operator can be limited to.
pub const MAX_OPERATOR_OWNERS: usize = 64;

/// What an operator is registered with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorSpec {
    /// The operator's unique name.
    pub name: PrincipalName,
    /// The operator's roles, at least one.
    pub roles: Roles,
    /// The operator's 1 to 8 keys. No other principal or node may have them.
    pub keys: Vec<KeyThumbprint>,
    /// When the registration expires, in seconds since the Unix epoch; 0: never.
    pub expires_at: u64,
    /// The only owners whose agents it manages; empty: all. At most 64, none for an admin.
    pub owners: Vec<OwnerName>,
}

/// A change of an operator. Absent fields stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorChange {
    /// Which operator.
    pub name: PrincipalName,
    /// All roles that it has afterwards; at least one.
    pub roles: Option<Roles>,
    /// Keys to add and to remove.
    pub keys: KeyChange,
    /// When the registration expires, in seconds since the Unix epoch; 0: never.
    pub expires_at: Option<u64>,
    /// All owners whose agents it manages afterwards; empty: no limit.
    pub owners: Option<Vec<OwnerName>>,
}

/// A registered operator. At least one of them is an admin with no expiry date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorRecord {
    /// The operator's registration, with its keys sorted and deduplicated.
    pub spec: OperatorSpec,
    /// The revision that created the record. Never after the applied revision.
    pub added_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
    /// How it signed in; `None` for a registration that an admin made.
    pub signed_in: Option<Box<SignedIn>>,
}

impl Deref for OperatorRecord {
    type Target = OperatorSpec;

    fn deref(&self) -> &OperatorSpec {
        &self.spec
    }
}

impl OperatorSpec {
    /// Whether the operator has more access than `roles` and `owners` would give: an additional
    /// role, or the agents of an additional owner. An empty list of owners means all owners.
    pub(crate) fn exceeds(&self, roles: Roles, owners: &[OwnerName]) -> bool {
        let has_more_owners =
            self.owners.is_empty() || self.owners.iter().any(|it| !owners.contains(it));
        self.roles.iter().any(|it| !roles.contains(it)) || !owners.is_empty() && has_more_owners
    }

    /// Whether the operator is an admin with no expiry date.
    pub(crate) fn is_permanent_admin(&self) -> bool {
        self.roles.contains(Role::Admin) && self.expires_at == 0
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            name: _,
            roles,
            keys,
            expires_at,
            owners,
        } = self;
        details.field("roles", roles.as_typed());
        details.keys(keys);
        details.expiry(*expires_at);
        for owner in owners {
            details.field("owner", owner);
        }
    }
}

impl OperatorChange {
    /// The operator with the change made.
    ///
    /// # Errors
    /// [`Reason::KeyNotTheirs`].
    pub(crate) fn applied_to(&self, previous: &OperatorSpec) -> Result<OperatorSpec, Rejection> {
        let Self {
            name,
            roles,
            keys,
            expires_at,
            owners,
        } = self;
        Ok(OperatorSpec {
            name: name.clone(),
            roles: roles.unwrap_or(previous.roles),
            keys: keys.applied_to(&previous.keys)?,
            expires_at: expires_at.unwrap_or(previous.expires_at),
            owners: owners.as_ref().unwrap_or(&previous.owners).clone(),
        })
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            name: _,
            roles,
            keys,
            expires_at,
            owners,
        } = self;
        if let Some(roles) = roles {
            details.field("roles", roles.as_typed());
        }
        keys.describe(details);
        if let Some(expires_at) = expires_at {
            details.field("expires-at", expires_at);
        }
        if let Some(owners) = owners {
            details.flag("no-owner-limit", owners.is_empty());
            for owner in owners {
                details.field("owner", owner);
            }
        }
    }
}

impl OperatorRecord {
    /// Writes the record's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            spec:
                OperatorSpec {
                    name,
                    roles,
                    keys,
                    expires_at,
                    owners,
                },
            added_at,
            asked_ms,
            signed_in,
        } = self;
        out.text(name.as_str());
        out.u8(roles.bits());
        out.keys(keys);
        out.u64(*expires_at);
        out.u64(added_at.0);
        out.u64(*asked_ms);
        // Omitted when absent, so that stored rows keep their digest.
        if !owners.is_empty() {
            out.text("owners");
            out.list(owners, |out, owner| out.text(owner.as_str()));
        }
        if let Some(signed_in) = signed_in {
            signed_in.encode(out);
        }
    }

    pub(crate) fn is_sound(&self, applied: Revision) -> bool {
        !self.roles.is_empty() && within(&self.keys, 1, MAX_KEYS) && self.added_at <= applied
    }
}

/// Checks that an operator has at least one role, and that its owner limit is valid for its roles.
pub(crate) fn check_roles(spec: &OperatorSpec) -> Result<(), Rejection> {
    if spec.roles.is_empty() {
        return Err(Rejection::new(Reason::RolesEmpty, &spec.name));
    }
    check_limit(spec.roles, &spec.owners)
}

/// Checks that an operator with these roles can be limited to these owners.
pub(crate) fn check_limit(roles: Roles, owners: &[OwnerName]) -> Result<(), Rejection> {
    if owners.len() > MAX_OPERATOR_OWNERS {
        return Err(Rejection::new(Reason::TeamOwnersCount, owners.len()));
    }
    // An admin could lift the limit.
    if !owners.is_empty() && roles.contains(Role::Admin) {
        return Err(Rejection::new(Reason::AdminLimited, ""));
    }
    Ok(())
}
