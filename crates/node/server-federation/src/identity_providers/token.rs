//! Validates the format, signature, audience and times of an identity provider's token. The
//! replicated rules decide which identity its claims map to.

use std::{collections::BTreeSet, time::Duration};

use chancery_authority::{
    IdentityProviderSpec, LONGEST_ENROLMENT_MS, NONCE, ProviderClaim, ProviderRule,
};
use chancery_credential::{Audience, SecretHash};
use jsonwebtoken::{TokenData, Validation, decode, decode_header, errors::ErrorKind};
use serde_json::Value;
use thiserror::Error;

use super::{
    claims::{
        check_name_is_single, check_name_without_lists, escape_operator_name, further_claims,
        is_email_unverified, named_claims,
    },
    jwks::ProviderJwks,
};

/// The longest token that is read, in bytes.
const MAX_TOKEN: usize = 16 * 1024;
/// How far the identity provider's clock and this node's may be apart.
const LEEWAY: Duration = Duration::from_secs(60);

/// What a token is presented for. A rule for people serves two purposes, and any other rule one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A workload enrols as an instance of an agent.
    Enrolment,
    /// An agent exchanges a person's token to act on their behalf.
    Delegation,
    /// An operator signs in.
    SignIn,
    /// A person logs in, or starts or confirms a run.
    Login,
}

impl Purpose {
    /// The provider's rules for this purpose, in order.
    pub fn rules(
        self,
        identity_provider: &IdentityProviderSpec,
    ) -> impl Iterator<Item = &ProviderRule> {
        identity_provider
            .rules
            .iter()
            .filter(move |rule| match (&rule.people, &rule.operators) {
                (_, Some(_)) => self == Self::SignIn,
                (Some(_), None) => matches!(self, Self::Delegation | Self::Login),
                (None, None) => self == Self::Enrolment,
            })
    }

    /// The provider's first rule for this purpose that the claims match.
    #[must_use]
    pub fn rule_for<'a>(
        self,
        identity_provider: &'a IdentityProviderSpec,
        claims: &[ProviderClaim],
    ) -> Option<&'a ProviderRule> {
        self.rules(identity_provider)
            .find(|rule| rule.mismatch(claims).is_none())
    }
}

/// Why an identity provider's token is rejected.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The token is too long, is not a well-formed JWT, or has no `iss` claim.
    #[error("the token is malformed: {0}")]
    Malformed(String),
    /// The token's key ID is not in this node's copy of the identity provider's JWKS.
    #[error("the token's key `{0}` is not in the identity provider's JWKS")]
    UnknownKey(String),
    /// The signature does not verify.
    #[error("the token's signature does not match the identity provider's key")]
    Signature,
    /// A claim differs from the provider's configuration, or the token is outside its validity
    /// period.
    #[error("the token's `{claim}` claim is {came}, but must be {expected}")]
    Claim {
        /// The name of the claim.
        claim: String,
        /// The claim's value in the token.
        came: String,
        /// A description of the value that the claim must have.
        expected: String,
    },
    /// The token matches two rules that give different names, one through a list-valued claim.
    #[error(
        "the token matches two rules, the rule for `{0}` through a list-valued claim and the rule \
         for `{1}` through single-valued claims: an admin must change the rules so that they do \
         not overlap"
    )]
    Ambiguous(String, String),
}

/// A token that an identity provider signed for this cluster, and that is valid now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderToken {
    /// The hash of the token's signed part; see `signed_hash`.
    pub hash: SecretHash,
    /// The claims that the identity provider's rules name, as far as the token has them.
    pub claims: Vec<ProviderClaim>,
    /// The milliseconds from now after which the token has certainly expired.
    pub valid_ms: u64,
    /// `exp`, in seconds since the Unix epoch.
    pub expires_at: u64,
    /// `iat` in seconds since the Unix epoch, but not later than the time of the check.
    pub issued_at: Option<u64>,
    /// The `nonce` claim.
    pub nonce: Option<String>,
}

/// The issuer that a token names. Only to find its identity provider: the token is not checked.
pub fn issuer_of(token: &str) -> Result<String, TokenError> {
    if token.len() > MAX_TOKEN {
        return Err(TokenError::Malformed("the token is too long".to_owned()));
    }
    let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(token)
        .map_err(|error| TokenError::Malformed(error.to_string()))?;
    let issuer = claims.get("iss").and_then(Value::as_str);
    issuer
        .map(str::to_owned)
        .ok_or_else(|| TokenError::Malformed("the `iss` claim is missing".to_owned()))
}

