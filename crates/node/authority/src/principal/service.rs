//! Services: resource servers, which verify and check tokens. As in [`agent`](crate::agent), each
//! function destructures all fields.

use std::ops::Deref;

use chancery_credential::{Audience, KeyThumbprint, PrincipalName, Revision};

use crate::bounds::{MAX_AUDIENCES, MAX_KEYS};
use crate::command::details::Details;
use crate::command::rejection::Rejection;
use crate::connection::gateway::{GatewayTerms, MAX_GATEWAY_ADDRESSES};
use crate::introspection::Introspection;
use crate::principal::keys::KeyChange;
use crate::state::encoding::Canonical;
use crate::state::validate::within;

/// What a service is registered with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceSpec {
    /// The service's name, unique among services and gateways.
    pub name: PrincipalName,
    /// The audiences whose tokens it may verify and check; 1 to 64.
    pub audiences: Vec<Audience>,
    /// The service's 1 to 8 keys. No other principal or node may have them.
    pub keys: Vec<KeyThumbprint>,
    /// What nodes enforce when it introspects a token.
    pub introspection: Introspection,
}

/// A change of a service. Absent fields stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceChange {
    /// Which service.
    pub name: PrincipalName,
    /// All audiences that it has afterwards; 1 to 64.
    pub audiences: Option<Vec<Audience>>,
    /// Keys to add and to remove.
    pub keys: KeyChange,
    /// The introspection settings to change.
    pub introspection: Introspection,
}

/// A registered service or gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRecord {
    /// The service's registration, with its audiences and keys sorted and deduplicated.
    pub spec: ServiceSpec,
    /// The revision that created the record. Never after the applied revision.
    pub added_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
    /// Set for a gateway, which has no audiences.
    pub gateway: Option<GatewayTerms>,
}

impl Deref for ServiceRecord {
    type Target = ServiceSpec;

    fn deref(&self) -> &ServiceSpec {
        &self.spec
    }
}

impl ServiceSpec {
    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            name: _,
            audiences,
            keys,
            introspection,
        } = self;
        details.audiences(audiences);
        details.keys(keys);
        introspection.describe(details);
    }
}

impl ServiceChange {
    /// The service with the change made.
    ///
    /// # Errors
    /// [`Reason::KeyNotTheirs`](crate::Reason::KeyNotTheirs).
    pub(crate) fn applied_to(&self, previous: &ServiceSpec) -> Result<ServiceSpec, Rejection> {
        let Self {
            name,
            audiences,
            keys,
            introspection,
        } = self;
        Ok(ServiceSpec {
            name: name.clone(),
            audiences: (audiences.clone()).unwrap_or_else(|| previous.audiences.clone()),
            keys: keys.applied_to(&previous.keys)?,
            introspection: introspection.applied_to(previous.introspection),
        })
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            name: _,
            audiences,
            keys,
            introspection,
        } = self;
        details.audiences(audiences.as_deref().unwrap_or_default());
        keys.describe(details);
        introspection.describe(details);
    }
}

impl ServiceRecord {
    /// Writes the record's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            spec:
                ServiceSpec {
                    name,
                    audiences,
                    keys,
                    introspection,
                },
            added_at,
            asked_ms,
            gateway,
        } = self;
        out.text(name.as_str());
        out.list(audiences, |out, audience| out.text(audience.as_str()));
        out.keys(keys);
        out.u64(added_at.0);
        out.u64(*asked_ms);
        // Omitted when absent, so that stored rows keep their digest.
        if let Some(GatewayTerms { addresses }) = gateway {
            out.list(addresses, |out, address| out.text(address));
        }
        introspection.encode(out);
    }

    pub(crate) fn is_sound(&self, applied: Revision) -> bool {
        let has_terms = match &self.gateway {
            None => within(&self.audiences, 1, MAX_AUDIENCES),
            Some(GatewayTerms { addresses }) => {
                self.audiences.is_empty() && (1..=MAX_GATEWAY_ADDRESSES).contains(&addresses.len())
            }
        };
        has_terms && within(&self.keys, 1, MAX_KEYS) && self.added_at <= applied
    }
}
