//! Verifies JWT-SVIDs from federated trust domains (JWT-SVID §5). Revocation is not checked,
//! because only the issuing trust domain knows what it has revoked.

use chancery_credential::SpiffeId;
use jsonwebtoken::{
    Algorithm, DecodingKey, Validation,
    dangerous::insecure_decode_claims,
    decode, decode_header,
    jwk::{AlgorithmParameters, EllipticCurve, JwkSet},
};
use serde::Deserialize;

use super::federated::Federated;

/// The longest token that is read, bytes.
const MAX_TOKEN: usize = 16 * 1024;
/// The clock skew allowed when checking a token's `exp` and `nbf`, in seconds.
const LEEWAY_S: u64 = 10;

#[derive(Deserialize)]
struct Claims {
    sub: SubjectId,
}

/// The `sub` of a token.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct SubjectId(SpiffeId);

impl TryFrom<String> for SubjectId {
    type Error = chancery_credential::SpiffeIdError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

/// The trust domain that a token names. Only to find its keys: the token is not verified.
pub(super) fn claimed_trust_domain(svid: &str) -> Option<String> {
    if svid.len() > MAX_TOKEN {
        return None;
    }
    let claims: Claims = insecure_decode_claims(svid).ok()?;
    Some(claims.sub.0.trust_domain().to_owned())
}

/// Verifies that a federated trust domain signed the token for `audience`, and returns its subject.
pub(super) fn verify(
    svid: &str,
    audience: &str,
    federated: &Federated,
) -> Result<SpiffeId, String> {
    let trust_domain =
        claimed_trust_domain(svid).ok_or("the token's subject is not a workload's SPIFFE ID")?;
    let bundle = federated
        .of(&format!("spiffe://{trust_domain}"))
        .ok_or_else(|| {
            format!(
                "the cluster does not know the trust domain `{trust_domain}`; an admin can add it \
             with `chancery trust-domain put`"
            )
        })?;
    let text = |error: jsonwebtoken::errors::Error| error.to_string();
    let header = decode_header(svid).map_err(text)?;
    if !matches!(header.typ.as_deref(), None | Some("JWT" | "JOSE")) {
        return Err("the token's `typ` header is neither `JWT` nor `JOSE`".to_owned());
    }
    let unknown =
        || format!("the token's signing key is not in the trust bundle of `{trust_domain}`");
    let keys: JwkSet = serde_json::from_str(&bundle.jwt_authorities).map_err(|_| unknown())?;
    let key = header.kid.as_deref().and_then(|id| keys.find(id));
    let key = key.ok_or_else(unknown)?;
    let mut validation = Validation::new(header.alg);
    validation.algorithms = algorithms(&key.algorithm);
    validation.leeway = LEEWAY_S;
    validation.validate_nbf = true;
    validation.set_audience(&[audience]);
    validation.set_required_spec_claims(&["exp", "aud", "sub"]);
    let key = DecodingKey::from_jwk(key).map_err(text)?;
    let claims = decode::<Claims>(svid, &key, &validation).map_err(text)?;
    Ok(claims.claims.sub.0)
}

/// The JWT-SVID signature algorithms that match the key's type.
fn algorithms(key: &AlgorithmParameters) -> Vec<Algorithm> {
    match key {
        AlgorithmParameters::RSA(_) => vec![
            Algorithm::RS256,
            Algorithm::RS384,
            Algorithm::RS512,
            Algorithm::PS256,
            Algorithm::PS384,
            Algorithm::PS512,
        ],
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            vec![Algorithm::ES256]
        }
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => {
            vec![Algorithm::ES384]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::Identity;
    use jsonwebtoken::{EncodingKey, Header, encode, jwk::Jwk};
    use serde_json::json;

    use super::{super::federated::federated, *};

    const AUDIENCE: &str = "https://ledger.example";

    #[test]
    fn a_token_is_valid_only_for_the_trust_domain_that_signed_it() {
        let key = Identity::generate().unwrap();
        let pkcs8 = pem::parse(key.private_key_pem()).unwrap();
        let key = EncodingKey::from_ec_der(pkcs8.contents());
        let mut jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
        jwk.common.key_id = Some("one".to_owned());
        let bundle = federated("other.example", &json!({ "keys": [jwk] }).to_string());
        let token = |id: &str, kind: &str, sub: &str, exp: u64| {
            let header = Header {
                kid: Some(id.to_owned()),
                typ: Some(kind.to_owned()),
                ..Header::new(Algorithm::ES256)
            };
            let claims = json!({ "sub": sub, "aud": [AUDIENCE], "exp": exp });
            encode(&header, &claims, &key).unwrap()
        };
        let (later, theirs) = (4_000_000_000, "spiffe://other.example/web");

        let good = token("one", "JWT", theirs, later);
        assert_eq!(verify(&good, AUDIENCE, &bundle).unwrap().as_str(), theirs);
        assert!(verify(&good, "https://else.example", &bundle).is_err());

        // The same key cannot sign for another trust domain.
        let forged = token("one", "JWT", "spiffe://dev.internal/web", later);
        let why = verify(&forged, AUDIENCE, &bundle).unwrap_err();
        assert!(why.contains("does not know"), "{why}");
        for unprocessable in [
            token("one", "at+jwt", theirs, later),
            token("two", "JWT", theirs, later),
            token("one", "JWT", theirs, 1_000),
        ] {
            assert!(verify(&unprocessable, AUDIENCE, &bundle).is_err());
        }
    }
}
