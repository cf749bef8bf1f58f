//! Parses the bundle of another trust domain (SPIFFE Trust Domain and Bundle §4).
//!
//! Workloads receive these bundles together with their own certificates. SPIFFE libraries refuse
//! the whole response if they cannot parse one certificate or key in it, so each is validated
//! first.

use std::time::Duration;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ECDSA_P521_SHA512_ASN1, ED25519,
    ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256, VerificationAlgorithm,
};
use base64::{Engine as _, engine::general_purpose::STANDARD, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_authority::{MAX_CA_CERTIFICATE_BYTES, TrustBundle};
use chancery_credential::TrustDomain;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

/// A bundle, and when its publisher wants it to be read again.
#[derive(Debug, PartialEq, Eq)]
pub struct PublishedBundle {
    pub bundle: TrustBundle,
    pub(super) refresh_hint: Option<Duration>,
}

#[derive(Deserialize)]
struct Document {
    keys: Vec<Value>,
    spiffe_refresh_hint: Option<u64>,
}

/// A public key for JWT-SVIDs, as it is handed on (RFC 7518 §6.2, §6.3).
#[derive(Deserialize, Serialize)]
#[serde(tag = "kty")]
enum PublicKey {
    #[serde(rename = "EC")]
    Ec { crv: String, x: String, y: String },
    #[serde(rename = "RSA")]
    Rsa { n: String, e: String },
}

impl PublishedBundle {
    /// Reads the bundle of `trust_domain`.
    pub fn parse(text: &str, trust_domain: &TrustDomain) -> Result<Self, String> {
        let document: Document = serde_json::from_str(text)
            .map_err(|error| format!("it is not a SPIFFE bundle: {error}"))?;
        let (mut x509_authorities, mut jwt_authorities) = (Vec::new(), Vec::new());
        for (at, key) in document.keys.iter().enumerate() {
            let wrong = |why: String| format!("`keys[{at}]` in it cannot be used: {why}");
            if key.get("d").is_some() {
                return Err(wrong(
                    "it is a private key, which is now exposed and must be replaced".to_owned(),
                ));
            }
            match key.get("use").and_then(Value::as_str) {
                Some("x509-svid") => {
                    let certificate = certificate(key, trust_domain).map_err(wrong)?;
                    x509_authorities.extend(certificate);
                }
                Some("jwt-svid") => jwt_authorities.extend(jwt_authority(key).map_err(wrong)?),
                // Consumers ignore what they do not know (§4.2.2).
                _ => {}
            }
        }
        let jwt_authorities = match jwt_authorities.is_empty() {
            true => String::new(),
            false => json!({ "keys": jwt_authorities }).to_string(),
        };
        Ok(Self {
            bundle: TrustBundle {
                x509_authorities,
                jwt_authorities,
            },
            refresh_hint: document.spiffe_refresh_hint.map(Duration::from_secs),
        })
    }
}

/// A key's CA certificate in DER: the first value of `x5c`. Further values, and keys without `x5c`,
/// are ignored (X509-SVID §6.2).
fn certificate(key: &Value, trust_domain: &TrustDomain) -> Result<Option<Box<[u8]>>, String> {
    let Some(encoded) = key.pointer("/x5c/0") else {
        return Ok(None);
    };
    let encoded = encoded.as_str().unwrap_or_default();
    let der = STANDARD
        .decode(encoded)
        .map_err(|error| format!("its certificate is not in base64, {error}"))?;
    if der.len() > MAX_CA_CERTIFICATE_BYTES {
        return Err(format!(
            "its certificate has {} bytes, and at most {MAX_CA_CERTIFICATE_BYTES} are read",
            der.len()
        ));
    }
    let (rest, certificate) = X509Certificate::from_der(&der)
        .map_err(|error| format!("its certificate cannot be read, {error}"))?;
    if !rest.is_empty() {
        return Err("the first value of `x5c` has data after the certificate".to_owned());
    }
    if !certificate.is_ca() {
        return Err("its certificate is not a CA certificate".to_owned());
    }
    let point = &certificate.public_key().subject_public_key.data;
    let kinds: [&'static dyn VerificationAlgorithm; 5] = [
        &ECDSA_P256_SHA256_ASN1,
        &ECDSA_P384_SHA384_ASN1,
        &ECDSA_P521_SHA512_ASN1,
        &RSA_PKCS1_2048_8192_SHA256,
        &ED25519,
    ];
    if !kinds.into_iter().any(|kind| is_key(kind, point)) {
        return Err("its certificate has no supported public key".to_owned());
    }
    let names = certificate.subject_alternative_name();
    let names = names.map_err(|error| {
        format!("its certificate has invalid subject alternative names: {error}")
    })?;
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        let GeneralName::URI(uri) = name else {
            continue;
        };
        let Some(other) = uri.strip_prefix("spiffe://") else {
            continue;
        };
        if other.trim_end_matches('/') != trust_domain.as_str() {
            return Err(format!(
                "its certificate is for `{}`, and not for `spiffe://{trust_domain}`",
                uri.chars().take(300).collect::<String>().escape_debug()
            ));
        }
    }
    Ok(Some(der.into()))
}

