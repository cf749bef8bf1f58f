//! Client assertions (`private_key_jwt`, RFC 7523): a client authenticates with a signed JWT
//! instead of a client certificate.

use std::{path::Path, sync::Arc};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_authority::{PublicKeyRecord, State};
use chancery_credential::KeyThumbprint;
use chancery_machine::SystemClock;
use chancery_server_federation::identity_providers::issuer_of;
use chancery_server_listener::caller::{
    reason_of, refuse,
    route::{INTROSPECTION_PATH, REVOCATION_PATH, TOKEN_PATH},
};
use chancery_server_replica::consistency::stale;
use chancery_wire::reasons::ReasonCode;
use jsonwebtoken::{Algorithm, DecodingKey, crypto::verify};
use quick_cache::sync::Cache;
use serde_json::Value;
use tonic::{Code, Status};
use x509_parser::{prelude::FromDer, public_key::PublicKey, x509::SubjectPublicKeyInfo};

use super::{
    OauthContext,
    client::invalid_client,
    metadata::CLIENT_ALGORITHMS,
    request::OauthRequest,
    used_assertions::{NotTaken, UsedAssertions},
};

/// The maximum age of an assertion, and the allowed clock skew, in seconds.
pub(super) const MAX_AGE: u64 = 60;
const CACHED_CLIENTS: usize = 1 << 15;
const KIND: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// The policy for client assertions, and the replay cache of those accepted.
pub(crate) struct Assertions {
    /// Whether an endpoint's URL is accepted as the audience, besides the issuer URL (RFC 10070).
    /// Many clients use the URL that they call.
    pub(crate) for_endpoints: bool,
    used: UsedAssertions,
    /// The public keys of recent clients, by their IDs, with the registry's generation at which they
    /// were read. They spare a request the lock of the state.
    keys: Cache<String, (u64, PublicKeys)>,
}

type PublicKeys = Arc<[Arc<PublicKeyRecord>]>;

impl Assertions {
    pub(crate) fn new(for_endpoints: bool, node_directory: &Path) -> Self {
        Self {
            for_endpoints,
            used: UsedAssertions::open(&chancery_admission::data_directory(node_directory)),
            keys: Cache::new(CACHED_CLIENTS),
        }
    }
}

impl OauthRequest {
    /// The key that signed the client's assertion, if there is one. `id` is the client ID given
    /// elsewhere in the request.
    pub(super) async fn asserted_key(
        &mut self,
        id: Option<&str>,
    ) -> Result<Option<KeyThumbprint>, Status> {
        let kind = self.form.take("client_assertion_type");
        let Some(assertion) = self.form.take("client_assertion") else {
            return Ok(None);
        };
        if kind.as_deref() != Some(KIND) {
            return Err(invalid_client(
                "`client_assertion_type` is missing or not supported",
                "set it to urn:ietf:params:oauth:client-assertion-type:jwt-bearer (RFC 7523)",
            ));
        }
        // An issuer that is a URL marks an identity provider's token, because a client's name is
        // never a URL.
        if issuer_of(assertion.trim()).is_ok_and(|issuer| issuer.starts_with("https://")) {
            self.enrol(&assertion).await.map_err(as_invalid_client)?;
            return Ok(self.connection.asserted);
        }
        let context = self.context.clone();
        let may_wait = || self.caller.check_rejections_of(&self.connection);
        let key = context.asserted_key(assertion.trim(), id, may_wait);
        key.await.map(Some)
    }
}

