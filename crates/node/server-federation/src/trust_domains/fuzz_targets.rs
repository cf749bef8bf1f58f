//! A fuzz target for what other trust domains publish.

use super::PublishedBundle;

/// Fuzzes the parser of SPIFFE bundles, and checks that accepted certificates and keys are usable.
pub fn trust_bundle(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let own = "other.example".parse().unwrap();
    let Ok(PublishedBundle { bundle, .. }) = PublishedBundle::parse(text, &own) else {
        return false;
    };
    // Workloads must be able to parse both the certificates and the keys.
    for certificate in &bundle.x509_authorities {
        assert!(x509_parser::parse_x509_certificate(certificate).is_ok());
    }
    if !bundle.jwt_authorities.is_empty() {
        let set: serde_json::Value = serde_json::from_str(&bundle.jwt_authorities).unwrap();
        for key in set["keys"].as_array().unwrap() {
            assert!(key["kid"].is_string() && key.get("d").is_none());
        }
    }
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { trust_bundle }
}
