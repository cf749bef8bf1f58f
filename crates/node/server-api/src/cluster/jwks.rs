//! `GET /.well-known/jwks.json` (RFC 7517): the public halves of active and retired signing keys. A
//! node serves them only while it holds a read lease. With `?alg=ES256` the JWKS omits the nodes'
//! EdDSA keys, so its size does not depend on the number of nodes.

use axum::{
    Router,
    extract::State,
    http::{HeaderValue, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use chancery_authority::MAX_ES256_KEYS;
use chancery_consensus::Consensus;
use chancery_credential::{Algorithm, Jwks, Revision, SigningKeyNumber, TokenKey};
use chancery_machine::SystemClock;
use chancery_revocation::{KnownSigningKey, SigningKeyState, Stale};

/// The HTTP route that serves the JWKS from this node's state.
pub(crate) fn routes(consensus: Consensus) -> Router {
    Router::new()
        .route("/.well-known/jwks.json", get(serve))
        .with_state(consensus)
}

async fn serve(State(consensus): State<Consensus>, uri: Uri) -> Response {
    let view = consensus.view();
    let Ok((keys, _)) = view.answer(&SystemClock, |_| Ok::<_, Stale>(view.signing_keys())) else {
        return stale();
    };
    let max_age = consensus
        .directory()
        .settings()
        .map_or(0, |settings| settings.jwks_max_age_s);
    let persistent = consensus.read_state(|state| {
        let persistent = state
            .signing_keys()
            .filter(|signing_key| signing_key.is_persistent());
        persistent
            .map(|signing_key| signing_key.number)
            .collect::<Vec<_>>()
    });
    let mut keys = published(keys, |number| persistent.contains(&number));
    if uri.query() == Some("alg=ES256") {
        keys.retain(|key| key.algorithm() == Algorithm::Es256);
    }
    let mut response = Jwks::of(keys.into_iter()).to_json().into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/jwk-set+json"),
    );
    if let Ok(value) = HeaderValue::from_str(&format!("public, max-age={max_age}")) {
        headers.insert(header::CACHE_CONTROL, value);
    }
    response
}

/// The keys to publish. ES256 keys come first, because some libraries stop at an unknown key type.
///
/// AWS refuses all ES256 tokens if the JWKS has more than [`MAX_ES256_KEYS`] ES256 keys. To stay
/// within that limit, ES256 keys that are neither shared nor persistent are omitted, earliest
/// retired first. Only stored keys of single nodes can reach the limit.
fn published(
    signing_keys: Vec<KnownSigningKey>,
    is_persistent: impl Fn(SigningKeyNumber) -> bool,
) -> Vec<TokenKey> {
    let mut signing_keys: Vec<_> = signing_keys
        .into_iter()
        .filter(KnownSigningKey::verifies)
        .collect();
    signing_keys.sort_by_key(|signing_key| {
        let retired_at = match signing_key.state {
            SigningKeyState::Retired(at) => at,
            SigningKeyState::Open | SigningKeyState::Revoked => Revision(u64::MAX),
        };
        std::cmp::Reverse((retired_at, signing_key.number))
    });
    let (persistent, in_memory): (Vec<_>, Vec<_>) =
        (signing_keys.iter()).partition(|signing_key| is_persistent(signing_key.number));
    let es256 = |signing_key: &&KnownSigningKey| signing_key.keys.p256.map(TokenKey::P256);
    // Each signing key has an Ed25519 key and may have an ES256 key. A shared or persistent signing
    // key (`persistent`) signs tokens only with ES256, so do not publish its Ed25519 key.
    let mut keys: Vec<_> = persistent.iter().filter_map(es256).collect();
    let room = MAX_ES256_KEYS.saturating_sub(keys.len());
    keys.extend(in_memory.iter().filter_map(es256).take(room));
    let others = in_memory
        .iter()
        .flat_map(|signing_key| signing_key.keys.iter());
    keys.extend(others.filter(|key| key.algorithm() != Algorithm::Es256));
    keys
}

/// The 503 response of a node without a read lease. It makes caches keep their previous JWKS.
pub(crate) fn stale() -> Response {
    let mut response = (
        StatusCode::SERVICE_UNAVAILABLE,
        "this node has no read lease, so its state may be out of date: try another node\n",
    )
        .into_response();
    response
        .headers_mut()
        .insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

#[cfg(test)]
mod tests {
    use chancery_credential::{
        EpochNumber, NodeNumber, P256SigningKey, PublicSigningKeys, SigningKey,
    };

    use super::*;

    fn signing_key(number: u8, state: SigningKeyState) -> KnownSigningKey {
        KnownSigningKey {
            number: SigningKeyNumber(number.into()),
            node: NodeNumber(1),
            epoch: EpochNumber(1),
            opened_at: Revision(1),
            keys: PublicSigningKeys {
                ed25519: SigningKey::from_seed(&[number; 32]).public(),
                p256: Some(*P256SigningKey::from_seed(&[number; 32]).unwrap().public()),
            },
            state,
        }
    }

    fn count(keys: &[TokenKey], signing_key: &KnownSigningKey) -> usize {
        signing_key
            .keys
            .iter()
            .filter(|key| keys.contains(key))
            .count()
    }

    #[test]
    fn the_jwks_lists_es256_keys_first_and_omits_none_while_they_are_within_the_limit() {
        let retired =
            (1..=98).map(|it| signing_key(it, SigningKeyState::Retired(Revision(it.into()))));
        let mut all = Vec::from_iter(retired);
        all.extend([99, 100].map(|number| signing_key(number, SigningKeyState::Open)));
        all.push(signing_key(101, SigningKeyState::Revoked));
        let keys = published(all.clone(), |number| number.0 == 100);
        let counts = Vec::from_iter(all.iter().map(|it| count(&keys, it)));
        assert_eq!(counts, [&[2; 99][..], &[1, 0]].concat());
        let (es256, eddsa) = keys.split_at(MAX_ES256_KEYS);
        assert!(es256.iter().all(|key| key.algorithm() == Algorithm::Es256));
        assert!(eddsa.iter().all(|key| key.algorithm() == Algorithm::EdDsa));
    }

    #[test]
    fn a_jwks_with_too_many_es256_keys_omits_only_the_oldest_non_persistent_ones() {
        let all =
            Vec::from_iter((1..=120).map(|number| signing_key(number, SigningKeyState::Open)));
        let keys = published(all.clone(), |number| number.0 <= 40);
        let counts = Vec::from_iter(all.iter().map(|it| count(&keys, it)));
        assert_eq!(counts, [&[1; 60][..], &[2; 60]].concat());
        assert_eq!(published(all, |_| true).len(), 120);
    }
}
