//! Authentication by a registered key, whose possession the TLS handshake proves. The key
//! identifies its holder for as long as it is in the registry.

use chancery_credential::KeyThumbprint;

pub(super) fn proves_holder(key: &KeyThumbprint, registered: &[KeyThumbprint]) -> bool {
    registered.contains(key)
}
