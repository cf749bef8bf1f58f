//! Fuzz targets for what agents send to be certified.

use super::{signing_request::SigningRequest, svid::DnsName};

/// Fuzzes the parser of DER-encoded certificate signing requests.
pub fn signing_request(input: &[u8]) -> bool {
    SigningRequest::parse(input).is_ok()
}

/// Fuzzes the parser of DNS names, and checks that accepted names round-trip and have no wildcard.
pub fn dns_name(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(name) = text.parse::<DnsName>() else {
        return false;
    };
    assert_eq!(name.to_string(), text);
    assert!(!text.contains(['*', '/', ' ']) && text.len() <= 253);
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { signing_request, dns_name }
}
