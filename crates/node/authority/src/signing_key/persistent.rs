//! Persistent signing keys: ES256 keys of a single node that outlive its processes. No node of this
//! build registers one, but a state of cluster version 26 may have them.

use std::sync::Arc;

use chancery_credential::NodeNumber;

use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::State;

/// The maximum number of ES256 keys that AWS accepts in a JWKS. Microsoft Entra has the same limit,
/// but counts keys of all types.
pub const MAX_ES256_KEYS: usize = 100;

impl SigningKeyRecord {
    /// Whether the key is persistent or shared. Such a key outlives processes and epochs, and signs
    /// only with ES256.
    #[must_use]
    pub const fn is_persistent(&self) -> bool {
        self.lasts_until_ms.is_some() || self.shared.is_some()
    }
}

impl State {
    /// A node's active persistent signing keys, in order.
    pub(crate) fn persistent_keys_of(
        &self,
        node: NodeNumber,
    ) -> impl DoubleEndedIterator<Item = &Arc<SigningKeyRecord>> {
        let signing_keys = self.tables.signing_keys.values();
        signing_keys.filter(move |signing_key| {
            signing_key.node == node
                && signing_key.is_persistent()
                && signing_key.status == SigningKeyStatus::Open
        })
    }

    /// A node's newest active signing key that is not persistent. It identifies the node's current
    /// process.
    #[must_use]
    pub fn current_signing_key(&self, node: NodeNumber) -> Option<&Arc<SigningKeyRecord>> {
        let open =
            |signing_key: &&Arc<SigningKeyRecord>| signing_key.status == SigningKeyStatus::Open;
        (self.signing_keys_of(node).filter(open))
            .filter(|signing_key| !signing_key.is_persistent())
            .last()
    }
}
