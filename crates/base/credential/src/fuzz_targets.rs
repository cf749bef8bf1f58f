//! A fuzz target for each parser of this crate (`chancery-fuzzing` says what one is).

use std::fmt::{Debug, Display};
use std::str::FromStr;

use crate::*;

/// Parses the input as `T`, and asserts that formatting it gives the same text.
fn has_one_form<T: FromStr + Display + PartialEq + Debug>(input: &[u8]) -> Option<T> {
    let text = std::str::from_utf8(input).ok()?;
    let read: T = text.parse().ok()?;
    assert_eq!(read.to_string(), text, "one value has one text");
    Some(read)
}

/// Parses the input as `T`, and asserts that the value survives formatting and parsing again.
fn reads_back<T: FromStr + Display + PartialEq + Debug>(input: &[u8]) -> Option<T> {
    let text = std::str::from_utf8(input).ok()?;
    let read: T = text.parse().ok()?;
    let written = read.to_string();
    assert_eq!(written.parse::<T>().ok().as_ref(), Some(&read), "{written}");
    Some(read)
}

fn signing_key() -> SigningKey {
    SigningKey::from_seed(&[7; 32])
}

/// Fuzzes the parser of the certificate extension that carries claims.
pub fn certificate_statement(input: &[u8]) -> bool {
    let Ok(statement) = CertificateStatement::from_extension(input) else {
        return false;
    };
    let written = statement.to_extension();
    let read = CertificateStatement::from_extension(&written);
    assert_eq!(read.ok(), Some(statement));
    true
}

/// Fuzzes the token parser (RFC 7515 §7.1), and checks that re-signing preserves the claims.
pub fn token(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(token) = UnverifiedToken::parse(text) else {
        return false;
    };
    assert!(text.len() <= MAX_TOKEN_BYTES);
    assert_same_claims(token.claims());
    // It was not signed with a key of this process.
    assert!(token.verify(&signing_key().public()).is_err());
    true
}

/// Fuzzes the claims parser with raw JSON, which is easier to mutate than a base64url token.
pub fn claims(input: &[u8]) -> bool {
    let Ok((claims, extra)) = crate::decode::claims(input) else {
        return false;
    };
    assert_same_claims(&claims);
    let onward = extra.onward();
    assert_eq!(
        ExtraClaims::new(None, &onward, serde_json::Map::new()).onward(),
        onward
    );
    true
}

/// Fuzzes the parser of `ClaimRule`. Returns whether the input was a valid rule.
pub fn claim_rule(input: &[u8]) -> bool {
    reads_back::<ClaimRule>(input).is_some()
}

/// Fuzzes the parser of `OnwardRule`. Returns whether the input was a valid rule.
pub fn onward_rule(input: &[u8]) -> bool {
    reads_back::<OnwardRule>(input).is_some()
}

fn assert_same_claims(claims: &Claims) {
    let key = signing_key();
    // Re-encoding can make the token too long to sign.
    let Ok(text) = key.token(claims) else {
        return;
    };
    let again = UnverifiedToken::parse(&text).unwrap();
    assert_eq!(again.claims(), claims);
    assert_eq!(again.key_id(), key.public().key_id());
    assert_eq!(again.verify(&key.public()).unwrap().into_inner(), *claims);
}

/// Fuzzes the token header parser, and checks that the header survives re-encoding.
pub fn header(input: &[u8]) -> bool {
    let Ok(header) = crate::decode::header(input) else {
        return false;
    };
    let headers = crate::encode::Headers::new(header.algorithm, header.key_id);
    let written = headers.of(header.kind);
    let (written, dot) = written.split_at(written.len() - 1);
    assert_eq!(dot, b".");
    let written = crate::base64url::decode(written).unwrap();
    assert_eq!(crate::decode::header(&written).unwrap(), header);
    true
}

