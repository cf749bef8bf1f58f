//! Gateways: the principals that receive the sealed secrets of connections. A gateway is stored as a
//! service record with [`GatewayTerms`], so the two share one namespace. Only admins manage gateways.

use std::sync::Arc;

use chancery_credential::{KeyThumbprint, PrincipalName, Revision};

use crate::command::details::Details;
use crate::principal::service::ServiceRecord;
use crate::state::State;

/// Maximum number of registered gateways. Any number of processes can share a registration.
pub const MAX_GATEWAYS: usize = 64;
/// Maximum number of addresses of a gateway.
pub const MAX_GATEWAY_ADDRESSES: usize = 8;

/// What a gateway is registered with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewaySpec {
    /// The gateway's name, which no service may have.
    pub name: PrincipalName,
    /// The gateway's 1 to 8 keys. No other principal or node may have them.
    pub keys: Vec<KeyThumbprint>,
    /// Where agents reach it: 1 to 8, each `host:port`.
    pub addresses: Vec<String>,
}

/// The part of a service record that only a gateway has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayTerms {
    /// The 1 to 8 `host:port` addresses at which agents reach the gateway, in the order given.
    pub addresses: Vec<String>,
}

impl GatewaySpec {
    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            name: _,
            keys,
            addresses,
        } = self;
        details.keys(keys);
        for address in addresses {
            let address = details.word(address);
            details.field("address", address);
        }
    }
}

impl ServiceRecord {
    /// Whether the record is that of a gateway.
    #[must_use]
    pub const fn is_gateway(&self) -> bool {
        self.gateway.is_some()
    }

    /// A gateway's addresses; none for a service.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        self.gateway
            .as_ref()
            .map_or(&[], |gateway| &gateway.addresses)
    }
}

impl State {
    /// The gateway with this name, if one is registered.
    #[must_use]
    pub fn gateway(&self, name: &PrincipalName) -> Option<&Arc<ServiceRecord>> {
        self.tables
            .services
            .get(name)
            .filter(|service| service.is_gateway())
    }

    /// Every gateway, in order.
    pub fn gateways(&self) -> impl Iterator<Item = &Arc<ServiceRecord>> {
        (self.tables.gateways.iter()).filter_map(|name| self.gateway(name))
    }

    /// The last revision that removed a gateway. Its processes may forward for a few more seconds, so
    /// a suspension has to wait for them although they are no longer registered.
    #[must_use]
    pub fn gateway_removed_at(&self) -> Option<Revision> {
        self.tables.meta?.gateway_removed_at
    }

    /// Whether any gateway is registered.
    #[must_use]
    pub fn has_gateways(&self) -> bool {
        !self.tables.gateways.is_empty()
    }
}
