//! Runs the DPoP vectors that the Python and TypeScript packages run too.

use std::convert::Infallible;

use chancery_credential::{Claims, P256SigningKey, Restrictions};
use serde_json::Value;
use tower::{ServiceExt, service_fn};

use super::*;
use crate::verifier::fixture::{Fixture, WALL, claims, token};

const VECTORS: &str = include_str!("../../../../tests/clients/vectors/dpop.json");

/// Merges two JSON objects. Fields of `overrides` replace those of `defaults`.
fn merged(defaults: &Value, overrides: &Value) -> Value {
    let mut members = defaults.as_object().unwrap().clone();
    members.extend(overrides.as_object().unwrap().clone());
    members.into()
}

fn text<'a>(object: &'a Value, name: &str) -> &'a str {
    object[name].as_str().unwrap()
}

fn key(name: &str) -> P256SigningKey {
    P256SigningKey::from_seed(&[if name == "bound" { 7 } else { 8 }; 32]).unwrap()
}

fn sign(proof: &Value, token: &str) -> String {
    let token = match text(proof, "ath") {
        "token" => Some(token),
        "other" => Some("other"),
        _ => None,
    };
    let issued_at = WALL.checked_add_signed(-proof["age"].as_i64().unwrap());
    let request = (text(proof, "htm"), text(proof, "htu"));
    key(text(proof, "key")).prove_possession(request, token, None, (issued_at.unwrap(), [1; 16]))
}

async fn status(vector: &Value, default_proof: &Value) -> u16 {
    let audience: Audience = text(vector, "resource").parse().unwrap();
    let restrictions = Restrictions {
        key: (vector["token"] == "bound").then(|| key("bound").public().key_id()),
        ..Restrictions::default()
    };
    let token = token(&Claims {
        aud: audience.clone(),
        narrowed: restrictions.boxed(),
        ..claims()
    });
    let authorization = format!("{}{token}", text(vector, "scheme"));
    let mut request = Request::builder()
        .method(text(vector, "method"))
        .uri(text(vector, "target"))
        .header("host", text(vector, "host"))
        .header("authorization", authorization);
    for proof in vector["proofs"].as_array().unwrap() {
        request = match proof.as_str() {
            Some(literal) => request.header("dpop", literal.as_bytes()),
            None => request.header("dpop", sign(&merged(default_proof, proof), &token)),
        };
    }
    // An HTTP server would respond with 400 to a target that is not a valid URI.
    let Ok(request) = request.body(()) else {
        return 400;
    };
    let fixture = Fixture::strict();
    let serve = service_fn(async |_: Request<()>| Ok::<_, Infallible>(Response::new(())));
    let service = Protect::new(fixture.verifier.clone(), audience).layer(serve);
    if vector["replayed"] == true {
        let first = service.clone().oneshot(request.clone()).await.unwrap();
        assert_eq!(first.status(), 200);
    }
    service.oneshot(request).await.unwrap().status().as_u16()
}

#[tokio::test]
async fn every_dpop_test_vector_gets_its_expected_status() {
    let file: Value = serde_json::from_str(VECTORS).unwrap();
    for vector in file["vectors"].as_array().unwrap() {
        let status = status(&merged(&file["request"], vector), &file["proof"]).await;
        assert_eq!(vector["status"], status, "{}", vector["name"]);
    }
}
