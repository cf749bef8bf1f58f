//! Tenants: owners that stand for a customer and are named in tokens. A person's tenant is
//! determined by their identity provider.

use chancery_credential::OwnerName;

use crate::command::rejection::{Reason, Rejection};
use crate::identity_provider::IdentityProviderSpec;
use crate::identity_provider::rule::{ProviderClaim, fill};
use crate::state::State;
use crate::transition::shortened;

impl State {
    /// Whether an owner of this name exists, and is a tenant.
    #[must_use]
    pub fn is_tenant(&self, name: &OwnerName) -> bool {
        self.owner(name).is_some_and(|it| it.is_tenant)
    }

    /// The tenant of the person with these claims, or `None` if the provider's people have none.
    ///
    /// # Errors
    /// The claims name no registered tenant.
    pub fn tenant_in(
        &self,
        spec: &IdentityProviderSpec,
        claims: &[ProviderClaim],
    ) -> Result<Option<OwnerName>, Rejection> {
        if spec.tenant.is_empty() {
            return Ok(None);
        }
        let refuse = |why: String| Rejection::new(Reason::TenantUnknown, why);
        let name = fill(&spec.tenant, |name| {
            only_value(claims, name).map(str::to_owned).ok_or_else(|| {
                refuse(format!(
                    "the person's token must have exactly one value in the claim `{name}`, \
                     which names their tenant"
                ))
            })
        })?;
        let tenant = name.parse().ok().filter(|it| self.is_tenant(it));
        let unknown = || refuse(format!("`{}` is not a registered tenant", shortened(&name)));
        tenant.map(Some).ok_or_else(unknown)
    }
}

/// The value of the claim `name`. `None` if the claim is missing, is empty or has several values.
pub(super) fn only_value<'a>(claims: &'a [ProviderClaim], name: &str) -> Option<&'a str> {
    let mut values = claims.iter().filter(|it| it.name == name);
    let first = values.next().filter(|it| !it.value.is_empty())?;
    values.next().is_none().then_some(&first.value)
}
