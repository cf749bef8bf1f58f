//! Attacks with identity provider tokens that are forged, altered, replayed or meant for another
//! recipient.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_client::v1;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use v1::subject::Subject;

use super::{Fixture, Report};
use crate::{
    agent::mint,
    cluster::ISSUER,
    platform::{IdentityProvider, KEY_ID, now_s},
    stop::suspend,
};

const INVALID: &str = "PLATFORM_TOKEN_INVALID";

fn claims_of(token: &str) -> Value {
    jsonwebtoken::dangerous::insecure_decode_claims(token).unwrap()
}

/// Alters a token's claims without updating its signature.
fn altered(token: &str, alter: impl FnOnce(&mut Value)) -> String {
    let parts: Vec<_> = token.split('.').collect();
    let mut claims = claims_of(token);
    alter(&mut claims);
    let payload = BASE64_URL_SAFE_NO_PAD.encode(claims.to_string());
    format!("{}.{payload}.{}", parts[0], parts[2])
}

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let token = scene.pod_token("p1");
    let process = scene.process();
    let instance = process.enrol_by_platform(&token, "").await.unwrap();
    mint(&process).await.unwrap();

    forged(scene, report).await;
    made_for_others(scene, report).await;

    let token = scene.pod_token("p3");
    let stopped = scene.process().enrol_by_platform(&token, "").await.unwrap();
    let number = stopped.number.to_string();
    scene.operate(&["agent", "end-instance", &number, "--reason", "a test"]);
    let answer = scene.process().enrol_by_platform(&token, "").await;
    report.refused(
        "the token of an instance that an operator ended enrols again",
        "PLATFORM_TOKEN_BARRED",
        &answer,
    );

    let answer = process.enrol_by_platform(&scene.pod_token("p4"), "").await;
    report.refused(
        "one process is the instances of two pods",
        "KEY_IN_USE",
        &answer,
    );

    suspend(
        &scene.cluster.operator(),
        Subject::Agent(instance.agent.clone()),
    )
    .await;
    let answer = scene
        .process()
        .enrol_by_platform(&scene.pod_token("p5"), "")
        .await;
    report.refused(
        "a new pod of a suspended agent enrols",
        "ACTOR_SUSPENDED",
        &answer,
    );
    report.refused(
        "an older pod of a suspended agent mints",
        "AGENT_SUSPENDED",
        &mint(&process).await,
    );
}

/// Tries tokens without a valid signature from the identity provider.
async fn forged(scene: &Fixture, report: &mut Report) {
    let token = scene.token_of("forged", "dev", "intern");
    let become_billing = |claims: &mut Value| {
        claims["kubernetes.io"]["namespace"] = "prod".into();
        claims["kubernetes.io"]["serviceaccount"]["name"] = "billing".into();
    };
    let mut claims = claims_of(&token);
    become_billing(&mut claims);
    let stranger = IdentityProvider::start().await;
    let by_hash = |secret: &[u8]| {
        let header = Header {
            kid: Some(KEY_ID.to_owned()),
            ..Header::new(Algorithm::HS256)
        };
        let key = EncodingKey::from_secret(secret).unwrap();
        jsonwebtoken::encode(&header, &claims, &key).unwrap()
    };
    let unsigned = |header: Value| {
        let part = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
        format!("{}.{}.", part(&header), part(&claims))
    };
    let keys: Value = serde_json::from_str(&scene.identity_provider.jwks()).unwrap();
    let modulus = keys["keys"][0]["n"].as_str().unwrap().to_owned();
    let own_keys: Value = serde_json::from_str(&stranger.jwks()).unwrap();
    let with_own_key = Header {
        kid: Some(KEY_ID.to_owned()),
        jwk: serde_json::from_value(own_keys["keys"][0].clone()).unwrap(),
        jku: Some(format!("{}/jwks", stranger.url)),
        ..Header::new(Algorithm::RS256)
    };
    for (what, token) in [
        (
            "another namespace is written into a token",
            altered(&token, become_billing),
        ),
        (
            "a token that another key signed enrols",
            stranger.sign(&claims),
        ),
        (
            "a token brings its own key along",
            stranger.sign_with(&with_own_key, &claims),
        ),
        (
            "a token is signed with the public key as a secret",
            by_hash(modulus.as_bytes()),
        ),
        (
            "a token needs no signature",
            unsigned(json!({ "alg": "none", "kid": KEY_ID })),
        ),
        (
            "a signature is left out",
            unsigned(json!({ "alg": "RS256", "kid": KEY_ID })),
        ),
        ("a text that is no token enrols", "e30.e30.e30".to_owned()),
        (
            "a huge token is read",
            format!("{}.e30.e30", "e".repeat(20_000)),
        ),
    ] {
        let answer = scene.process().enrol_by_platform(&token, "").await;
        report.refused(what, INVALID, &answer);
    }
}

/// Tries to enrol with correctly signed tokens that have the wrong audience, issuer, workload or
/// validity period.
async fn made_for_others(scene: &Fixture, report: &mut Report) {
    let identity_provider = &scene.identity_provider;
    let now = now_s();
    let changed = |change: &dyn Fn(&mut Value)| {
        let mut claims = claims_of(&scene.pod_token("other"));
        change(&mut claims);
        identity_provider.sign(&claims)
    };
    for (what, reason, token) in [
        (
            "a token for another service enrols",
            INVALID,
            changed(&|claims| claims["aud"] = "https://vault.example".into()),
        ),
        (
            "a token that others accept too enrols",
            INVALID,
            changed(&|claims| claims["aud"] = json!([ISSUER, "https://vault.example"])),
        ),
        (
            "a token for nobody enrols",
            INVALID,
            changed(&|claims| claims["aud"] = Value::Null),
        ),
        (
            "an expired token enrols",
            INVALID,
            changed(&|claims| claims["exp"] = (now - 120).into()),
        ),
        (
            "a token of tomorrow enrols",
            INVALID,
            changed(&|claims| claims["nbf"] = (now + 86_400).into()),
        ),
        (
            "a token that never expires enrols",
            INVALID,
            changed(&|claims| {
                claims.as_object_mut().unwrap().remove("exp");
            }),
        ),
        (
            "a token of ten years enrols",
            INVALID,
            changed(&|claims| claims["exp"] = (now + 315_360_000).into()),
        ),
        (
            "a token of another issuer enrols",
            "PLATFORM_UNKNOWN",
            changed(&|claims| claims["iss"] = "https://other.example".into()),
        ),
        (
            "another service account enrols",
            "PLATFORM_NO_RULE",
            scene.token_of("other", "prod", "intern"),
        ),
        (
            "a claim beside the right one counts",
            "PLATFORM_NO_RULE",
            changed(&|claims| {
                claims["kubernetes.io"]["namespace"] = "dev".into();
                claims["/kubernetes.io/namespace"] = "prod".into();
                claims["namespace"] = "prod".into();
            }),
        ),
        (
            "a list with the right value counts",
            "PLATFORM_NO_RULE",
            changed(&|claims| claims["kubernetes.io"]["namespace"] = json!(["prod"])),
        ),
        (
            "the right name in other letters counts",
            "PLATFORM_NO_RULE",
            changed(&|claims| claims["kubernetes.io"]["namespace"] = "Prod".into()),
        ),
    ] {
        let answer = scene.process().enrol_by_platform(&token, "").await;
        report.refused(what, reason, &answer);
    }
}
