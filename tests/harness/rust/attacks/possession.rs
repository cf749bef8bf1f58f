//! Attacks on DPoP-bound tokens by callers that lack the private key.

use std::time::Duration;

use chancery_client::{
    Client, DpopError, DpopKey, Error, Expectations, KeyProof, Presented, Rejected, Verifier,
    VerifierConfig, v1,
};
use chancery_credential::P256SigningKey;
use serde_json::{Value, json};

use super::{Fixture, Report};
use crate::{
    agent::{AUDIENCE, mint_request},
    delegation::mint_request_for,
    platform::now_s,
    service::Service,
    transaction_tokens::redeem,
};

const URL: &str = "https://ledger.example/v1/accounts";
const INVALID: &str = "INVALID_DPOP_PROOF";

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let alice = scene.patient(&scene.alice);
    let service = scene.cluster.operator();
    let (key, other) = (DpopKey::generate().unwrap(), DpopKey::generate().unwrap());
    let token = alice
        .mint_bound_to(&key, mint_request())
        .await
        .unwrap()
        .token;
    let with = async |proof: Option<String>| {
        let request = v1::RedeemRequest {
            token: token.clone(),
            audience: AUDIENCE.to_owned(),
            key_proof: proof.map(|proof| v1::KeyProof {
                proof,
                method: "GET".to_owned(),
                url: URL.to_owned(),
            }),
            ..v1::RedeemRequest::default()
        };
        redeem(&service, request).await
    };
    let right = key.proof("GET", URL, Some(&token), None);
    assert_eq!(with(Some(right.clone())).await.unwrap(), None);

    for (what, reason, proof) in [
        ("a token is used without its key", "KEY_PROOF_MISSING", None),
        (
            "a token is used with another key",
            "KEY_PROOF_MISMATCH",
            Some(other.proof("GET", URL, Some(&token), None)),
        ),
    ] {
        let refused = with(proof).await.unwrap();
        report.holds(what, refused.as_deref() == Some(reason), &|| {
            format!("{refused:?}")
        });
    }
    let known = P256SigningKey::from_seed(&[7; 32]).unwrap();
    let made_at = |at| known.prove_possession(("GET", URL), Some(&token), None, (at, [1; 16]));
    let (input, signature) = right.rsplit_once('.').unwrap();
    let (header, claims) = input.split_once('.').unwrap();
    let changed = |part: &str, change: &dyn Fn(&mut Value)| {
        use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
        let mut value: Value = serde_json::from_slice(&BASE64.decode(part).unwrap()).unwrap();
        change(&mut value);
        BASE64.encode(value.to_string())
    };
    let header_with =
        |change: &dyn Fn(&mut Value)| format!("{}.{claims}.{signature}", changed(header, change));
    for (what, proof) in [
        (
            "a proof for another method counts",
            key.proof("POST", URL, Some(&token), None),
        ),
        (
            "a proof for another URL counts",
            key.proof(
                "GET",
                "https://ledger.example/v1/transfers",
                Some(&token),
                None,
            ),
        ),
        (
            "a proof for another host counts",
            key.proof(
                "GET",
                "https://evil.example/v1/accounts",
                Some(&token),
                None,
            ),
        ),
        (
            "a proof for another token counts",
            key.proof("GET", URL, Some("another"), None),
        ),
        (
            "a proof for no token counts",
            key.proof("GET", URL, None, None),
        ),
        ("an old proof counts", made_at(now_s() - 300)),
        ("a proof of tomorrow counts", made_at(now_s() + 86_400)),
        (
            "a proof is changed after it was signed",
            format!(
                "{header}.{}.{signature}",
                changed(claims, &|claims| claims["iat"] = (now_s() - 20).into())
            ),
        ),
        (
            "a proof needs no signature",
            header_with(&|header| header["alg"] = "none".into()),
        ),
        (
            "a proof is signed with a secret",
            header_with(&|header| header["alg"] = "HS256".into()),
        ),
        (
            "a proof is of another type",
            header_with(&|header| header["typ"] = "JWT".into()),
        ),
        (
            "a proof brings a private key along",
            header_with(&|header| header["jwk"]["d"] = json!("AA")),
        ),
        ("a token is its own proof", token.clone()),
    ] {
        report.refused(what, INVALID, &with(Some(proof)).await);
    }
    replayed(scene, report, &token, &right).await;
    to_the_cluster(scene, report, &alice, (&key, &token)).await;
}

