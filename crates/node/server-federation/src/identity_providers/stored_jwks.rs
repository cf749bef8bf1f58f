//! Stores the CA certificates of an identity provider together with a JWKS that a registrar supplied.
//!
//! [`ProviderKeySource::Given`] is a single text, so the certificates are an additional member of
//! the JWKS. Other readers of the JWKS ignore that member (RFC 7517 §5). The JWKS's hash in the
//! audit log and in approvals covers the certificates.

use chancery_authority::{MAX_PROVIDER_KEYS_BYTES, ProviderKeySource};
use chancery_outbound::fetch::add_roots;
use rustls::RootCertStore;
use serde_json::{Map, Value};

const MEMBER: &str = "chancery_roots";

/// The text to store for a JWKS and the provider's CA certificates (PEM, or empty).
///
/// # Errors
/// Why the certificates cannot be used with this JWKS.
pub fn join_roots(jwks: String, roots: &str) -> Result<String, String> {
    if roots.is_empty() {
        return Ok(jwks);
    }
    add_roots(RootCertStore::empty(), roots)?;
    let mut members: Map<String, Value> =
        serde_json::from_str(&jwks).map_err(|_| "the JWKS is not a JSON object".to_owned())?;
    members.insert(MEMBER.to_owned(), roots.into());
    let stored = Value::Object(members).to_string();
    if stored.len() > MAX_PROVIDER_KEYS_BYTES {
        return Err(format!(
            "the JWKS and the CA certificates must total at most {MAX_PROVIDER_KEYS_BYTES} bytes"
        ));
    }
    Ok(stored)
}

/// The JWKS and the CA certificates in a stored text.
#[must_use]
pub fn split_roots(stored: &str) -> (String, String) {
    let mut members: Map<String, Value> = serde_json::from_str(stored).unwrap_or_default();
    match members.remove(MEMBER) {
        Some(Value::String(roots)) => (Value::Object(members).to_string(), roots),
        _ => (stored.to_owned(), String::new()),
    }
}

/// The CA certificates for connections to a provider, PEM. Empty means the default roots.
#[must_use]
pub fn roots_of(keys: &ProviderKeySource) -> String {
    match keys {
        ProviderKeySource::Fetched { roots, .. } => roots.clone(),
        ProviderKeySource::Given(stored) => split_roots(stored).1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JWKS: &str = "{ \"keys\": [] }\n";

    #[test]
    fn a_jwks_without_roots_is_stored_and_returned_unchanged() {
        assert_eq!(join_roots(JWKS.to_owned(), "").unwrap(), JWKS);
        assert_eq!(split_roots(JWKS), (JWKS.to_owned(), String::new()));
    }

    /// Otherwise `--add` would change the hash, and ask for approval of keys that are already trusted.
    #[test]
    fn a_jwks_with_roots_round_trips_and_invalid_or_oversized_roots_are_rejected() {
        let root = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        let stored = join_roots(JWKS.to_owned(), &root).unwrap();
        let (jwks, roots) = split_roots(&stored);
        assert_eq!((&*jwks, &roots), (r#"{"keys":[]}"#, &root));
        assert_eq!(join_roots(jwks, &roots).unwrap(), stored);

        assert!(join_roots(JWKS.to_owned(), "no certificate").is_err());
        let error = join_roots(JWKS.to_owned(), &root.repeat(200)).unwrap_err();
        assert!(error.contains("must total at most"), "{error}");
    }
}
