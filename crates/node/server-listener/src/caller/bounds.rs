//! Quotas: how many connections, requests and streams a caller may have at a time.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use chancery_consensus::client_network;
use foldhash::quality::RandomState;
use parking_lot::Mutex;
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

/// Counts the slots that each caller holds. Only callers that hold a slot have an entry, so the
/// quotas bound its size.
pub struct QuotaCounter {
    shards: Box<[Mutex<HashMap<QuotaKey, u32, RandomState>>]>,
    /// Seeded differently from the tables, or the keys of one shard would collide in its table.
    sharding: RandomState,
    /// The total number of slots in use by all callers.
    held: AtomicU32,
    holders: AtomicU32,
}

const SHARDS: u64 = 16;
/// A caller is light if it holds this many times fewer slots than the average. That happens only
/// during another caller's flood.
const FAR_LESS: u64 = 64;

impl QuotaCounter {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            sharding: RandomState::default(),
            held: AtomicU32::new(0),
            holders: AtomicU32::new(0),
        })
    }

    /// Takes a slot for `holder`, unless it has `bound` slots already.
    pub fn take(
        self: &Arc<Self>,
        holder: QuotaKey,
        bound: u32,
    ) -> Result<QuotaSlot, QuotaExceeded> {
        let Some(shard) = self.shard(&holder) else {
            return Err(QuotaExceeded { holder, bound });
        };
        let mut counts = shard.lock();
        let count = counts.entry(holder.clone()).or_insert(0);
        if *count >= bound {
            if *count == 0 {
                counts.remove(&holder);
            }
            return Err(QuotaExceeded { holder, bound });
        }
        *count += 1;
        self.held.fetch_add(1, Ordering::Relaxed);
        if *count == 1 {
            self.holders.fetch_add(1, Ordering::Relaxed);
        }
        Ok(QuotaSlot {
            tally: self.clone(),
            holder,
        })
    }

    /// Takes a slot for `holder`, and one for its [group](QuotaKey::group) if it has one.
    pub(super) fn take_within(
        self: &Arc<Self>,
        share: Quota,
        holder: QuotaKey,
    ) -> Result<QuotaSlots, QuotaExceeded> {
        let (bound, group) = (share.of(&holder), holder.group());
        let own = self.take(holder, bound)?;
        let of_group = group.map(|group| self.take(group.clone(), share.of(group)));
        Ok((own, of_group.transpose()?))
    }

    /// Whether `holder`, with one more slot, would still be far below the average, as during
    /// another caller's flood.
    pub(super) fn has_few(&self, holder: &QuotaKey) -> bool {
        let shard = self.shard(holder).map(|shard| shard.lock());
        let count = shard.and_then(|counts| counts.get(holder).copied());
        let with_another = u64::from(count.unwrap_or(0)) + 1;
        let holders = u64::from(self.holders.load(Ordering::Relaxed));
        with_another * holders * FAR_LESS < u64::from(self.held.load(Ordering::Relaxed))
    }

    /// Returns the holders that use at least half of their limit (`bound`), each with the fraction
    /// of the limit that it uses.
    pub(super) fn busiest(&self, bound: impl Fn(&QuotaKey) -> u32) -> Vec<(QuotaKey, f64)> {
        let mut busiest = Vec::new();
        for shard in &self.shards {
            for (holder, count) in shard.lock().iter() {
                let used = f64::from(*count) / f64::from(bound(holder).max(1));
                busiest.extend((used >= 0.5).then(|| (holder.clone(), used)));
            }
        }
        busiest
    }

    fn shard(&self, holder: &QuotaKey) -> Option<&Mutex<HashMap<QuotaKey, u32, RandomState>>> {
        let index = self.sharding.hash_one(holder) % SHARDS;
        self.shards.get(usize::try_from(index).unwrap_or(0))
    }

    fn release(&self, holder: &QuotaKey) {
        let Some(shard) = self.shard(holder) else {
            return;
        };
        if let Entry::Occupied(mut entry) = shard.lock().entry(holder.clone()) {
            match entry.get().checked_sub(1) {
                Some(left @ 1..) => *entry.get_mut() = left,
                _ => {
                    entry.remove();
                    self.holders.fetch_sub(1, Ordering::Relaxed);
                }
            }
            self.held.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The quota slots of one request, stream or connection. The second slot is set only for an
/// address, which also counts against the quota for all unauthenticated callers.
pub(super) type QuotaSlots = (QuotaSlot, Option<QuotaSlot>);

/// A slot that a request, stream or connection holds; dropping it frees the slot.
#[must_use]
pub struct QuotaSlot {
    tally: Arc<QuotaCounter>,
    holder: QuotaKey,
}

impl Drop for QuotaSlot {
    fn drop(&mut self) {
        self.tally.release(&self.holder);
    }
}

impl fmt::Debug for QuotaSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Place").field(&self.holder).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(name: &str) -> QuotaKey {
        QuotaKey::of(&Identity::Agent {
            id: format!("spiffe://example.org/{name}").parse().unwrap(),
            instance: None,
        })
    }

    #[test]
    fn each_caller_has_its_own_quota_and_dropped_slots_are_freed() {
        let tally = QuotaCounter::new();
        let first = tally.take(agent("a"), 2).unwrap();
        let second = tally.take(agent("a"), 2).unwrap();
        assert!(tally.take(agent("a"), 2).is_err());
        let other = tally.take(agent("b"), 2).unwrap();
        drop(first);
        let third = tally.take(agent("a"), 2).unwrap();
        drop((second, third, other));
        assert!(tally.shards.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn an_address_over_its_quota_takes_no_slot_of_the_shared_unauthenticated_quota() {
        let share = Quota {
            principal: 1,
            address: 1,
            unauthenticated: 2,
            shared: 2,
        };
        let tally = QuotaCounter::new();
        let take = |last: u8| tally.take_within(share, QuotaKey::at([192, 0, 2, last].into()));
        let first = take(1).unwrap();
        assert_eq!(
            take(1).unwrap_err().to_string(),
            "this node's limit of 1 has been reached for unauthenticated callers at 192.0.2.1"
        );
        let _second = take(2).unwrap();
        assert_eq!(take(3).unwrap_err().holder, QuotaKey::UnknownKeys);
        let registered = tally.take_within(share, agent("a"));
        assert!(registered.is_ok());
        drop(first);
        assert!(take(3).is_ok());
    }

    #[test]
    fn a_caller_with_one_request_counts_as_light_during_a_flood() {
        let tally = QuotaCounter::new();
        let flood: Vec<_> = (0..100).map(|_| tally.take(agent("a"), 100)).collect();
        assert!(tally.has_few(&agent("b")) && !tally.has_few(&agent("a")));
        drop(flood);
        // Among many callers with one request each, none is far below the average.
        let crowd = (0..100).map(|number| tally.take(agent(&format!("c-{number}")), 1));
        let crowd: Vec<_> = crowd.collect();
        assert!(!tally.has_few(&agent("b")) && !tally.has_few(&agent("c-1")));
        drop(crowd);
        assert_eq!(tally.held.load(Ordering::Relaxed), 0);
        assert_eq!(tally.holders.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_zero_quota_leaves_no_table_entry() {
        let tally = QuotaCounter::new();
        assert!(tally.take(QuotaKey::UnknownKeys, 0).is_err());
        assert!(tally.shards.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn addresses_in_one_ipv6_64_bit_prefix_share_a_quota() {
        let at = |text: &str| QuotaKey::at(text.parse().unwrap());
        assert_eq!(at("2001:db8::1"), at("2001:db8::ffff:1"));
        assert_ne!(at("2001:db8::1"), at("2001:db8:0:1::1"));
        assert_eq!(at("::ffff:192.0.2.1"), at("192.0.2.1"));
    }
}