/// Fuzzes the parser of DPoP proofs (RFC 9449).
pub fn dpop_proof(input: &[u8]) -> bool {
    let proof = std::str::from_utf8(input).map(DpopProof::verify);
    let Ok(Ok(proof)) = proof else {
        return false;
    };
    assert!(!proof.id.is_empty());
    true
}

/// Fuzzes the parser of DPoP nonces.
pub fn dpop_nonce(input: &[u8]) -> bool {
    let Some((text, nonce)) = std::str::from_utf8(input)
        .ok()
        .and_then(|text| Some((text, DpopNonce::read(text)?)))
    else {
        return false;
    };
    assert_eq!(nonce.to_string(), text);
    assert!(!nonce.is_signed_by(&signing_key().public()));
    true
}

/// Fuzzes the parser of a DPoP proof's target URL.
pub fn dpop_target(input: &[u8]) -> bool {
    let target = std::str::from_utf8(input).map(str::parse::<DpopTarget>);
    matches!(target, Ok(Ok(_)))
}

/// Fuzzes the parser of status list ids.
pub fn status_list_id(input: &[u8]) -> bool {
    has_one_form::<StatusListId>(input).is_some()
}

/// Fuzzes the SPIFFE ID parser.
pub fn spiffe_id(input: &[u8]) -> bool {
    let Some(id) = has_one_form::<SpiffeId>(input) else {
        return false;
    };
    let whole = format!("spiffe://{}{}", id.trust_domain(), id.path());
    assert_eq!(whole, id.as_str());
    let domain: TrustDomain = id.trust_domain().parse().unwrap();
    assert!(id.is_member_of(&domain));
    assert!(id.path().len() > 1 && !id.path().contains("//"));
    true
}

/// Fuzzes the parser of `scope`, which accepts any order and formats the scopes sorted.
pub fn scopes(input: &[u8]) -> bool {
    let Some(scopes) = reads_back::<Scopes>(input) else {
        return false;
    };
    assert!(scopes.is_subset_of(&scopes));
    assert!(scopes.iter().all(|scope| scopes.contains(scope)));
    true
}

/// Fuzzes the scope pattern parser. A pattern must cover itself, and match a scope with the same
/// text.
pub fn scope_pattern(input: &[u8]) -> bool {
    let Some(pattern) = has_one_form::<ScopePattern>(input) else {
        return false;
    };
    assert!(pattern.covers(&pattern));
    if let Ok(scope) = pattern.to_string().parse::<Scope>() {
        assert!(pattern.matches(&scope));
    }
    true
}

/// Fuzzes the audience parser. An audience must match a pattern with the same text.
pub fn audience(input: &[u8]) -> bool {
    let Some(audience) = has_one_form::<Audience>(input) else {
        return false;
    };
    if let Ok(pattern) = audience.as_str().parse::<AudiencePattern>() {
        assert!(pattern.matches(&audience));
    }
    true
}

/// Fuzzes the audience pattern parser.
pub fn audience_pattern(input: &[u8]) -> bool {
    let Some(pattern) = has_one_form::<AudiencePattern>(input) else {
        return false;
    };
    assert!(pattern.covers(&pattern));
    true
}

/// Fuzzes the parser of suspension and revocation subjects.
pub fn subject(input: &[u8]) -> bool {
    has_one_form::<Subject>(input).is_some()
}

/// Fuzzes the parsers of owner, grant set and principal names.
pub fn name(input: &[u8]) -> bool {
    let owner = has_one_form::<OwnerName>(input).is_some();
    let grant_set = has_one_form::<GrantSetName>(input).is_some();
    assert_eq!(owner, grant_set, "both have one grammar");
    owner | has_one_form::<PrincipalName>(input).is_some()
}

/// Fuzzes the parser of trust domain names.
pub fn trust_domain(input: &[u8]) -> bool {
    has_one_form::<TrustDomain>(input).is_some()
}

