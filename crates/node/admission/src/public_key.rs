//! A node's public keys as PEM.

use chancery_credential::PeerPublicKey;
use chancery_files::{spki_from_pem, spki_pem};

/// The PEM text of a P-256 key.
pub(super) fn public_key_pem(key: &PeerPublicKey) -> String {
    spki_pem(key.spki())
}

/// Reads a P-256 key from PEM.
pub(super) fn public_key_from_pem(text: &str) -> Result<PeerPublicKey, String> {
    PeerPublicKey::from_spki(&spki_from_pem(text)?).map_err(|error| error.to_string())
}
