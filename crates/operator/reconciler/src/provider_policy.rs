//! Plans changes to whether connections require grants for provider operations.

use chancery_admin::{
    Failure,
    connection::{Registry, check_provider_policy},
};
use chancery_client::v1;
use serde::Deserialize;

use crate::{
    files::DesiredState,
    plan::{Change, Planned},
};

/// A value in the table `[provider-operations]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProviderPolicy {
    Record,
    RequireGrants,
}

pub(crate) fn changes(
    desired: &DesiredState,
    registry: &Registry,
) -> Result<Vec<Planned>, Failure> {
    let mut planned = Vec::new();
    for (name, policy) in &desired.provider_operations {
        let spec = match desired.connections.get(name) {
            Some(connection) => &connection.spec,
            None => registry.spec(name)?,
        };
        let requires_grants = *policy == ProviderPolicy::RequireGrants;
        let difference = match (registry.requires_provider_grants(name), requires_grants) {
            (false, true) => check_provider_policy(spec).map(|()| "record → require-grants")?,
            (true, false) => "require-grants → record",
            _ => continue,
        };
        let request = v1::PutProviderPolicyRequest {
            connection: name.clone(),
            requires_grants: Some(requires_grants),
            ..Default::default()
        };
        planned.push(Planned::new(
            "change",
            "provider-operations",
            name,
            difference.to_owned(),
            Change::PutProviderPolicy(request),
        ));
    }
    Ok(planned)
}
