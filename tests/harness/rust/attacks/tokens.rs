//! Attacks with altered or stolen access tokens. `forged_tokens.rs` has more.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_client::{Client, v1};
use serde_json::{Value, json};

use super::{Fixture, Report};
use crate::{
    agent::{AUDIENCE, Agent, mint, mint_request},
    cluster::Cluster,
};

/// Why a node refuses a token; `None` when it is valid.
async fn verdict(
    scene: &Fixture,
    token: &str,
    audience: &str,
    presenter: &Agent,
) -> Option<String> {
    let request = v1::VerifyRequest {
        token: token.to_owned(),
        audience: audience.to_owned(),
        certificate_sha256: presenter
            .identity()
            .certificate_thumbprint()
            .as_bytes()
            .to_vec(),
        min_revision: String::new(),
    };
    let operator: Client = scene.cluster.operator();
    let answer = operator.verify_token(request).await.unwrap();
    let is_valid = answer.verdict() == v1::verify_response::Verdict::Valid;
    (!is_valid).then_some(answer.reason)
}

/// Alters a token's claims without updating its signature.
fn with_claims(token: &str, change: impl FnOnce(&mut Value)) -> String {
    let parts: Vec<_> = token.split('.').collect();
    let payload = BASE64_URL_SAFE_NO_PAD.decode(parts[1]).unwrap();
    let mut claims: Value = serde_json::from_slice(&payload).unwrap();
    change(&mut claims);
    let payload = BASE64_URL_SAFE_NO_PAD.encode(claims.to_string());
    format!("{}.{payload}.{}", parts[0], parts[2])
}

