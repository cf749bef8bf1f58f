//! Persistent signing keys, which a node keeps across restarts.

use std::sync::Arc;

use chancery_credential::NodeNumber;

use crate::bounds::PERSISTENT_KEY_LIFETIME_MS;
use crate::signing_key::{IssuerRecord, SigningKeyStatus};
use crate::state::State;

/// The maximum number of ES256 keys that AWS accepts in a JWKS. Microsoft Entra has the same limit,
/// but counts keys of all types.
pub const MAX_ES256_KEYS: usize = 100;
/// The maximum number of minting nodes if each node has its own persistent ES256 keys. Each node
/// needs up to three JWKS entries: its current key, its next key, and their replacement after an
/// emergency rotation.
pub const MAX_MINTING_NODES: usize = MAX_ES256_KEYS / 3;
/// The maximum number of minting nodes that may register in-memory ES256 keys. With more nodes,
/// those keys could exceed [`MAX_ES256_KEYS`] after a few restarts.
const MAX_NODES_WITH_IN_MEMORY_ES256: usize = 10;

impl IssuerRecord {
    /// Whether the key is persistent or shared. Such a key outlives processes and epochs, and signs
    /// only with ES256.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        self.lasts_until_ms.is_some() || self.shared.is_some()
    }

    /// How long ago a persistent signing key was registered, by log time, in milliseconds.
    #[must_use]
    pub fn age_ms(&self, log_time_ms: u64) -> Option<u64> {
        let opened_ms = self
            .lasts_until_ms?
            .saturating_sub(PERSISTENT_KEY_LIFETIME_MS);
        Some(log_time_ms.saturating_sub(opened_ms))
    }
}

impl State {
    /// The number of members that may register signing keys.
    #[must_use]
    pub fn minting_nodes(&self) -> usize {
        self.nodes().filter(|node| node.mints()).count()
    }

    /// Whether nodes must leave the ES256 key out when they register a non-persistent (in-memory)
    /// signing key. That is the case if the cluster uses a shared ES256 key, or has so many minting
    /// nodes that the JWKS could exceed `MAX_ES256_KEYS`.
    #[must_use]
    pub fn omits_in_memory_es256(&self) -> bool {
        !self.has_per_node_es256() || self.minting_nodes() > MAX_NODES_WITH_IN_MEMORY_ES256
    }

    /// A node's active persistent signing keys, in order.
    pub fn persistent_keys_of(
        &self,
        node: NodeNumber,
    ) -> impl DoubleEndedIterator<Item = &Arc<IssuerRecord>> {
        let issuers = self.tables.issuers.values();
        issuers.filter(move |issuer| {
            issuer.node == node && issuer.is_lasting() && issuer.standing == SigningKeyStatus::Open
        })
    }

    /// A node's newest active signing key that is not persistent. It identifies the node's current
    /// process.
    #[must_use]
    pub fn current_issuer(&self, node: NodeNumber) -> Option<&Arc<IssuerRecord>> {
        let open = |issuer: &&Arc<IssuerRecord>| issuer.standing == SigningKeyStatus::Open;
        (self.issuers_of(node).filter(open))
            .filter(|issuer| !issuer.is_lasting())
            .last()
    }
}