/// Checks a token of an identity provider. `further`: claims to return besides those that its rules
/// name. `now_s`: seconds since the Unix epoch.
pub fn check(
    token: &str,
    identity_provider: &IdentityProviderSpec,
    purpose: Purpose,
    further: &BTreeSet<String>,
    keys: &ProviderJwks,
    now_s: u64,
) -> Result<ProviderToken, TokenError> {
    if token.len() > MAX_TOKEN {
        return Err(TokenError::Malformed("the token is too long".to_owned()));
    }
    let signed = signed_claims(token, keys)?;
    let expires_at = signed.claims.get("exp").and_then(Value::as_f64);
    let (mut claims, valid_ms) = check_claims(&signed.claims, identity_provider, purpose, now_s)?;
    claims.extend(further_claims(&signed.claims, further, purpose));
    claims.sort();
    claims.dedup();
    if purpose == Purpose::SignIn {
        escape_operator_name(&mut claims, identity_provider)?;
    } else if let Some(rule) = purpose.rule_for(identity_provider, &claims) {
        check_name_is_single(&signed.claims, rule)?;
        check_name_without_lists(&signed.claims, &claims, identity_provider, purpose)?;
    }
    Ok(ProviderToken {
        hash: signed_hash(token),
        claims,
        valid_ms,
        expires_at: expires_at.unwrap_or_default() as u64,
        issued_at: (signed.claims.get("iat").and_then(Value::as_f64))
            .map(|it| now_s.min(it as u64)),
        nonce: signed
            .claims
            .get(NONCE)
            .and_then(Value::as_str)
            .map(str::to_owned),
    })
}

/// Verifies a JWT's signature against `keys`, and returns its header and claims. Its audience and
/// times are not checked.
pub(crate) fn signed_claims(
    token: &str,
    keys: &ProviderJwks,
) -> Result<TokenData<Value>, TokenError> {
    let malformed = |error: jsonwebtoken::errors::Error| TokenError::Malformed(error.to_string());
    let header = decode_header(token).map_err(malformed)?;
    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    (validation.validate_exp, validation.validate_aud) = (false, false);
    for key in keys.candidates(header.kid.as_deref(), header.alg) {
        match decode::<Value>(token, &key.key, &validation) {
            Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
            decoded => return decoded.map_err(malformed),
        }
    }
    let Some(id) = header.kid.filter(|id| !keys.has(id)) else {
        return Err(TokenError::Signature);
    };
    Err(match keys.why_unusable(&id) {
        Some(why) => TokenError::Claim {
            claim: "kid".to_owned(),
            came: format!("`{}`, a key that {why}", shortened(&id)),
            expected: "a key that can verify tokens".to_owned(),
        },
        None => TokenError::UnknownKey(shortened(&id)),
    })
}

/// The hash of the header and payload. It excludes the signature, because one token can have
/// several valid signatures.
pub(crate) fn signed_hash(token: &str) -> SecretHash {
    let (signed, _) = token.rsplit_once('.').unwrap_or_default();
    SecretHash::of_secret(signed)
}

/// Validates the issuer, audience and times. Returns the claims that the provider's rules name, and
/// the milliseconds until the token has certainly expired.
pub(super) fn check_claims(
    claims: &Value,
    identity_provider: &IdentityProviderSpec,
    purpose: Purpose,
    now_s: u64,
) -> Result<(Vec<ProviderClaim>, u64), TokenError> {
    check_addressed(claims, identity_provider, purpose)?;
    let valid_ms = check_times(claims, now_s)?;
    let is_named_by_email = |rule: &ProviderRule| rule.agent.contains("{email}");
    if is_email_unverified(claims) && identity_provider.rules.iter().any(is_named_by_email) {
        return Err(TokenError::Claim {
            claim: "email_verified".to_owned(),
            came: shown(claims.get("email_verified")),
            expected: "`true`, because a rule uses the email address as a name".to_owned(),
        });
    }
    Ok((named_claims(claims, identity_provider), valid_ms))
}