/// The token with a second `scope`, which some libraries would read in place of the first.
fn twice(token: &str) -> String {
    let parts: Vec<_> = token.split('.').collect();
    let payload = BASE64_URL_SAFE_NO_PAD.decode(parts[1]).unwrap();
    let payload = String::from_utf8(payload).unwrap();
    let payload = payload.replacen('{', r#"{"scope":"admin:all","#, 1);
    let payload = BASE64_URL_SAFE_NO_PAD.encode(payload);
    format!("{}.{payload}.{}", parts[0], parts[2])
}

fn with_header(token: &str, change: impl FnOnce(&mut Value)) -> String {
    let (header, rest) = token.split_once('.').unwrap();
    let header = BASE64_URL_SAFE_NO_PAD.decode(header).unwrap();
    let mut header: Value = serde_json::from_slice(&header).unwrap();
    change(&mut header);
    format!(
        "{}.{rest}",
        BASE64_URL_SAFE_NO_PAD.encode(header.to_string())
    )
}

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let alice = scene.patient(&scene.alice);
    let ecdsa = "https://ledger.example/ecdsa";
    scene.operate(&["audience", "put", ecdsa, "--algorithm", "ES256"]);
    let eddsa = mint(&alice).await.unwrap().token;
    let request = v1::MintRequest {
        audience: ecdsa.to_owned(),
        ..mint_request()
    };
    let es256 = crate::until::until("a token was signed by ES256", || async {
        let minted = alice.mint(request.clone()).await.ok()?.token;
        let header = jsonwebtoken::decode_header(&minted).unwrap();
        (header.alg == jsonwebtoken::Algorithm::ES256).then_some(minted)
    })
    .await;
    for (token, audience) in [(&eddsa, AUDIENCE), (&es256, ecdsa)] {
        assert_eq!(verdict(scene, token, audience, &scene.alice).await, None);
    }

    let kid = |token: &str| jsonwebtoken::decode_header(token).unwrap().kid;
    let keys = alice
        .list_keys(v1::ListKeysRequest::default())
        .await
        .unwrap();
    // The attacks below need the ID of a real key that signed neither token. The `Issuer` entry of
    // the shared ES256 key also has an EdDSA key, so use that one. A node's own entry has no second
    // key.
    let es256_kid = kid(&es256).unwrap();
    let shared = keys.issuers.iter().find(|it| it.p256_key_id == es256_kid);
    let other_kid = &shared.unwrap().key_id;
    let payload_of_other = {
        let another = mint(&alice).await.unwrap().token;
        let parts: Vec<_> = another.split('.').collect();
        let others: Vec<_> = eddsa.split('.').collect();
        format!("{}.{}.{}", parts[0], others[1], parts[2])
    };
    let unknown_kid = BASE64_URL_SAFE_NO_PAD.encode([7; 32]);
    another_cluster(scene, report).await;
    let me = scene.mallory.id.as_str();
    for (what, reason, token, audience) in [
        (
            "a token says that another algorithm signed it",
            "BAD_SIGNATURE",
            with_header(&eddsa, |header| header["alg"] = "ES256".into()),
            AUDIENCE,
        ),
        (
            "a token names the key of another issuer",
            "WRONG_TOKEN_ID",
            with_header(&eddsa, |header| header["kid"] = json!(other_kid)),
            AUDIENCE,
        ),
        (
            "an ES256 token names the other key of its issuer",
            "BAD_SIGNATURE",
            with_header(&es256, |header| header["kid"] = json!(other_kid)),
            ecdsa,
        ),
        (
            "a token names a key that nobody has",
            "WRONG_TOKEN_ID",
            with_header(&eddsa, |header| header["kid"] = json!(unknown_kid)),
            AUDIENCE,
        ),
        (
            "an ES256 token needs no signature",
            "MALFORMED",
            with_header(&es256, |header| header["alg"] = "none".into()),
            ecdsa,
        ),
        (
            "a token brings its own key along",
            "MALFORMED",
            with_header(&eddsa, |header| header["jwk"] = json!({ "kty": "OKP" })),
            AUDIENCE,
        ),
        (
            "the signature of one token serves another",
            "BAD_SIGNATURE",
            payload_of_other,
            AUDIENCE,
        ),
        (
            "an agent writes itself into a token as its actor",
            "BAD_SIGNATURE",
            with_claims(&eddsa, |claims| {
                claims["act"] = json!({ "sub": me });
                claims["client_id"] = json!(me);
            }),
            AUDIENCE,
        ),
        (
            "an agent acts for itself, who acts for itself",
            "BAD_SIGNATURE",
            with_claims(&eddsa, |claims| {
                claims["act"] = json!({ "sub": me, "act": { "sub": me, "act": { "sub": me } } });
                claims["client_id"] = json!(me);
            }),
            AUDIENCE,
        ),
        (
            "a token is bound to two things, and one is proved",
            "MALFORMED",
            with_claims(&eddsa, |claims| claims["cnf"]["jkt"] = json!(unknown_kid)),
            AUDIENCE,
        ),
        (
            "a token is bound to nothing any more",
            "BAD_SIGNATURE",
            with_claims(&eddsa, |claims| {
                claims.as_object_mut().unwrap().remove("cnf");
            }),
            AUDIENCE,
        ),
        (
            "a token has one claim twice",
            "MALFORMED",
            twice(&eddsa),
            AUDIENCE,
        ),
        (
            "a token is used at another service",
            "WRONG_AUDIENCE",
            eddsa.clone(),
            ecdsa,
        ),
    ] {
        let refused = verdict(scene, &token, audience, &scene.alice).await;
        report.holds(what, refused.as_deref() == Some(reason), &|| {
            format!("expected {reason}, and it was {refused:?}")
        });
    }
    let refused = verdict(scene, &eddsa, AUDIENCE, &scene.mallory).await;
    report.holds(
        "a stolen token is used without its key",
        refused.as_deref() == Some("PROOF_MISMATCH"),
        &|| format!("{refused:?}"),
    );
}

/// Tries to verify and exchange a token from another cluster with the same issuer URL and agent
/// name.
async fn another_cluster(scene: &Fixture, report: &mut Report) {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "alice").await;
    let token = mint(&agent.at(&cluster, &[0])).await.unwrap().token;
    let refused = verdict(scene, &token, AUDIENCE, &agent).await;
    report.holds(
        "a token of another cluster counts here",
        refused.as_deref() == Some("WRONG_TOKEN_ID"),
        &|| format!("{refused:?}"),
    );
    let caller = scene.patient(&scene.alice);
    report.refused(
        "a token of another cluster is exchanged here",
        "SUBJECT_TOKEN_NOT_IN_FORCE",
        &crate::delegation::exchange(&caller, &token).await,
    );
}
