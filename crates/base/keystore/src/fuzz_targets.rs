//! Fuzz target for PKCS #11 URIs (`chancery-fuzzing` defines what a target is).

use crate::TokenUri;

/// Fuzzes the PKCS #11 URI parser: an accepted URI must round-trip.
pub fn token_uri(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(uri) = text.parse::<TokenUri>() else {
        return false;
    };
    assert_eq!(uri.to_string().parse::<TokenUri>().unwrap(), uri);
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { token_uri }
}
