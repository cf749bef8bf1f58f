//! Fuzz targets for the request file and the join bundle file (`chancery-fuzzing` defines what a
//! target is).

use super::{JoinBundle, JoinToken, NodeRequest, SubjectName, host_of};
use chancery_files::{spki_from_pem, spki_pem};

/// Fuzzes the node request parser: an accepted request must round-trip, and have different peer and
/// server keys.
pub fn node_request(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(request) = NodeRequest::parse("request.json", text) else {
        return false;
    };
    let written = request.text().unwrap();
    let again = NodeRequest::parse("request.json", &written).unwrap();
    assert_eq!(again.text().unwrap(), written);
    assert_ne!(request.peer_key().spki(), request.server_key().spki());
    true
}

/// Fuzzes the join bundle parser: an accepted bundle must round-trip.
pub fn join_bundle(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(join_bundle) = JoinBundle::parse("admission.json", text) else {
        return false;
    };
    let written = join_bundle.text().unwrap();
    let again = JoinBundle::parse("admission.json", &written).unwrap();
    assert_eq!(again.text().unwrap(), written);
    true
}

/// Fuzzes the join token parser: an accepted token must encode to the same text.
pub fn join_token(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(token) = JoinToken::parse(text) else {
        return false;
    };
    assert_eq!(*token.text(), text);
    true
}

/// Fuzzes reading a public key from a PEM key or certificate: the key must round-trip.
pub fn public_key_pem(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(spki) = spki_from_pem(text) else {
        return false;
    };
    assert_eq!(spki_from_pem(&spki_pem(&spki)), Ok(spki));
    true
}

/// Fuzzes the `host:port` parser: the host of an accepted address must round-trip.
pub fn address(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(host) = host_of(text) else {
        return false;
    };
    assert_eq!(host.to_string().parse::<SubjectName>().unwrap(), host);
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { node_request, join_bundle, join_token, public_key_pem, address }
}