/// Checks `iss`, `aud` and `azp` (OpenID Connect Core 1.0 §3.1.3.7).
///
/// Every audience of a token can replay it. That is harmless in a sign-in, which the nonce binds to a
/// key, and in a delegation, which only an agent that may act for the person can request. An
/// enrolment needs nothing but the token, so its token must have no other audience.
fn check_addressed(
    claims: &Value,
    identity_provider: &IdentityProviderSpec,
    purpose: Purpose,
) -> Result<(), TokenError> {
    let differs = |claim: &str, expected: &str, why: &str| {
        Err(TokenError::Claim {
            claim: claim.to_owned(),
            came: shown(claims.get(claim)),
            expected: format!("`{expected}`{why}"),
        })
    };
    if claims.get("iss").and_then(Value::as_str) != Some(&identity_provider.issuer) {
        return differs("iss", &identity_provider.issuer, "");
    }
    let own = identity_provider.audience.as_str();
    let audiences = match claims.get("aud") {
        Some(Value::Array(all)) => all.as_slice(),
        Some(only) => std::slice::from_ref(only),
        None => &[],
    };
    if !audiences.iter().any(|audience| audience == own) {
        return differs("aud", own, "");
    }
    if own
        .parse()
        .is_ok_and(|own: Audience| own.is_for_assertions())
    {
        return Err(TokenError::Claim {
            claim: "aud".to_owned(),
            came: shown(claims.get("aud")),
            expected: "an audience that is not reserved for gateways' assertions".to_owned(),
        });
    }
    let has_others = audiences.len() > 1;
    let client = claims.get("azp");
    match purpose {
        Purpose::Enrolment if has_others => differs(
            "aud",
            own,
            " alone, because any other audience could enrol with the token",
        ),
        _ if client.is_some_and(|client| client == own) => Ok(()),
        Purpose::Delegation if has_others && rule_names_client(claims, identity_provider) => Ok(()),
        Purpose::Delegation if has_others => differs(
            "azp",
            own,
            ", or a client that the matching rule names with `azp=CLIENT`, because the token has \
             several audiences",
        ),
        _ if has_others => differs("azp", own, ", because the token has several audiences"),
        // The client that requested the token also chose its nonce.
        Purpose::SignIn | Purpose::Login if client.is_some() => differs(
            "azp",
            own,
            ", because a token issued to another client cannot sign in",
        ),
        _ => Ok(()),
    }
}

/// Whether the rule that applies to a person's token requires its `azp`. An access token has the API
/// in `aud` and the client in `azp`, so the rule has to say which client is trusted.
fn rule_names_client(claims: &Value, identity_provider: &IdentityProviderSpec) -> bool {
    let rule =
        Purpose::Delegation.rule_for(identity_provider, &named_claims(claims, identity_provider));
    rule.is_some_and(|rule| rule.claims.iter().any(|claim| claim.name == "azp"))
}

/// Validates the token's times. Returns the milliseconds until it has certainly expired. If this
/// node's clock is ahead, the token's own lifetime is used, so that a block on the token does not
/// expire before it does.
fn check_times(claims: &Value, now_s: u64) -> Result<u64, TokenError> {
    let leeway = LEEWAY.as_secs();
    let time = |claim: &str| {
        claims
            .get(claim)
            .and_then(Value::as_f64)
            .map(|number| number as u64)
    };
    let wrong = |claim: &str, expected: String| TokenError::Claim {
        claim: claim.to_owned(),
        came: shown(claims.get(claim)),
        expected,
    };
    let expires = time("exp").ok_or_else(|| wrong("exp", "a timestamp".to_owned()))?;
    if expires.saturating_add(leeway) <= now_s {
        return Err(wrong(
            "exp",
            format!("later than the current time, {now_s}"),
        ));
    }
    let valid_ms = (expires.saturating_add(leeway))
        .saturating_sub(now_s)
        .saturating_mul(1_000);
    if valid_ms > LONGEST_ENROLMENT_MS {
        return Err(wrong("exp", "at most a week in the future".to_owned()));
    }
    for claim in ["nbf", "iat"] {
        if time(claim).is_some_and(|from| from > now_s.saturating_add(leeway)) {
            return Err(wrong(
                claim,
                format!("no later than the current time, {now_s}"),
            ));
        }
    }
    let whole_ms = (expires.saturating_add(leeway))
        .saturating_sub(time("iat").unwrap_or(now_s))
        .saturating_mul(1_000);
    Ok(valid_ms.max(whole_ms.min(LONGEST_ENROLMENT_MS)))
}