impl OauthContext {
    /// Validates a client assertion, records it against replay, and returns the key that signed it.
    /// If no known key matches, `may_wait` decides whether to wait for newer state and retry.
    async fn asserted_key(
        &self,
        assertion: &str,
        id: Option<&str>,
        may_wait: impl FnOnce() -> Result<(), Status>,
    ) -> Result<KeyThumbprint, Status> {
        let (algorithm, said) = read(assertion)?;
        let name = |claim: &str| said.get(claim).and_then(Value::as_str);
        let client = name("sub").ok_or_else(|| refused("the `sub` claim is missing"))?;
        if name("iss") != Some(client) || id.is_some_and(|id| id != client) {
            return Err(refused(
                "`iss`, `sub` and `client_id` must have the same value",
            ));
        }
        let signer = |keys: &PublicKeys| {
            for key in &**keys {
                if is_signed(assertion, algorithm, &key.spki) {
                    return Some((key.key, keys.first()?.key));
                }
            }
            None
        };
        let mut keys = self
            .cached_keys(client)
            .unwrap_or_else(|| self.read_keys(client));
        let mut key = signer(&keys);
        if key.is_none() {
            may_wait()?;
            // The key may have been registered a moment ago, through another node.
            self.replica.next_read_lease().await?;
            keys = self.read_keys(client);
            key = signer(&keys);
        }
        let (key, first_key) = key.ok_or_else(|| match &*keys {
            [] => invalid_client(
                format!(
                    "client `{}` is not registered, or the cluster has only the fingerprints of \
                     its keys",
                    client.escape_default()
                ),
                "ask a registrar to upload the client's public key with `chancery agent public-key \
                 FILE`",
            ),
            _ => refused("the signature matches none of the client's keys"),
        })?;
        let now_s = self.replica.now_s();
        let directory = self.replica.consensus.directory();
        let addressed = directory.with_settings(|it| self.check_addressed(&said, &it.issuer_url));
        addressed.ok_or_else(stale)??;
        check_times(&said, now_s)?;
        self.take_once(&first_key, assertion)?;
        Ok(key)
    }

    /// The client's keys, unless one may have been removed since they were read.
    fn cached_keys(&self, client: &str) -> Option<PublicKeys> {
        let (generation, keys) = self.assertions.keys.get(client)?;
        let directory = self.replica.consensus.directory();
        (generation == directory.authorization_generation()).then_some(keys)
    }

    fn read_keys(&self, client: &str) -> PublicKeys {
        let consensus = &self.replica.consensus;
        let generation = consensus.directory().authorization_generation();
        let keys = consensus.read_state(|state| self.keys_of(state, client));
        if !keys.is_empty() {
            (self.assertions.keys).insert(client.to_owned(), (generation, keys.clone()));
        }
        keys
    }

    /// The public keys of an agent or a service.
    fn keys_of(&self, state: &State, client: &str) -> PublicKeys {
        let agent = client
            .parse()
            .ok()
            .or_else(|| self.replica.agent_named(client));
        let agent = agent.and_then(|id| state.agent(&id));
        let service = client.parse().ok().and_then(|name| state.service(&name));
        // An agent and a service may have the same name.
        let of_agent = agent.into_iter().flat_map(|agent| agent.keys.iter());
        let of_service = service.into_iter().flat_map(|service| service.keys.iter());
        (of_agent.chain(of_service))
            .filter_map(|key| state.public_key(key).cloned())
            .collect()
    }

    /// Checks the assertion's audience, because another server could replay an assertion addressed
    /// to it.
    fn check_addressed(&self, said: &Value, issuer: &str) -> Result<(), Status> {
        let issuer = issuer.trim_end_matches('/');
        let audience = match said.get("aud") {
            // RFC 10070 requires a string, so an array is accepted only in the lenient mode.
            Some(Value::Array(all)) if self.assertions.for_endpoints => match &**all {
                [only] => only.as_str(),
                _ => None,
            },
            only => only.and_then(Value::as_str),
        };
        let audience = audience.unwrap_or_default();
        let endpoints = [TOKEN_PATH, INTROSPECTION_PATH, REVOCATION_PATH];
        let is_endpoint = || {
            let path = audience.strip_prefix(issuer).unwrap_or_default();
            endpoints.contains(&path)
        };
        if audience.trim_end_matches('/') == issuer
            || self.assertions.for_endpoints && is_endpoint()
        {
            return Ok(());
        }
        Err(refused(format!(
            "the `aud` claim is `{}`, but must be `{issuer}`",
            audience.escape_default()
        )))
    }

