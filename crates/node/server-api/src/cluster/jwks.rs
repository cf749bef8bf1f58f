//! `GET /.well-known/jwks.json` (RFC 7517): the public halves of active and retired signing keys. A
//! node serves them only while it holds a read lease.

use axum::{
    Router,
    extract::State,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use chancery_consensus::Consensus;
use chancery_credential::{Algorithm, IssuerNumber, Jwks, Revision, TokenKey};
use chancery_machine::SystemClock;
use chancery_revocation::{Issuer, IssuerState, Stale};

/// The maximum number of keys that AWS and Microsoft Entra read from a JWKS.
const MAX_JWKS_KEYS: usize = 100;

/// The HTTP route that serves the JWKS from this node's state.
pub(crate) fn routes(consensus: Consensus) -> Router {
    Router::new()
        .route("/.well-known/jwks.json", get(serve))
        .with_state(consensus)
}

async fn serve(State(consensus): State<Consensus>) -> Response {
    let view = consensus.view();
    let Ok((keys, _)) = view.answer(&SystemClock, |_| Ok::<_, Stale>(view.issuers())) else {
        return stale();
    };
    let max_age = consensus
        .directory()
        .settings()
        .map_or(0, |settings| settings.jwks_max_age_s);
    let lasting = consensus.read_state(|state| {
        let lasting = state.issuers().filter(|issuer| issuer.is_lasting());
        lasting.map(|issuer| issuer.number).collect::<Vec<_>>()
    });
    let keys = published(keys, |number| lasting.contains(&number));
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
/// Some verifiers read only [`MAX_JWKS_KEYS`]. Beyond that, non-persistent ES256 keys, which few
/// tokens need, are omitted first, and then the keys that were retired earliest.
fn published(issuers: Vec<Issuer>, is_lasting: impl Fn(IssuerNumber) -> bool) -> Vec<TokenKey> {
    let mut issuers: Vec<_> = issuers.into_iter().filter(Issuer::verifies).collect();
    issuers.sort_by_key(|issuer| {
        let retired_at = match issuer.state {
            IssuerState::Retired(at) => at,
            IssuerState::Open | IssuerState::Revoked => Revision(u64::MAX),
        };
        std::cmp::Reverse((retired_at, issuer.number))
    });
    let (lasting, others): (Vec<_>, Vec<_>) =
        (issuers.iter()).partition(|issuer| is_lasting(issuer.number));
    let is_es256 = |key: &TokenKey| key.algorithm() == Algorithm::Es256;
    // A persistent issuer never signs with its Ed25519 key.
    let lasting = lasting.iter().flat_map(|issuer| issuer.keys.iter());
    let keys = others.iter().flat_map(|issuer| issuer.keys.iter());
    let (es256, eddsa): (Vec<_>, Vec<_>) = keys.partition(is_es256);
    let keys = lasting.filter(is_es256).chain(eddsa).chain(es256);
    let mut keys: Vec<_> = keys.take(MAX_JWKS_KEYS).collect();
    keys.sort_by_key(|key| !is_es256(key));
    keys
}

/// The 503 response of a node without a read lease. It makes caches keep their previous JWKS.
fn stale() -> Response {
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
    use chancery_credential::{EpochNumber, IssuerKeys, NodeNumber, P256SigningKey, SigningKey};

    use super::*;

    fn issuer(number: u8, state: IssuerState) -> Issuer {
        Issuer {
            number: IssuerNumber(number.into()),
            node: NodeNumber(1),
            epoch: EpochNumber(1),
            opened_at: Revision(1),
            keys: IssuerKeys {
                ed25519: SigningKey::from_seed(&[number; 32]).public(),
                p256: Some(*P256SigningKey::from_seed(&[number; 32]).unwrap().public()),
            },
            state,
        }
    }

    #[test]
    fn keys_for_es256_come_first_and_there_are_never_too_many() {
        let retired = (1..=80)
            .map(|number| issuer(number, IssuerState::Retired(Revision(u64::from(number)))));
        let revoked = issuer(81, IssuerState::Revoked);
        let open = issuer(82, IssuerState::Open);
        let all = retired.chain([revoked.clone(), open.clone()]).collect();
        let keys = published(all, |_| false);
        assert_eq!(keys.len(), MAX_JWKS_KEYS);
        // 80 retired issuers and an open one.
        let (es256, eddsa) = keys.split_at(MAX_JWKS_KEYS - 81);
        assert!(es256.iter().all(|key| key.algorithm() == Algorithm::Es256));
        assert!(eddsa.iter().all(|key| key.algorithm() == Algorithm::EdDsa));
        assert!(open.keys.iter().all(|key| keys.contains(&key)));
        assert!(revoked.keys.iter().all(|key| !keys.contains(&key)));
        // The 18 most recently retired issuers also keep their ES256 keys.
        let has = |number| {
            issuer(number, IssuerState::Open)
                .keys
                .iter()
                .filter(|key| keys.contains(key))
                .count()
        };
        assert_eq!([has(1), has(62), has(63), has(80)], [1, 1, 2, 2]);
    }

    #[test]
    fn all_persistent_keys_are_published_in_a_cluster_of_twenty_nodes() {
        // Each node has two persistent keys, which are older than its other keys.
        let all = (1..=120).map(|number| issuer(number, IssuerState::Open));
        let keys = published(all.collect(), |number| number.0 <= 40);
        assert_eq!(keys.len(), MAX_JWKS_KEYS);
        for number in 1..=40 {
            let own = issuer(number, IssuerState::Open).keys;
            let [eddsa, es256] = own.iter().collect::<Vec<_>>()[..] else {
                panic!("two keys");
            };
            assert!(keys.contains(&es256) && !keys.contains(&eddsa), "{number}");
        }
    }
}
