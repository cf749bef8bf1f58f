//! Checks that the values in a command are within their limits, and that its keys are not in use.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use chancery_credential::{Grant, KeyThumbprint, NodeNumber, SpiffeId, ToolCalls};

use super::Transition;
use crate::bounds::{
    MAX_ADDRESS_BYTES, MAX_AUDIENCES, MAX_DESCRIPTION_BYTES, MAX_GRANT_SCOPES, MAX_GRANTS,
    MAX_GRANTS_BYTES, MAX_KEYS,
};
use crate::command::rejection::{Reason, Rejection};
use crate::node::{NodeRecord, NodeSpec};
use crate::principal::has_ended;
use crate::principal::operator::{OperatorSpec, check_roles};
use crate::principal::service::ServiceSpec;
use crate::state::key_holders::Holder;

pub(crate) fn refuse<T>(reason: Reason, about: impl fmt::Display) -> Result<T, Rejection> {
    Err(Rejection::new(reason, about))
}

impl Transition<'_> {
    pub(crate) fn check_domain(&self, id: &SpiffeId) -> Result<(), Rejection> {
        let domain = self.state.settings().map(|settings| &settings.trust_domain);
        if !domain.is_some_and(|domain| id.is_member_of(domain)) {
            return refuse(Reason::OutsideTrustDomain, id);
        }
        Ok(())
    }

    /// Validates an operator's roles, owners, expiry and keys. `own` is the principal that may
    /// already hold the keys.
    pub(crate) fn check_operator(
        &self,
        spec: &OperatorSpec,
        own: Option<&Holder>,
    ) -> Result<(), Rejection> {
        check_roles(spec)?;
        self.check_owners(&spec.owners)?;
        check_expiry(spec.expires_at, self.now.wall_clock_ms())?;
        self.check_keys(&spec.keys, own)
    }

    /// Validates a service's audiences and keys. `own` is the principal that may already hold the
    /// keys.
    pub(crate) fn check_service(
        &self,
        spec: &ServiceSpec,
        own: Option<&Holder>,
    ) -> Result<(), Rejection> {
        if spec.audiences.is_empty() || spec.audiences.len() > MAX_AUDIENCES {
            return refuse(Reason::AudiencesCount, spec.audiences.len());
        }
        self.check_no_connection(spec)?;
        self.check_keys(&spec.keys, own)
    }

    pub(crate) fn check_node(&self, spec: &NodeSpec) -> Result<(), Rejection> {
        check_node_name(&spec.name)?;
        check_address(&spec.api_address)?;
        check_address(&spec.peer_address)?;
        self.check_holder(&spec.peer_key.thumbprint(), None)
    }

    /// Checks that there are 1 to 8 keys, and that no other principal or node has any of them.
    pub(crate) fn check_keys(
        &self,
        keys: &[KeyThumbprint],
        own: Option<&Holder>,
    ) -> Result<(), Rejection> {
        if keys.is_empty() || keys.len() > MAX_KEYS {
            return refuse(Reason::KeysCount, keys.len());
        }
        keys.iter().try_for_each(|key| self.check_holder(key, own))
    }

    pub(crate) fn check_holder(
        &self,
        key: &KeyThumbprint,
        own: Option<&Holder>,
    ) -> Result<(), Rejection> {
        match self.state.holder(key) {
            Some(holder) if Some(&holder) != own && !self.is_replaceable(&holder) => {
                refuse(Reason::KeyInUse, key)
            }
            _ => Ok(()),
        }
    }

    /// Whether a registration has expired and may be replaced.
    pub(crate) fn is_replaceable(&self, holder: &Holder) -> bool {
        self.state.is_replaceable(holder, self.now.wall_clock_ms())
    }

    /// The record of a node, or a rejection if there is none.
    pub(crate) fn known_node(&self, number: NodeNumber) -> Result<Arc<NodeRecord>, Rejection> {
        let record = self.state.node(number).cloned();
        record.ok_or_else(|| Rejection::new(Reason::NodeUnknown, number))
    }
}

pub(crate) fn check_description(description: &str) -> Result<(), Rejection> {
    if description.len() > MAX_DESCRIPTION_BYTES {
        return refuse(Reason::DescriptionTooLong, description.len());
    }
    Ok(())
}

pub(crate) fn check_grants(grants: &[Grant]) -> Result<(), Rejection> {
    if grants.len() > MAX_GRANTS {
        return refuse(Reason::GrantsCount, grants.len());
    }
    let mut length = Length(0);
    for grant in grants {
        if grant.scopes.len() > MAX_GRANT_SCOPES {
            return refuse(Reason::ScopesCount, grant.scopes.len());
        }
        let conditions = grant.conditions();
        if !conditions.are_sound() {
            return refuse(Reason::GrantInvalid, &grant.audience);
        }
        let rules = &conditions.tool_calls;
        if grant.needs_approval()
            && (grant.connection_name().is_none() || !rules.iter().all(ToolCalls::needs_approval))
        {
            return refuse(Reason::ApprovalInvalid, &grant.audience);
        }
        length.count(&grant.audience);
        grant.scopes.iter().for_each(|scope| length.count(scope));
        let tool_calls = conditions.tool_calls.iter().map(ToolCalls::text_bytes);
        length.0 = length.0.saturating_add(tool_calls.sum());
    }
    if length.0 > MAX_GRANTS_BYTES {
        return refuse(Reason::GrantsTooLarge, length.0);
    }
    Ok(())
}

pub(crate) fn check_expiry(expires_at: u64, now_ms: u64) -> Result<(), Rejection> {
    if has_ended(expires_at, now_ms / 1_000) {
        return refuse(Reason::ExpiryPast, expires_at);
    }
    Ok(())
}

fn check_node_name(name: &str) -> Result<(), Rejection> {
    // Names of nodes follow the same rule as names of principals.
    match chancery_credential::PrincipalName::try_from(name) {
        Ok(_) => Ok(()),
        Err(_) => refuse(Reason::NodeNameInvalid, shortened(name)),
    }
}

pub(crate) fn check_address(address: &str) -> Result<(), Rejection> {
    let visible = address.bytes().all(|byte| byte.is_ascii_graphic());
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let sound = !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0);
    if address.len() > MAX_ADDRESS_BYTES || !visible || !sound {
        return refuse(Reason::AddressInvalid, shortened(address));
    }
    Ok(())
}

/// Truncates `text` to 64 characters and escapes them, for an error message.
pub(crate) fn shortened(text: &str) -> String {
    text.chars()
        .take(64)
        .flat_map(char::escape_default)
        .collect()
}

/// Counts the bytes of displayed values, without building the text.
struct Length(usize);

impl Length {
    fn count(&mut self, value: &impl fmt::Display) {
        // Writing to a counter cannot fail.
        let _ = write!(self, "{value}");
    }
}

impl fmt::Write for Length {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 = self.0.saturating_add(text.len());
        Ok(())
    }
}