    /// Records the assertion in the replay cache, and refuses it if it was already used or the
    /// client's share of the cache is full. `key` must be the client's first key, so that all of a
    /// client's keys use one share.
    fn take_once(&self, key: &KeyThumbprint, assertion: &str) -> Result<(), Status> {
        let (signed, _) = assertion.rsplit_once('.').unwrap_or_default();
        let now = SystemClock::boot();
        if !self.assertions.used.is_complete(now) {
            return Err(refuse(
                Code::Unavailable,
                ReasonCode::TOO_MANY_ASSERTIONS,
                "this node could not read which client assertions were used before it started",
                "try another node, or try again in two minutes",
            ));
        }
        match self.assertions.used.take(key, signed, now) {
            Ok(()) => Ok(()),
            Err(NotTaken::OverShare) => Err(refuse(
                Code::Unavailable,
                ReasonCode::TOO_MANY_ASSERTIONS,
                "the client has used up its share of this node's replay cache for client assertions",
                "try another node, or try again in two minutes; for introspection, use a check token or mutual TLS",
            )),
            Err(NotTaken::Replayed) => Err(refused("the assertion was already used")),
        }
    }
}

/// Validates the assertion's times. Returns when it was signed, in Unix seconds.
fn check_times(said: &Value, now_s: u64) -> Result<(), Status> {
    let time = |claim: &str| said.get(claim).and_then(Value::as_f64).map(|at| at as u64);
    let expires =
        time("exp").ok_or_else(|| refused("the `exp` claim is missing or is not a number"))?;
    let issued = time("iat").unwrap_or_else(|| expires.saturating_sub(MAX_AGE));
    let begins = time("nbf").unwrap_or(issued).max(issued);
    let wrong = if expires.saturating_add(MAX_AGE) <= now_s {
        "the assertion has expired"
    } else if issued.saturating_add(MAX_AGE) < now_s {
        "the assertion is more than a minute old"
    } else if time("iat").is_none() && issued > now_s.saturating_add(MAX_AGE) {
        "`iat` is missing, and `exp` is more than two minutes in the future"
    } else if begins > now_s.saturating_add(MAX_AGE) {
        "`iat` or `nbf` is in the future"
    } else {
        return Ok(());
    };
    Err(invalid_client(
        format!("invalid client assertion: {wrong}, according to this node's clock ({now_s})"),
        "sign a new assertion with `iat` for each request; if that is also refused, check your \
         clock (`date +%s`)",
    ))
}

fn refused(why: impl Into<String>) -> Status {
    invalid_client(
        format!("invalid client assertion: {}", why.into()),
        "sign a new assertion for each request, with this cluster's issuer URL as `aud`",
    )
}

/// The JSON of a part of a JWT: its header is 0, and its payload 1.
pub(super) fn part_of(jwt: &str, at: usize) -> Option<Value> {
    let part = BASE64_URL_SAFE_NO_PAD.decode(jwt.split('.').nth(at)?);
    serde_json::from_slice(&part.ok()?).ok()
}

/// The algorithm and the claims of a JWT, whose signature is not checked.
pub(super) fn read(jwt: &str) -> Result<(Algorithm, Value), Status> {
    let parts = (part_of(jwt, 0), part_of(jwt, 1), jwt.split('.').count());
    let (Some(header), Some(claims), 3) = parts else {
        return Err(refused("the assertion is not a JWT"));
    };
    let name = header
        .get("alg")
        .and_then(Value::as_str)
        .unwrap_or_default();
    // `Ed25519` is the newer name of `EdDSA` (RFC 9864).
    let known = if name == "Ed25519" { "EdDSA" } else { name };
    let algorithm = known.parse().ok();
    let algorithm = algorithm.filter(|_| CLIENT_ALGORITHMS.contains(&name));
    let algorithm = algorithm.ok_or_else(|| {
        refused(format!(
            "the algorithm `{}` is not one of {}",
            name.escape_default(),
            CLIENT_ALGORITHMS.join(", ")
        ))
    })?;
    Ok((algorithm, claims))
}

/// Whether the key with this SubjectPublicKeyInfo signed a JWT.
fn is_signed(jwt: &str, algorithm: Algorithm, spki: &[u8]) -> bool {
    let Some((key, algorithms)) = verifying_key(spki) else {
        return false;
    };
    let Some((signed, signature)) = jwt.rsplit_once('.') else {
        return false;
    };
    algorithms.contains(&algorithm)
        && verify(signature, signed.as_bytes(), &key, algorithm).unwrap_or(false)
}