/// A JWT-SVID verification key, reduced to its id and required members; `None` for key types that
/// SPIFFE does not support.
fn jwt_authority(key: &Value) -> Result<Option<Value>, String> {
    if !matches!(key.get("kty").and_then(Value::as_str), Some("EC" | "RSA")) {
        return Ok(None);
    }
    let id = key.get("kid").and_then(Value::as_str).unwrap_or_default();
    if id.is_empty() {
        return Err("it has no `kid`".to_owned());
    }
    let public = PublicKey::deserialize(key).map_err(|error| error.to_string())?;
    let is_sound = match &public {
        PublicKey::Ec { crv, x, y } => {
            let kind: &'static dyn VerificationAlgorithm = match crv.as_str() {
                "P-256" => &ECDSA_P256_SHA256_ASN1,
                "P-384" => &ECDSA_P384_SHA384_ASN1,
                "P-521" => &ECDSA_P521_SHA512_ASN1,
                _ => return Ok(None),
            };
            let (x, y) = (number(x)?, number(y)?);
            x.len() == y.len() && is_key(kind, &[&[4], &*x, &*y].concat())
        }
        PublicKey::Rsa { n, e } => {
            (256..=1024).contains(&number(n)?.len()) && (1..=4).contains(&number(e)?.len())
        }
    };
    if !is_sound {
        return Err("it is not a valid public key of its key type".to_owned());
    }
    let mut public = serde_json::to_value(public).map_err(|error| error.to_string())?;
    if let Some(members) = public.as_object_mut() {
        members.insert("kid".to_owned(), id.into());
    }
    Ok(Some(public))
}

fn number(text: &str) -> Result<Vec<u8>, String> {
    let number = BASE64_URL_SAFE_NO_PAD.decode(text);
    number.map_err(|error| format!("a number in it is not in base64url, {error}"))
}

fn is_key(kind: &'static dyn VerificationAlgorithm, key: &[u8]) -> bool {
    ParsedPublicKey::new(kind, key).is_ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType};

    use super::*;

    fn ca(id: &str) -> String {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        STANDARD.encode(params.self_signed(&key).unwrap().der())
    }

    fn parse(keys: Value) -> Result<PublishedBundle, String> {
        let document = json!({ "keys": keys, "spiffe_refresh_hint": 60 });
        let own = "other.example".parse().unwrap();
        PublishedBundle::parse(&document.to_string(), &own)
    }

    #[test]
    fn only_the_first_x5c_certificate_is_used() {
        let [first, second] = [ca("spiffe://other.example"), ca("spiffe://other.example")];
        let published = parse(json!([
            { "use": "x509-svid", "kty": "EC", "x5c": [first, second] },
            { "use": "x509-svid", "kty": "EC" },
            { "use": "wit-svid", "kty": "EC", "kid": "a" },
        ]));
        let published = published.unwrap();
        let authorities = published.bundle.x509_authorities;
        let [only] = &*authorities else {
            panic!("{} certificates", authorities.len());
        };
        assert_eq!(STANDARD.encode(only), first);
        assert_eq!(published.refresh_hint, Some(Duration::from_secs(60)));
    }

    #[test]
    fn a_ca_certificate_for_the_wrong_trust_domain_is_refused_and_the_error_names_it() {
        let why = parse(json!([{ "use": "x509-svid", "x5c": [ca("spiffe://third.example")] }]));
        let why = why.unwrap_err();
        assert!(why.contains("`spiffe://third.example`"), "{why}");
    }

    #[test]
    fn a_bundle_with_an_invalid_key_or_ca_certificate_is_rejected() {
        let point = BASE64_URL_SAFE_NO_PAD.encode([7; 32]);
        let off_the_curve = json!({
            "use": "jwt-svid", "kid": "a", "kty": "EC", "crv": "P-256", "x": point, "y": point,
        });
        let small =
            json!({ "use": "jwt-svid", "kid": "a", "kty": "RSA", "n": "AQAB", "e": "AQAB" });
        let nameless = json!({ "use": "jwt-svid", "kty": "RSA", "n": "AQAB", "e": "AQAB" });
        let leaf = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = CertificateParams::default().self_signed(&leaf).unwrap();
        let leaf = json!({ "use": "x509-svid", "x5c": [STANDARD.encode(leaf.der())] });
        let broken = json!({ "use": "x509-svid", "x5c": ["MIIB"] });
        for key in [off_the_curve, small, nameless, leaf, broken] {
            let refused = parse(json!([key]));
            assert!(refused.is_err(), "{key}: {refused:?}");
        }
    }

    #[test]
    fn an_empty_key_list_parses_as_an_empty_bundle_and_a_missing_list_is_rejected() {
        assert_eq!(parse(json!([])).unwrap().bundle, TrustBundle::default());
        let own = "other.example".parse().unwrap();
        assert!(PublishedBundle::parse("{}", &own).is_err());
    }
}
