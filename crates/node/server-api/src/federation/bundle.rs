//! `GET /v1/bundle.json`: the trust bundle that verifies this cluster's certificates and JWT-SVIDs
//! (SPIFFE Trust Domain and Bundle §4). This route serves the `https_web` profile. The
//! `https_spiffe` profile has its own address (`trust_domains/endpoint`).

use axum::{
    Router,
    extract::State,
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
    routing::get,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use chancery_authority::WorkloadRootRecord;
use chancery_consensus::Consensus;
use chancery_credential::{Algorithm, Jwk, P256PublicKey, TokenKey};
use chancery_machine::SystemClock;
use chancery_revocation::{KnownSigningKey, Stale};
use chancery_server_listener::caller::route::BUNDLE_PATH;
use serde_json::{Value, json};

use crate::cluster::jwks::stale;

/// The maximum `spiffe_refresh_hint` of the bundle, in seconds.
const LONGEST_REFRESH_HINT_S: u64 = 300;

/// The HTTP route that serves this cluster's SPIFFE bundle.
pub fn routes(consensus: Consensus) -> Router {
    Router::new()
        .route(BUNDLE_PATH, get(serve))
        .with_state(consensus)
}

async fn serve(State(consensus): State<Consensus>) -> Response {
    let view = consensus.view();
    let Ok((signing_keys, current)) =
        view.answer(&SystemClock, |_| Ok::<_, Stale>(view.signing_keys()))
    else {
        return stale();
    };
    let root = consensus.read_state(|state| state.workload_root().cloned());
    let kind = HeaderValue::from_static("application/json");
    let settings = consensus.directory().settings();
    // A new key signs only after the JWKS cache lifetime, so the refresh hint must not be longer.
    let max_age_s = settings.map_or(LONGEST_REFRESH_HINT_S, |it| it.jwks_max_age_s);
    let refresh_hint_s = max_age_s.clamp(1, LONGEST_REFRESH_HINT_S);
    let revision = current.revision.0;
    let body = document(root.as_deref(), &signing_keys, revision, refresh_hint_s);
    ([(header::CONTENT_TYPE, kind)], body.to_string()).into_response()
}

fn document(
    root: Option<&WorkloadRootRecord>,
    signing_keys: &[KnownSigningKey],
    revision: u64,
    refresh_hint_s: u64,
) -> Value {
    let certificates = root.and_then(|root| authority(&root.certificate));
    let verify = signing_keys
        .iter()
        .filter(|signing_key| signing_key.verifies());
    // ES256 is the only one of the cluster's algorithms that SPIFFE supports.
    let keys = verify.flat_map(|signing_key| signing_key.keys.iter());
    let keys = keys.filter(|key| key.algorithm() == Algorithm::Es256);
    let tokens = keys.filter_map(|key| jwk(key, "jwt-svid"));
    json!({
        "keys": certificates.into_iter().chain(tokens).collect::<Vec<_>>(),
        "spiffe_sequence": revision,
        "spiffe_refresh_hint": refresh_hint_s,
    })
}

/// Converts the workload root's certificate to an `x509-svid` JWK for the bundle.
fn authority(certificate: &[u8]) -> Option<Value> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let point = &parsed.public_key().subject_public_key.data;
    let key = TokenKey::P256(P256PublicKey::parse(point).ok()?);
    let mut jwk = jwk(key, "x509-svid")?;
    let members = jwk.as_object_mut()?;
    // `kid` and `alg` apply only to keys that sign tokens.
    members.remove("kid");
    members.remove("alg");
    members.insert("x5c".to_owned(), json!([STANDARD.encode(certificate)]));
    Some(jwk)
}

fn jwk(key: TokenKey, purpose: &str) -> Option<Value> {
    let mut jwk: Value = serde_json::from_str(&Jwk::from(key).to_json()).ok()?;
    let members = jwk.as_object_mut()?;
    members.insert("use".to_owned(), purpose.into());
    Some(jwk)
}
