//! Attacks on transaction tokens: use with a different request, and reuse.

use chancery_client::{Client, v1};
use chancery_credential::Transaction;
use futures::future::join_all;

use super::{Fixture, Report};
use crate::{
    agent::mint_request,
    service::Service,
    transaction_tokens::{TARGET, message, redeem, redemption, token_for, transfer},
    verify::verdict,
};

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let cluster = &scene.cluster;
    let alice = scene.patient(&scene.alice);
    let ledger = Service::register(cluster, "ledger").await;
    let alices = scene.alice.identity().certificate_thumbprint();
    let request = |token: &str, transaction| redemption(token, transaction, alices);
    let nodes: Vec<_> = (0..3).map(|node| ledger.at(cluster, &[node])).collect();

    let token = token_for(&alice, transfer()).await;
    assert_eq!(
        redeem(&nodes[0], request(&token, Some(transfer())))
            .await
            .unwrap(),
        None
    );
    let plain = alice.mint(mint_request()).await.unwrap().token;
    for (what, reason, token, transaction) in [
        (
            "a token for one request is used with another method",
            "OTHER_REQUEST",
            &token,
            Some(Transaction::of("PUT", TARGET, b"amount=10")),
        ),
        (
            "a token for one request is used for another target",
            "OTHER_REQUEST",
            &token,
            Some(Transaction::of(
                "POST",
                "https://ledger.example/v1/loans",
                b"amount=10",
            )),
        ),
        (
            "a token for one request is used with another body",
            "OTHER_REQUEST",
            &token,
            Some(Transaction::of("POST", TARGET, b"amount=10000")),
        ),
        (
            "a token for one request is used for any",
            "FOR_ONE_REQUEST",
            &token,
            None,
        ),
        (
            "a token for any request is taken for one that was made for this",
            "NOT_FOR_ONE_REQUEST",
            &plain,
            Some(transfer()),
        ),
    ] {
        let refused = redeem(&nodes[0], request(token, transaction))
            .await
            .unwrap();
        report.holds(what, refused.as_deref() == Some(reason), &|| {
            format!("{refused:?}")
        });
    }
    let refused = verdict(cluster, 0, &scene.alice, &token, "").await;
    report.holds(
        "a service that does not know such tokens accepts one",
        refused.as_deref() == Some("FOR_ONE_REQUEST"),
        &|| format!("{refused:?}"),
    );
    let typ = jsonwebtoken::decode_header(&token).unwrap().typ;
    report.holds(
        "a library takes a token for one request for an access token",
        typ.as_deref() != Some("at+jwt"),
        &|| format!("its typ is {typ:?}"),
    );

    twice(scene, report, &alice, &nodes).await;

    let long = v1::MintRequest {
        transaction: Some(message(transfer().once())),
        ttl_seconds: 300,
        ..mint_request()
    };
    report.refused(
        "a token that counts once waits for minutes",
        "TTL_OVER_CAP",
        &alice.mint(long).await,
    );
    let own = token_for(&alice, transfer().once()).await;
    report.refused(
        "an agent redeems a token itself",
        "METHOD_NOT_PERMITTED",
        &redeem(&alice, request(&own, Some(transfer()))).await,
    );
    let elsewhere = v1::RedeemRequest {
        audience: "https://other.example".to_owned(),
        ..request(&own, Some(transfer()))
    };
    report.refused(
        "a service redeems what is for another",
        "OTHER_AUDIENCE",
        &redeem(&nodes[0], elsewhere).await,
    );
}

/// Tries to redeem a single-use token more than once.
async fn twice(scene: &Fixture, report: &mut Report, alice: &Client, nodes: &[Client]) {
    let alices = scene.alice.identity().certificate_thumbprint();
    let request = |token: &str, transaction| redemption(token, transaction, alices);
    let once = token_for(alice, transfer().once()).await;
    assert_eq!(
        redeem(&nodes[0], request(&once, Some(transfer())))
            .await
            .unwrap(),
        None
    );
    for (node, service) in nodes.iter().enumerate() {
        let refused = redeem(service, request(&once, Some(transfer())))
            .await
            .unwrap();
        let what = format!(
            "a token that counts once is used again at node {}",
            node + 1
        );
        report.holds(&what, refused.as_deref() == Some("USED_BEFORE"), &|| {
            format!("{refused:?}")
        });
    }
    let raced = token_for(alice, transfer().once()).await;
    let races = (0..30).map(|number| redeem(&nodes[number % 3], request(&raced, Some(transfer()))));
    let accepted = join_all(races).await.into_iter();
    let accepted = accepted.filter(|answer| matches!(answer, Ok(None))).count();
    report.holds(
        "thirty requests use a token that counts once, at three nodes",
        accepted == 1,
        &|| format!("{accepted} were accepted"),
    );

    // A second service may have seen and copied the first service's redemption attempt ID.
    let copied = token_for(alice, transfer().once()).await;
    let attempt = v1::RedeemRequest {
        attempt: vec![9; 16],
        ..request(&copied, Some(transfer()))
    };
    assert_eq!(redeem(&nodes[0], attempt.clone()).await.unwrap(), None);
    assert_eq!(
        redeem(&nodes[1], attempt.clone()).await.unwrap(),
        None,
        "a repetition"
    );
    let other = Service::register(&scene.cluster, "ledger-2")
        .await
        .at(&scene.cluster, &[2]);
    let refused = redeem(&other, attempt).await.unwrap();
    report.holds(
        "another service repeats the use of a token that counts once",
        refused.as_deref() == Some("USED_BEFORE"),
        &|| format!("{refused:?}"),
    );

    let revoked = alice.mint(v1::MintRequest {
        transaction: Some(message(transfer().once())),
        ..mint_request()
    });
    let revoked = revoked.await.unwrap();
    let id = &revoked.token_id;
    scene.operate(&["token", "revoke", "--id", id, "--reason", "a test"]);
    let refused = redeem(&nodes[0], request(&revoked.token, Some(transfer())))
        .await
        .unwrap();
    report.holds(
        "a revoked token that counts once is used",
        refused.as_deref() == Some("TOKEN_REVOKED"),
        &|| format!("{refused:?}"),
    );
}
