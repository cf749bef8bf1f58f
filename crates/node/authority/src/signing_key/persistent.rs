//! Persistent signing keys, which a node keeps across restarts.

use std::sync::Arc;

use chancery_credential::NodeNumber;

use crate::bounds::PERSISTENT_KEY_LIFETIME_MS;
use crate::signing_key::{IssuerRecord, SigningKeyStatus};
use crate::state::State;

impl IssuerRecord {
    /// Whether the key is persistent, so that the node may still sign with it after a restart.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        self.lasts_until_ms.is_some()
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
