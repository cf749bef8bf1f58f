//! Fuzz targets for what identity providers send.

use chancery_authority::{IdentityProviderSpec, ProviderClaim, ProviderKeySource, ProviderRule};
use serde_json::Value;

use super::{
    jwks::{MAX_JWKS_KEYS, ProviderJwks},
    token::{Purpose, check_claims, issuer_of},
};

/// Fuzzes the parser of an identity provider's JWKS.
pub fn provider_key_set(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(keys) = ProviderJwks::parse(text) else {
        return false;
    };
    assert!((1..=MAX_JWKS_KEYS).contains(&keys.len()));
    true
}

/// Fuzzes the validation of a provider token's JSON claims. Returns whether they match a rule.
pub fn provider_claims(input: &[u8]) -> bool {
    let Ok(claims) = serde_json::from_slice::<Value>(input) else {
        return false;
    };
    let name = "/kubernetes.io/namespace";
    let identity_provider = IdentityProviderSpec {
        name: "prod".parse().unwrap(),
        issuer: "https://issuer.example".to_owned(),
        audience: "https://chancery.example".to_owned(),
        keys: ProviderKeySource::Given(String::new()),
        review_url: String::new(),
        rules: vec![ProviderRule {
            claims: vec![ProviderClaim {
                name: name.to_owned(),
                value: "prod".to_owned(),
            }],
            agent: "spiffe://example.org/billing".to_owned(),
            like: None,
            lifetime_ms: 3_600_000,
            people: None,
            operators: None,
        }],
        tenant: String::new(),
        account_claim: String::new(),
    };
    let Ok((named, valid_ms)) = check_claims(
        &claims,
        &identity_provider,
        Purpose::Enrolment,
        1_800_000_000,
    ) else {
        return false;
    };
    assert!(valid_ms > 0 && named.len() <= 1);
    assert!(named.iter().all(|claim| claim.name == name));
    identity_provider.rule_for(&named).is_some()
}

/// Fuzzes the extraction of the `iss` claim from an unverified token.
pub fn identity_provider_issuer(input: &[u8]) -> bool {
    std::str::from_utf8(input).is_ok_and(|text| issuer_of(text).is_ok())
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { provider_key_set, provider_claims, identity_provider_issuer }
}
