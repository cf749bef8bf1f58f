//! Selects the claims of a validated token that an identity provider's rules need, and refuses claims
//! that make no unambiguous name.

use std::collections::BTreeSet;

use chancery_authority::{
    IdentityProviderSpec, MAX_CLAIM_BYTES, MAX_PROVIDER_CLAIMS, NONCE, ProviderClaim, ProviderRule,
    REMOTE_INSTANCE_CLAIM,
};
use chancery_credential::{GrantSetName, InstanceNumber};
use serde_json::Value;

use super::{
    operator_name::{escape_address, is_escaped_address},
    token::{Purpose, TokenError, shortened},
};

/// The JSON pointer to the claim that names who may act for the token's subject (RFC 8693 §4.4).
pub const MAY_ACT: &str = "/may_act/sub";

/// The claims that the rules name, in order of their names.
pub(super) fn named_claims(
    claims: &Value,
    identity_provider: &IdentityProviderSpec,
) -> Vec<ProviderClaim> {
    let names: BTreeSet<&str> = identity_provider
        .rules
        .iter()
        .flat_map(|rule| {
            let more = (rule.people.as_ref().map(|_| MAY_ACT)).into_iter();
            rule.names()
                .chain(more.chain(rule.operators.as_ref().map(|_| NONCE)))
        })
        .collect();
    let single = names.into_iter().filter_map(|name| claim(claims, name));
    // From a list claim, such as a person's groups, keep only the values that a rule matches.
    let is_listed = |expected: &&ProviderClaim| {
        list(claims, &expected.name).is_some_and(|values| values.contains(&&*expected.value))
    };
    // A workload's claims must match exactly.
    let listed = (identity_provider.rules.iter())
        .filter(|rule| rule.people.is_some() || rule.operators.is_some())
        .flat_map(|rule| &rule.claims)
        .filter(is_listed);
    let listed: BTreeSet<_> = listed.cloned().collect();
    // A sign-in also has the claim `sub`.
    let most = MAX_PROVIDER_CLAIMS - usize::from(identity_provider.has_operators());
    let mut named: Vec<_> = single.chain(listed).take(most).collect();
    named.sort();
    named
}

/// The claims with these names. Lists are returned whole, because the rules that were in place when
/// a suspension began may have matched any of their values. That concerns only rules for people.
pub(super) fn further_claims(
    claims: &Value,
    names: &BTreeSet<String>,
    purpose: Purpose,
) -> Vec<ProviderClaim> {
    let mut further = Vec::new();
    for name in names {
        if name == REMOTE_INSTANCE_CLAIM {
            further.extend(remote_instance(claims).filter(|_| purpose == Purpose::Enrolment));
            continue;
        }
        further.extend(claim(claims, name));
        let values = list(claims, name)
            .filter(|_| matches!(purpose, Purpose::Delegation | Purpose::Login))
            .into_iter()
            .flatten();
        further.extend(values.map(|value| ProviderClaim {
            name: name.clone(),
            value: value.to_owned(),
        }));
    }
    further.retain(|claim| claim.value.len() <= MAX_CLAIM_BYTES);
    further
}

/// The instance that a federated cluster's token was minted for.
fn remote_instance(claims: &Value) -> Option<ProviderClaim> {
    let sets = list(claims, "set")?.into_iter();
    let mut sets = sets.filter_map(|name| name.parse::<GrantSetName>().ok());
    let instance = sets.find(|name| InstanceNumber::from_set_name(name).is_some())?;
    Some(ProviderClaim {
        name: REMOTE_INSTANCE_CLAIM.to_owned(),
        value: instance.to_string(),
    })
}

/// Rejects a token that gets a different name when its list-valued claims are ignored, as earlier
/// releases do. Otherwise it could escape a suspension by using a node of the other release.
pub(super) fn check_name_without_lists(
    signed: &Value,
    claims: &[ProviderClaim],
    identity_provider: &IdentityProviderSpec,
    purpose: Purpose,
) -> Result<(), TokenError> {
    let is_scalar = |it: &&ProviderClaim| claim(signed, &it.name).is_some();
    let scalars: Vec<_> = claims.iter().filter(is_scalar).cloned().collect();
    match [claims, &scalars].map(|claims| purpose.rule_for(identity_provider, claims)) {
        [Some(one), Some(other)] if one.agent != other.agent => Err(TokenError::Ambiguous(
            one.agent.clone(),
            other.agent.clone(),
        )),
        _ => Ok(()),
    }
}