/// Why a public key is unsuitable for client assertions; `None` if no problem is found.
pub(crate) fn unfit(spki: &[u8]) -> Option<&'static str> {
    let (_, info) = SubjectPublicKeyInfo::from_der(spki).ok()?;
    match info.parsed() {
        Ok(PublicKey::RSA(key)) if key.key_size() < 2_048 => {
            Some("an RSA key must have at least 2048 bits")
        }
        _ if verifying_key(spki).is_none() => {
            Some("a key for client assertions must be RSA, P-256, P-384 or Ed25519")
        }
        _ => None,
    }
}

fn verifying_key(spki: &[u8]) -> Option<(DecodingKey, &'static [Algorithm])> {
    use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
    const ED25519: &str = "1.3.101.112";
    const P256: &str = "1.2.840.10045.3.1.7";
    const P384: &str = "1.3.132.0.34";
    let (_, info) = SubjectPublicKeyInfo::from_der(spki).ok()?;
    let bits = &info.subject_public_key.data;
    if info.algorithm.algorithm.to_id_string() == ED25519 {
        return Some((DecodingKey::from_ed_der(bits), &[EdDSA]));
    }
    match info.parsed().ok()? {
        PublicKey::RSA(key) => {
            let modulus = key.modulus.iter().position(|byte| *byte != 0);
            let modulus = key.modulus.get(modulus?..)?;
            let key = DecodingKey::from_rsa_raw_components(modulus, key.exponent);
            Some((key, &[RS256, RS384, RS512, PS256, PS384, PS512]))
        }
        PublicKey::EC(point) => {
            let curve = info.algorithm.parameters.as_ref()?.as_oid().ok()?;
            let algorithms: &[Algorithm] = match &*curve.to_id_string() {
                P256 => &[ES256],
                P384 => &[ES384],
                _ => return None,
            };
            Some((DecodingKey::from_ec_der(point.data()), algorithms))
        }
        _ => None,
    }
}

/// Reports an invalid token of an identity provider as `invalid_client` (RFC 7523 §3.2), so that the client
/// can tell it from an invalid subject token.
fn as_invalid_client(status: Status) -> Status {
    let causes = [
        ReasonCode::PLATFORM_UNKNOWN,
        ReasonCode::PLATFORM_NO_RULE,
        ReasonCode::PLATFORM_TOKEN_INVALID,
        ReasonCode::PLATFORM_TOKEN_GONE,
    ];
    let reason = reason_of(&status);
    let Some(cause) = causes.into_iter().find(|cause| cause.as_str() == reason) else {
        return status;
    };
    invalid_client(
        chancery_wire::cause::message(
            "the client assertion is not accepted",
            cause,
            status.message(),
        ),
        "send a current token that a rule of a trusted identity provider matches",
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_key_on_an_unsupported_curve_of_the_same_size_is_rejected() {
        let point = [&[4][..], &[7; 64]].concat();
        let spki = |curve: &[u8]| {
            let kind = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01";
            let sequence = |tag: u8, parts: &[&[u8]]| {
                let content = parts.concat();
                let length = u8::try_from(content.len()).unwrap();
                [&[tag, length][..], &content].concat()
            };
            let algorithm = sequence(0x30, &[kind, curve]);
            let key = sequence(3, &[&[0], &point]);
            sequence(0x30, &[&algorithm, &key])
        };
        let p256 = spki(b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07");
        assert_eq!(unfit(&p256), None);
        let secp256k1 = spki(b"\x06\x05\x2b\x81\x04\x00\x0a");
        assert!(unfit(&secp256k1).is_some());
    }

    #[test]
    fn a_client_assertion_is_valid_for_a_minute() {
        let at =
            |said: Value| check_times(&said, 1_000).map_err(|error| error.message().to_owned());
        assert!(at(json!({ "iat": 990, "exp": 4_590 })).is_ok());
        assert!(at(json!({ "exp": 1_060 })).is_ok());
        for (said, why) in [
            (json!({ "iat": 990 }), "`exp` claim is missing"),
            (json!({ "iat": 900, "exp": 4_500 }), "a minute old"),
            (json!({ "iat": 1_000, "exp": 900 }), "has expired"),
            (
                json!({ "iat": 1_100, "exp": 1_200 }),
                "`nbf` is in the future",
            ),
            (json!({ "exp": 1_300 }), "`iat` is missing"),
        ] {
            let refusal = at(said).unwrap_err();
            assert!(refusal.contains(why), "{refusal}");
        }
    }
}
