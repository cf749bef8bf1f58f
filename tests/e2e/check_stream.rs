//! Services that check many tokens in one message.

use chancery_client::{Client, v1};
use chancery_credential::UnverifiedToken;
use chancery_tests::{
    agent::{Agent, mint},
    cluster::Cluster,
    method::reason,
};
use tonic::Code;
use v1::{
    check_stream_response::Outcome, credential::Credential,
    revocation_service_client::RevocationServiceClient,
};

use crate::polling::{Service, await_revision, revoke};

/// Checks several batches of credentials over one stream, and returns the responses.
async fn batches(client: &Client, batches: Vec<Vec<Credential>>) -> Vec<v1::CheckStreamResponse> {
    let requests = (7..).zip(batches).map(|(sequence, credentials)| {
        let credentials = credentials.into_iter().map(|credential| v1::Credential {
            credential: Some(credential),
        });
        v1::CheckStreamRequest {
            sequence,
            credentials: credentials.collect(),
            min_revision: String::new(),
        }
    });
    let requests: Vec<_> = requests.collect();
    let channel = client.channel().unwrap();
    // The size of the largest batch.
    let mut service = RevocationServiceClient::new(channel).max_decoding_message_size(1 << 22);
    let answers = service.check_stream(futures::stream::iter(requests)).await;
    let mut answers = answers.unwrap().into_inner();
    let mut all = Vec::new();
    while let Some(answer) = answers.message().await.unwrap() {
        all.push(answer);
    }
    all
}

fn batch(answer: &v1::CheckStreamResponse) -> &v1::CheckedBatch {
    match answer.outcome.as_ref().unwrap() {
        Outcome::Batch(batch) => batch,
        Outcome::Refusal(refusal) => panic!("{refusal:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_credentials_are_checked_in_one_message() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "checked").await;
    let service = Service::register(&cluster).await;
    let client = agent.at(&cluster, &[0]);
    let (good, revoked) = (mint(&client).await.unwrap(), mint(&client).await.unwrap());
    let seen = revoke(&cluster, &revoked).await;
    await_revision(&cluster, 0, &seen).await;

    let token = |minted: &chancery_client::Minted| Credential::Token(minted.token.clone());
    let mut first: Vec<_> = (0..998).map(|_| token(&good)).collect();
    first.push(token(&revoked));
    first.push(facts(&good));
    let second = vec![
        Credential::Token("no token".to_owned()),
        facts(&revoked),
        token(&good),
    ];
    let answers = batches(&service.client, vec![first, Vec::new(), second]).await;
    let sequences: Vec<u64> = answers.iter().map(|answer| answer.sequence).collect();
    assert_eq!(sequences, [7, 8, 9], "in the order of the requests");

    let all = &batch(&answers[0]).results;
    assert_eq!(all.len(), 1000);
    assert!(all[..998].iter().all(|one| one.in_force));
    assert_eq!(
        (all[998].in_force, &*all[998].reason),
        (false, "TOKEN_REVOKED")
    );
    assert!(all[999].in_force, "{:?}", all[999]);
    assert!(!batch(&answers[0]).consistency_token.is_empty());

    // A refused batch does not end the stream.
    let Some(Outcome::Refusal(refusal)) = &answers[1].outcome else {
        panic!("{:?}", answers[1]);
    };
    assert_eq!(refusal.reason, "INVALID_FIELD");
    assert_eq!(refusal.code, i32::from(Code::InvalidArgument));
    let mixed = &batch(&answers[2]).results;
    let unread = mixed[0].refusal.as_ref().unwrap();
    assert_eq!(
        (mixed[0].in_force, &*unread.reason),
        (false, "INVALID_FIELD")
    );
    assert_eq!(
        (mixed[1].in_force, &*mixed[1].reason),
        (false, "TOKEN_REVOKED")
    );
    assert!(mixed[2].in_force);

    // An agent may not check credentials.
    let mut stranger = RevocationServiceClient::new(client.channel().unwrap());
    let refused = stranger.check_stream(futures::stream::empty()).await;
    assert_eq!(reason(&refused.unwrap_err()), "METHOD_NOT_PERMITTED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_small_batches_are_answered_in_order_and_by_every_claim() {
    let cluster = Cluster::of(1).await;
    let service = Service::register(&cluster).await;
    let client = Agent::register(&cluster, "checked")
        .await
        .at(&cluster, &[0]);
    let (good, revoked) = (mint(&client).await.unwrap(), mint(&client).await.unwrap());
    let seen = revoke(&cluster, &revoked).await;
    await_revision(&cluster, 0, &seen).await;
    let changed = |change: &dyn Fn(&mut v1::TokenFacts)| {
        let mut credential = facts(&good);
        if let Credential::Facts(facts) = &mut credential {
            change(facts);
        }
        credential
    };
    // The node waits for a read lease before it refuses a revision that it does not have.
    let cases = [
        (facts(&good), ""),
        (changed(&|it| it.revision += 1 << 30), "REVISION_UNKNOWN"),
        (facts(&revoked), "TOKEN_REVOKED"),
        (
            changed(&|it| it.ancestors.push(revoked.token_id.clone())),
            "ANCESTOR_REVOKED",
        ),
        (
            changed(&|it| it.owners.push("no name".to_owned())),
            "INVALID_FIELD",
        ),
        (facts(&good), ""),
    ];
    // More than the node answers without yielding to other callers.
    let cases: Vec<_> = cases.iter().chain([&cases[0]; 600]).collect();
    let sent = cases.iter().map(|(it, _)| vec![it.clone()]).collect();
    let answers = batches(&service.client, sent).await;
    assert_eq!(answers.len(), cases.len());
    for ((answer, (_, expected)), sequence) in answers.iter().zip(cases).zip(7..) {
        let result = &batch(answer).results[0];
        let reason = result
            .refusal
            .as_ref()
            .map_or(&result.reason, |it| &it.reason);
        assert_eq!((answer.sequence, reason.as_str()), (sequence, *expected));
        assert_eq!(result.in_force, expected.is_empty());
    }
}

/// A token's claims, as sent by a verifier that has already checked the signature.
fn facts(minted: &chancery_client::Minted) -> Credential {
    let token = UnverifiedToken::parse(&minted.token).unwrap();
    let claims = token.claims();
    Credential::Facts(v1::TokenFacts {
        token_id: claims.jti.to_string(),
        revision: claims.rev.0,
        agents: vec![claims.sub.to_string()],
        owners: claims.own.iter().map(ToString::to_string).collect(),
        grant_sets: claims.set.iter().map(ToString::to_string).collect(),
        ancestors: Vec::new(),
        issued_at: claims.iat,
        expires_at: claims.exp,
        key_id: token.key_id().to_string(),
    })
}
