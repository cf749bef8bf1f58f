//! Persistent signing keys: ES256 keys of a single node that outlive its processes. No node of this
//! build registers one, but a state of cluster version 26 may have them.

use std::sync::Arc;

use chancery_credential::NodeNumber;

use crate::signing_key::{IssuerRecord, SigningKeyStatus};
use crate::state::State;

/// The maximum number of ES256 keys that AWS accepts in a JWKS. Microsoft Entra has the same limit,
/// but counts keys of all types.
pub const MAX_ES256_KEYS: usize = 100;

impl IssuerRecord {
    /// Whether the key is persistent or shared. Such a key outlives processes and epochs, and signs
    /// only with ES256.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        self.lasts_until_ms.is_some() || self.shared.is_some()
    }
}

impl State {
    /// A node's active persistent signing keys, in order.
    pub(crate) fn persistent_keys_of(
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