/// The claims from which a rule builds a name.
fn naming_claims(rule: &ProviderRule) -> impl Iterator<Item = &str> {
    (rule.names()).filter(|name| rule.agent.contains(&format!("{{{name}}}")))
}

/// Refuses a name that would be built from an arbitrary value of a list.
pub(super) fn check_name_is_single(claims: &Value, rule: &ProviderRule) -> Result<(), TokenError> {
    let listed = naming_claims(rule).find(|name| list(claims, name).is_some());
    listed.map_or(Ok(()), |name| {
        Err(TokenError::Claim {
            claim: name.to_owned(),
            came: "a list".to_owned(),
            expected: "a single value, because a rule uses it as a name".to_owned(),
        })
    })
}

/// Escapes the claim that names an operator, and keeps the claims sorted. The escaped value goes
/// into the log, so nodes of every release derive the same name from it.
pub(super) fn escape_operator_name(
    claims: &mut [ProviderClaim],
    identity_provider: &IdentityProviderSpec,
) -> Result<(), TokenError> {
    let names: BTreeSet<_> = (Purpose::SignIn
        .rules(identity_provider)
        .flat_map(naming_claims))
    .collect();
    for claim in claims.iter_mut().filter(|it| names.contains(&*it.name)) {
        if is_escaped_address(&claim.value) {
            return Err(TokenError::Claim {
                claim: claim.name.clone(),
                came: format!("`{}`", shortened(&claim.value)),
                expected: "an address with a single `@`".to_owned(),
            });
        }
        claim.value = escape_address(&claim.value);
    }
    claims.sort();
    Ok(())
}

/// A claim by its name or by a JSON pointer. An e-mail address that the provider marks as unverified
/// counts as missing: the account's holder may have typed somebody else's.
fn value<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    match name {
        "email" | "/email" if is_email_unverified(claims) => None,
        _ if name.starts_with('/') => claims.pointer(name),
        _ => claims.get(name),
    }
}

/// The values of a claim that can have several: the strings of an array, or the names of an
/// object's members, which is how Keycloak lists organizations that have attributes.
fn list<'a>(claims: &'a Value, name: &str) -> Option<Vec<&'a str>> {
    match value(claims, name)? {
        Value::Array(values) => Some(values.iter().filter_map(Value::as_str).collect()),
        Value::Object(members) if members.values().all(Value::is_object) => {
            Some(members.keys().map(String::as_str).collect())
        }
        _ => None,
    }
}

/// Whether `email_verified` is false, as a boolean or a string. A missing claim does not count as
/// unverified.
pub(super) fn is_email_unverified(claims: &Value) -> bool {
    (claims.get("email_verified")).is_some_and(|it| *it == false || it == "false")
}

/// Reads a string, number or boolean claim as text; `None` if it is missing or of another type.
fn claim(claims: &Value, name: &str) -> Option<ProviderClaim> {
    Some(ProviderClaim {
        name: name.to_owned(),
        value: match value(claims, name)? {
            Value::String(text) => text.clone(),
            value @ (Value::Number(_) | Value::Bool(_)) => value.to_string(),
            _ => return None,
        },
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unverified_email_claim_is_ignored() {
        for (verified, counts) in [
            (json!(true), true),
            (Value::Null, true),
            (json!(false), false),
            (json!("false"), false),
        ] {
            let claims = json!({ "email": "ann@example.org", "email_verified": verified });
            for name in ["email", "/email"] {
                assert_eq!(claim(&claims, name).is_some(), counts, "{verified}");
            }
        }
    }

    #[test]
    fn keycloaks_organizations_are_read_from_a_list_or_an_object() {
        let names = BTreeSet::from(["organization".to_owned()]);
        for (organization, expected) in [
            (json!(["acme"]), &["acme"][..]),
            (json!({ "acme": { "id": "7" } }), &["acme"]),
            (json!({ "acme": {}, "globex": {} }), &["acme", "globex"]),
            (json!({ "name": "acme" }), &[]),
        ] {
            let claims = json!({ "organization": organization });
            let found = further_claims(&claims, &names, Purpose::Delegation);
            assert_eq!(Vec::from_iter(found.iter().map(|it| &*it.value)), expected);
        }
    }
}