/// Formats a claim's value for an error message: quoted, escaped and truncated, or "missing".
fn shown(value: Option<&Value>) -> String {
    value.map_or_else(
        || "missing".to_owned(),
        |value| {
            format!(
                "`{}`",
                shortened(value.as_str().unwrap_or(&value.to_string()))
            )
        },
    )
}

pub(super) fn shortened(text: &str) -> String {
    text.chars()
        .take(200)
        .flat_map(char::escape_default)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_token_with_several_audiences_needs_a_matching_azp_and_cannot_enrol() {
        let identity_provider = IdentityProviderSpec {
            name: "sso".parse().unwrap(),
            issuer: "https://sso.example".to_owned(),
            audience: "own".to_owned(),
            keys: chancery_authority::ProviderKeySource::Given(String::new()),
            review_url: String::new(),
            rules: Vec::new(),
            tenant: String::new(),
            account_claim: String::new(),
        };
        let purposes = [Purpose::Enrolment, Purpose::Delegation, Purpose::SignIn];
        for (aud, azp, accepted) in [
            (json!("own"), None, [true; 3]),
            (json!(["own"]), Some("own"), [true; 3]),
            (json!("own"), Some("other"), [true, true, false]),
            (json!(["other", "own"]), Some("own"), [false, true, true]),
            (json!(["other", "own"]), Some("other"), [false; 3]),
            (json!(["other", "own"]), None, [false; 3]),
            (json!(["other", "third"]), Some("own"), [false; 3]),
            (json!("other"), Some("own"), [false; 3]),
            (json!([]), Some("own"), [false; 3]),
        ] {
            let mut claims = json!({ "iss": identity_provider.issuer, "aud": aud });
            if let Some(azp) = azp {
                claims["azp"] = azp.into();
            }
            let is_accepted =
                |purpose| check_addressed(&claims, &identity_provider, purpose).is_ok();
            assert_eq!(purposes.map(is_accepted), accepted, "{claims}");
        }
        let for_assertions = IdentityProviderSpec {
            audience: "urn:chancery:gateway:aws".to_owned(),
            ..identity_provider
        };
        let claims = json!({ "iss": for_assertions.issuer, "aud": for_assertions.audience });
        for purpose in purposes {
            assert!(check_addressed(&claims, &for_assertions, purpose).is_err());
        }
    }

    #[test]
    fn a_rule_for_people_can_name_the_client_of_an_access_token() {
        let rule = |name: &str, value: &str| ProviderRule {
            claims: vec![ProviderClaim {
                name: name.to_owned(),
                value: value.to_owned(),
            }],
            agent: "spiffe://example.org/people/{sub}".to_owned(),
            like: None,
            lifetime_ms: 0,
            people: Some(Box::new(chancery_authority::People {
                grant_set: "staff".parse().unwrap(),
                agents: Vec::new(),
            })),
            operators: None,
        };
        let identity_provider = IdentityProviderSpec {
            name: "sso".parse().unwrap(),
            issuer: "https://sso.example".to_owned(),
            audience: "api".to_owned(),
            keys: chancery_authority::ProviderKeySource::Given(String::new()),
            review_url: String::new(),
            rules: vec![rule("sub", "root"), rule("azp", "web")],
            tenant: String::new(),
            account_claim: String::new(),
        };
        for (aud, azp, sub, accepted) in [
            ("api", "web", "ann", true),
            ("api", "other", "ann", false),
            ("other", "web", "ann", false),
            // The rule that applies to this person names no client.
            ("api", "web", "root", false),
        ] {
            let claims = json!({ "iss": identity_provider.issuer, "aud": [aud, "account"], "azp": azp, "sub": sub });
            let is_accepted =
                |purpose| check_addressed(&claims, &identity_provider, purpose).is_ok();
            assert_eq!(is_accepted(Purpose::Delegation), accepted, "{claims}");
            assert!(!is_accepted(Purpose::Enrolment) && !is_accepted(Purpose::SignIn));
        }
    }

    #[test]
    fn the_computed_validity_is_at_least_the_tokens_whole_lifetime() {
        let claims = json!({ "iat": 1_000, "exp": 4_600 });
        let lasts = |now_s| check_times(&claims, now_s).unwrap();
        assert_eq!(lasts(1_000), 3_660_000);
        assert_eq!(lasts(4_500), 3_660_000);
        assert_eq!(lasts(900 + 60), 3_700_000);
        assert!(check_times(&claims, 4_660).is_err());
    }
}
