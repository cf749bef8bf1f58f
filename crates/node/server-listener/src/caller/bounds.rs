//! Quotas: how many connections, requests and streams a caller may have at a time.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use chancery_consensus::client_network;
use thiserror::Error;

use super::identity::Identity;

/// Per-caller quotas on a node. All keys of a principal count together, as do replicas that share a
/// key. Each instance of an agent has its own quota. A caller is unauthenticated if it presents no
/// key, or an unregistered key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quotas {
    /// The quota of open connections.
    pub connections: Quota,
    /// Unary requests in progress.
    pub requests: Quota,
    /// The quota of open gRPC streams.
    pub streams: Quota,
    /// Streams of large messages, each of which can buffer a message that has not arrived
    /// completely.
    pub batches: Quota,
    /// Unary requests for a page of a list, each of which can buffer a page that its client does
    /// not read. They count here and not among the requests.
    pub pages: Quota,
    /// The allowed number of refusals per second that are the caller's fault, including those of
    /// stream messages. A caller over this rate is briefly blocked.
    pub rejections: Quota,
    /// The factor by which a service's quotas of connections, requests and streams exceed those of
    /// other principals. A service is one principal, but has many replicas.
    pub service_factor: u32,
    /// The limit on the total number of connections to this node. Operators are exempt, because
    /// they must always be able to suspend.
    pub node_connections: u32,
    /// How long an unauthenticated connection must have been idle before it is closed to make room
    /// for another. A client that has just used its connection may be sending its next request.
    pub evictable_after: Duration,
}

impl Quotas {
    /// Returns the quota `share` as it applies to `holder`. For a service, the limit per principal
    /// is multiplied by `service_factor`.
    pub(super) const fn scaled(&self, share: Quota, holder: &QuotaKey) -> Quota {
        match holder {
            QuotaKey::Service(_) => Quota {
                principal: share.principal.saturating_mul(self.service_factor),
                ..share
            },
            _ => share,
        }
    }
}

/// The quota of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// The limit for one authenticated principal.
    pub principal: u32,
    /// For all unauthenticated callers at one address together (of IPv6, in one /64).
    pub address: u32,
    /// The combined limit for the unauthenticated callers at all addresses, except shared
    /// addresses.
    pub unauthenticated: u32,
    /// The combined limit for the unauthenticated callers at all [shared
    /// addresses](super::SharedAddresses), such as load balancers. These callers do not count
    /// against `address` or `unauthenticated`.
    pub shared: u32,
}

impl Default for Quotas {
    fn default() -> Self {
        Self {
            connections: Quota {
                principal: 256,
                address: 1024,
                unauthenticated: 2048,
                shared: 10_000,
            },
            requests: Quota {
                principal: 512,
                address: 128,
                unauthenticated: 1024,
                shared: 4096,
            },
            streams: Quota {
                principal: 256,
                address: 32,
                unauthenticated: 512,
                shared: 512,
            },
            batches: Quota {
                principal: 16,
                address: 4,
                unauthenticated: 64,
                shared: 64,
            },
            pages: Quota {
                principal: 16,
                address: 4,
                unauthenticated: 64,
                shared: 64,
            },
            rejections: Quota {
                principal: 200,
                address: 200,
                unauthenticated: 2048,
                shared: 2048,
            },
            service_factor: 1,
            node_connections: 20_000,
            evictable_after: Duration::from_secs(1),
        }
    }
}

impl Quota {
    /// The limit for `holder`.
    pub(super) const fn of(self, holder: &QuotaKey) -> u32 {
        match holder {
            QuotaKey::UnknownKeys => self.unauthenticated,
            QuotaKey::Address(_) => self.address,
            QuotaKey::SharedAddresses => self.shared,
            _ => self.principal,
        }
    }
}

/// A caller has used up its quota.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("this node's limit of {bound} has been reached for {holder}")]
pub struct QuotaExceeded {
    pub holder: QuotaKey,
    pub bound: u32,
}

/// The caller or callers that a quota is counted for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum QuotaKey {
    /// The node-wide quota, which counts all callers except operators.
    Node,
    UnknownKeys,
    Address(IpAddr),
    SharedAddresses,
    /// A client that has authenticated with a credential, such as an identity provider's token, but
    /// is not a registered principal yet.
    Credential(chancery_credential::KeyThumbprint),
    Agent(chancery_credential::SpiffeId),
    Instance(chancery_credential::InstanceNumber),
    Operator(chancery_credential::PrincipalName),
    Service(chancery_credential::PrincipalName),
    Person(chancery_credential::SpiffeId),
}

impl QuotaKey {
    pub fn of(identity: &Identity) -> Self {
        match identity {
            Identity::Anyone => Self::UnknownKeys,
            Identity::Agent { id, .. } => Self::Agent(id.clone()),
            Identity::Operator { name, .. } => Self::Operator(name.clone()),
            Identity::Service { name } => Self::Service(name.clone()),
            Identity::Person { id } => Self::Person(id.clone()),
        }
    }

    /// The quota key for connections and requests. An agent may have thousands of instances, so
    /// each has its own quota, although they share CPU time.
    pub(crate) fn of_process(identity: &Identity) -> Self {
        match identity {
            Identity::Agent {
                instance: Some(number),
                ..
            } => Self::Instance(*number),
            _ => Self::of(identity),
        }
    }

    pub fn at(address: IpAddr) -> Self {
        Self::Address(client_network(address))
    }

    pub(super) const fn is_unauthenticated(&self) -> bool {
        matches!(
            self,
            Self::UnknownKeys | Self::Address(_) | Self::SharedAddresses
        )
    }

    /// The wider quota that this key also counts against, if any. An address also counts against
    /// the quota for all unauthenticated callers.
    pub(super) fn group(&self) -> Option<&'static Self> {
        matches!(self, Self::Address(_)).then_some(&Self::UnknownKeys)
    }
}

/// These strings are also the values of a metric's label, which `chancery doctor` reads.
impl fmt::Display for QuotaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("all callers"),
            Self::UnknownKeys => f.write_str("unauthenticated callers"),
            Self::Address(address) => write!(f, "unauthenticated callers at {address}"),
            Self::SharedAddresses => f.write_str("unauthenticated callers at shared addresses"),
            Self::Credential(_) => f.write_str("the holder of this credential"),
            Self::Agent(id) => write!(f, "agent:{id}"),
            Self::Instance(number) => write!(f, "instance {number}"),
            Self::Operator(name) => write!(f, "operator:{name}"),
            Self::Service(name) => write!(f, "service:{name}"),
            Self::Person(id) => write!(f, "person:{id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_in_one_ipv6_64_bit_prefix_share_a_quota() {
        let at = |text: &str| QuotaKey::at(text.parse().unwrap());
        assert_eq!(at("2001:db8::1"), at("2001:db8::ffff:1"));
        assert_ne!(at("2001:db8::1"), at("2001:db8:0:1::1"));
        assert_eq!(at("::ffff:192.0.2.1"), at("192.0.2.1"));
    }
}