/// Replays an intercepted request with its DPoP proof.
async fn replayed(scene: &Fixture, report: &mut Report, token: &str, proof: &str) {
    let service = Service::register(&scene.cluster, "accounts").await;
    let service = service.at(&scene.cluster, &[0, 1, 2]);
    let verifier = Verifier::follow(&service, VerifierConfig::default());
    verifier.ready(Duration::from_secs(60)).await.unwrap();
    let expected = Expectations::of(AUDIENCE.parse().unwrap());
    let presented = Presented {
        key_proof: Some(KeyProof {
            proof,
            method: "GET",
            url: URL,
        }),
        ..Presented::default()
    };
    let verify = || verifier.verify_presented(token, &expected, &presented);
    verify().await.unwrap();
    let again = verify().await;
    let is_noticed = matches!(again, Err(Rejected::InvalidProof(DpopError::Replayed)));
    report.holds(
        "a request is sent again with its proof",
        is_noticed,
        &|| format!("{again:?}"),
    );
}

/// Sends mint requests with invalid DPoP proofs, and exchanges a bound token as a stranger.
async fn to_the_cluster(
    scene: &Fixture,
    report: &mut Report,
    alice: &Client,
    (key, token): (&DpopKey, &str),
) {
    let mint = async |proof: String| -> Result<_, Error> {
        let request = v1::MintRequest {
            dpop_proof: proof,
            ..mint_request()
        };
        alice.mint(request).await
    };
    let nonce: v1::NonceResponse = alice.dpop_nonce(v1::NonceRequest {}).await.unwrap();
    let proof = |url: &str, nonce: Option<&str>| key.proof("POST", url, None, nonce);
    // A nonce from one node is valid at every node.
    for node in 0..3 {
        let request = v1::MintRequest {
            dpop_proof: proof(&nonce.url, Some(&nonce.nonce)),
            ..mint_request()
        };
        let client = scene.alice.at(&scene.cluster, &[node]);
        client.mint(request).await.unwrap();
    }
    let mut forged = nonce.nonce.clone().into_bytes();
    let last = forged.len() - 3;
    forged[last] = if forged[last] == b'A' { b'B' } else { b'A' };
    let forged = String::from_utf8(forged).unwrap();
    for (what, reason, proof) in [
        (
            "a proof without the cluster's nonce gets a token",
            "USE_DPOP_NONCE",
            proof(&nonce.url, None),
        ),
        (
            "a proof with an invented nonce gets a token",
            "USE_DPOP_NONCE",
            proof(&nonce.url, Some("invented")),
        ),
        (
            "a proof with a changed nonce gets a token",
            "USE_DPOP_NONCE",
            proof(&nonce.url, Some(&forged)),
        ),
        (
            "a proof that a service got is sent to the cluster",
            INVALID,
            key.proof("GET", URL, Some(token), Some(&nonce.nonce)),
        ),
    ] {
        report.refused(what, reason, &mint(proof).await);
    }
    // Token exchange must not let others bypass a token's key binding.
    let lent = v1::MintRequest {
        dpop_proof: proof(&nonce.url, Some(&nonce.nonce)),
        ..mint_request_for(&scene.mallory.id)
    };
    let lent = alice.mint(lent).await.unwrap().token;
    let thief = DpopKey::generate().unwrap();
    let stranger = scene.process();
    let request = v1::ExchangeRequest {
        subject_token: lent,
        request: Some(mint_request()),
        subject_proof: thief.proof("POST", &nonce.url, None, Some(&nonce.nonce)),
    };
    report.refused(
        "a stranger exchanges a token that is bound to a key",
        "UNKNOWN_KEY",
        &stranger.exchange_proved(request).await,
    );
}