/// Fuzzes the parsers of token ids, key ids and certificate thumbprints, all fixed-length
/// base64url.
pub fn encoded_id(input: &[u8]) -> bool {
    let token_id = has_one_form::<TokenId>(input);
    if let Some(id) = token_id {
        let bytes = *id.as_bytes();
        assert_eq!(TokenId::from_bytes(bytes), id);
        assert_eq!(&id.issuer().0.to_be_bytes()[..], &bytes[..4]);
    }
    let key_id = has_one_form::<KeyId>(input).is_some();
    let certificate = has_one_form::<CertificateThumbprint>(input).is_some();
    assert_eq!(key_id, certificate, "both are 32 bytes");
    token_id.is_some() | key_id
}

/// Fuzzes the parser of hexadecimal key thumbprints.
pub fn key_thumbprint(input: &[u8]) -> bool {
    has_one_form::<KeyThumbprint>(input).is_some()
}

/// Fuzzes the parser of consistency tokens.
pub fn consistency_token(input: &[u8]) -> bool {
    let Some(token) = has_one_form::<ConsistencyToken>(input) else {
        return false;
    };
    assert_eq!(ConsistencyToken::from_bytes(token.to_bytes()), token);
    true
}

/// Fuzzes the P-256 public key parser, and checks the key's JWK (RFC 7518 §6.2).
pub fn p256_public_key(input: &[u8]) -> bool {
    let Ok(key) = P256PublicKey::parse(input) else {
        return false;
    };
    let jwk: serde_json::Value =
        serde_json::from_str(&Jwk::from(TokenKey::P256(key)).to_json()).unwrap();
    let part = |name: &str| -> [u8; 32] {
        let text = jwk.get(name).and_then(serde_json::Value::as_str).unwrap();
        crate::base64url::parse_array(text).unwrap()
    };
    let point = [&[4], &part("x")[..], &part("y")[..]].concat();
    assert_eq!(point, input);
    // A signature of zeros does not verify with it.
    assert!(!key.verify(b"", &[0; 64]));
    true
}

/// Fuzzes the Ed25519 public key parser, and checks the key's JWK (RFC 8037).
pub fn ed25519_public_key(input: &[u8]) -> bool {
    let Ok(key) = Ed25519PublicKey::parse(input) else {
        return false;
    };
    assert_eq!(key.as_bytes(), input);
    let jwk: serde_json::Value =
        serde_json::from_str(&Jwk::from(TokenKey::Ed25519(key)).to_json()).unwrap();
    let x = jwk.get("x").and_then(serde_json::Value::as_str).unwrap();
    let x: [u8; 32] = crate::base64url::parse_array(x).unwrap();
    assert_eq!(Ed25519PublicKey::parse(&x), Ok(key));
    let kid = jwk.get("kid").and_then(serde_json::Value::as_str).unwrap();
    assert_eq!(kid.parse::<KeyId>().unwrap(), key.key_id());
    // A signature of zeros does not verify with it.
    assert!(!key.verify(b"a statement", &[0; 64]));
    true
}

/// Fuzzes the parser of a node's DER public key.
pub fn peer_public_key(input: &[u8]) -> bool {
    let Ok(key) = PeerPublicKey::from_spki(input) else {
        return false;
    };
    assert_eq!(key.spki(), input);
    assert_eq!(key.thumbprint(), KeyThumbprint::of_spki(input));
    true
}

/// Fuzzes the parser of a node's DER private key, and checks that the key's signatures verify.
pub fn peer_private_key(input: &[u8]) -> bool {
    let Ok(key) = PeerSigningKey::from_pkcs8_der(input) else {
        return false;
    };
    assert!(
        key.public()
            .verify(b"a statement", &key.sign(b"a statement"))
    );
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! {
        certificate_statement, p256_public_key, token,
        claims, claim_rule, onward_rule,
        header, dpop_proof, dpop_nonce, dpop_target,
        status_list_id,
        spiffe_id,
        scopes,
        scope_pattern,
        audience,
        audience_pattern,
        subject,
        name,
        trust_domain,
        encoded_id,
        key_thumbprint,
        consistency_token,
        ed25519_public_key,
        peer_public_key,
        peer_private_key,
    }
}
