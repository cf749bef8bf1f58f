//! Computes a new token's tenant and custom claims, without side effects. Only the tenant is copied
//! from a subject token.

use chancery_authority::{AccessDenial, AgentEntry, Directory, Settings};
use chancery_credential::{ClaimRule, ExtraClaims, Onward, OwnerName, Scopes};
use serde_json::{Map, Value};

use super::{
    authorize::{Allowed, MintRefusal, TokenRequest},
    delegate::Delegator,
};

/// A token request that the grants allow, with the state needed to compute the token's tenant, its
/// custom claims, and the other audiences for which it may be exchanged (its onward entries).
#[derive(Clone, Copy)]
pub struct Mint<'a> {
    pub requested: &'a TokenRequest,
    pub agent: &'a AgentEntry,
    pub delegator: Option<Delegator<'a>>,
    pub directory: &'a Directory,
    pub settings: &'a Settings,
    /// Seconds since the Unix epoch.
    pub now: u64,
}

impl Mint<'_> {
    /// Returns the new token's tenant. A delegated token has its delegator's tenant. Any other
    /// token has the requested tenant, or by default the agent's own. Fails if the agent may not
    /// act for that tenant.
    ///
    /// Read the revision for the new token before calling this. If the tenant is suspended
    /// concurrently, either this call fails or the suspension revokes the token.
    pub(super) fn tenant(&self) -> Result<Option<OwnerName>, MintRefusal> {
        let own = self.directory.tenant_of(self.agent);
        let requested = self.requested.tenant.as_ref();
        let tenant = match self.delegator.map(Delegator::tenant) {
            None => requested.or(own).cloned(),
            Some(subject) if requested.is_none_or(|name| subject.as_ref() == Some(name)) => subject,
            Some(subject) => return Err(MintRefusal::TenantNotDelegated(subject)),
        };
        if tenant.as_ref() == own {
            return Ok(tenant);
        }
        let Some(name) = tenant
            .as_ref()
            .filter(|_| self.agent.terms.limits.any_tenant)
        else {
            return Err(MintRefusal::TenantNotGranted {
                own: own.cloned(),
                requested: tenant,
            });
        };
        match self
            .directory
            .owner(name)
            .filter(|owner| owner.record.is_tenant)
        {
            None => Err(MintRefusal::TenantUnknown(name.clone())),
            Some(entry) if entry.suspended => Err(MintRefusal::AccessDenial(
                AccessDenial::TenantSuspended(name.clone()),
            )),
            Some(_) => Ok(tenant),
        }
    }

    /// Returns the extra claims that the token would get. Also returns one line for each scope that
    /// the token could not pass on to another audience in an exchange, with the reason.
    pub fn preview(&self, allowed: &Allowed) -> Result<(ExtraClaims, Vec<String>), MintRefusal> {
        let tenant = self.tenant()?;
        let mut omitted = Vec::new();
        let exp = self.now.saturating_add(allowed.ttl_seconds);
        let onward = self.onward_entries(
            &allowed.narrowed,
            exp,
            &|_| true,
            &mut |audience, scope, why| {
                omitted.push(format!("{audience} {scope}: {why}"));
            },
        );
        let rules = allowed
            .form
            .as_ref()
            .map_or(&[][..], |form| form.rules.claims());
        Ok((
            extra_claims(tenant.as_ref(), &onward, rules, &self.requested.scopes),
            omitted,
        ))
    }
}

/// Builds a token's extra claims: its tenant, the other audiences for which it may be exchanged
/// (`onward`), and the custom claims that `rules` define for `scopes`.
pub(super) fn extra_claims(
    tenant: Option<&OwnerName>,
    onward: &[Onward],
    rules: &[ClaimRule],
    scopes: &Scopes,
) -> ExtraClaims {
    let mut custom = Map::new();
    for rule in rules {
        let Some(value) = rule.value_for(scopes, tenant).map(Value::from) else {
            continue;
        };
        match custom.get_mut(&rule.name) {
            None if rule.is_list => drop(custom.insert(rule.name.clone(), vec![value].into())),
            None => drop(custom.insert(rule.name.clone(), value)),
            Some(Value::Array(values)) if !values.contains(&value) => values.push(value),
            Some(_) => {}
        }
    }
    ExtraClaims::new(tenant.map(OwnerName::as_str), onward, custom)
}
