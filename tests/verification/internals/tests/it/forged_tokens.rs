//! Forged tokens: a thief who has read a node's memory signs with the node's signing keys. Such
//! tokens are accepted until the signing key is revoked (SECURITY.md) and refused afterwards,
//! whatever their `rev` is and however often they were exchanged.

use chancery_client::{Minted, meta, v1};
use chancery_credential::{
    Claims, Revision, SigningKey, SigningKeyNumber, TokenId, UnverifiedToken,
};
use chancery_tests::{
    agent::{Agent, mint_request},
    cluster::Cluster,
    until::until,
    verify::verdict,
};
use v1::revoke_key_request::Keys;

use crate::seeds::Seeds;

/// The index of the node whose signing keys the thief has read from memory.
const STOLEN: usize = 1;

/// Starts three nodes. Returns them with the seeds of the `STOLEN` node's signing keys.
async fn cluster() -> (Cluster, Seeds) {
    let mut cluster = Cluster::of(1).await;
    assert_eq!(cluster.admit(), STOLEN);
    let seeds = Seeds::start(&mut cluster.nodes[STOLEN], &[]);
    cluster.serving(STOLEN).await;
    cluster.promote(STOLEN).await;
    let third = cluster.join().await;
    cluster.promote(third).await;
    (cluster, seeds)
}

/// The number and the private key of the stolen node's current signing key.
async fn stolen_issuer(cluster: &Cluster, seeds: &Seeds) -> (SigningKeyNumber, SigningKey) {
    let number = cluster.status(STOLEN).await.unwrap().issuer.unwrap();
    let request = v1::ListKeysRequest::default();
    let keys = cluster.operator().list_keys(request).await.unwrap();
    let issuer = keys
        .issuers
        .into_iter()
        .find(|issuer| issuer.number == number)
        .unwrap();
    let key = SigningKey::from_seed(&seeds.all[seeds.position(&issuer.ed25519)]);
    (SigningKeyNumber(number), key)
}

/// The claims of a minted token.
fn claims(minted: &Minted) -> Claims {
    UnverifiedToken::parse(&minted.token)
        .unwrap()
        .claims()
        .clone()
}

/// The claims of an honest token, with a token id of another signing key.
fn forged(honest: &Claims, issuer: SigningKeyNumber, tag: u8) -> Claims {
    Claims {
        jti: TokenId::new(issuer, [tag; 12]),
        ..honest.clone()
    }
}

/// Asserts that every node gives the same reason to refuse a token; `None`: it accepts the token.
pub async fn expect_everywhere(
    cluster: &Cluster,
    agent: &Agent,
    token: &str,
    min_revision: &str,
    expected: Option<&str>,
) {
    for position in 0..cluster.nodes.len() {
        let verdict = verdict(cluster, position, agent, token, min_revision).await;
        assert_eq!(verdict.as_deref(), expected, "on node {position}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_token_of_a_revoked_signing_key_is_accepted_whatever_its_claims() {
    let (cluster, seeds) = cluster().await;
    let agent = Agent::register(&cluster, "impersonated").await;
    let (number, key) = stolen_issuer(&cluster, &seeds).await;

    // Until the signing key is revoked, forged tokens are accepted.
    let minted = agent.at(&cluster, &[0]).mint(mint_request()).await.unwrap();
    let before = forged(&claims(&minted), number, 1);
    let forgery = key.token(&before).unwrap();
    expect_everywhere(&cluster, &agent, &forgery, &minted.consistency_token, None).await;
    reject_future_revision(&cluster, &agent, &key, &before).await;

    let request = v1::RevokeKeyRequest {
        meta: meta("its memory was read").unwrap(),
        keys: Some(Keys::Issuer(number.0)),
    };
    let revoked = cluster.operator().revoke_keys(request).await.unwrap();
    let min_revision = revoked.committed.unwrap().consistency_token;
    expect_everywhere(
        &cluster,
        &agent,
        &forgery,
        &min_revision,
        Some("ISSUER_REVOKED"),
    )
    .await;

    // Forgeries are refused with the newest `rev`, and with one that does not exist yet.
    let minted = agent
        .at(&cluster, &[0])
        .mint(v1::MintRequest {
            min_revision: min_revision.clone(),
            ..mint_request()
        })
        .await
        .unwrap();
    let honest = claims(&minted);
    assert!(honest.rev > before.rev, "the revocation changed the view");
    for rev in [honest.rev, Revision(honest.rev.0 + 1_000_000)] {
        let forgery = Claims {
            rev,
            ..forged(&honest, number, 2)
        };
        let token = key.token(&forgery).unwrap();
        expect_everywhere(
            &cluster,
            &agent,
            &token,
            &min_revision,
            Some("ISSUER_REVOKED"),
        )
        .await;
    }

    // The node creates another signing key. The thief also has that key, and forges an exchange of
    // the revoked token.
    let (next, next_key) = until("the node signed with another issuer", || async {
        let now = cluster.status(STOLEN).await.ok()?.issuer?;
        if now == number.0 {
            return None;
        }
        Some(stolen_issuer(&cluster, &seeds).await)
    })
    .await;
    let minted = agent
        .at(&cluster, &[STOLEN])
        .mint(mint_request())
        .await
        .unwrap();
    let honest = claims(&minted);
    let alone = next_key.token(&forged(&honest, next, 3)).unwrap();
    let min_revision = minted.consistency_token;
    expect_everywhere(&cluster, &agent, &alone, &min_revision, None).await;
    let exchanged = Claims {
        anc: vec![before.jti],
        ..forged(&honest, next, 4)
    };
    let exchanged = next_key.token(&exchanged).unwrap();
    expect_everywhere(
        &cluster,
        &agent,
        &exchanged,
        &min_revision,
        Some("ANCESTOR_ISSUER_REVOKED"),
    )
    .await;
}

/// Asserts that a token with an uncommitted revision is refused, and that the node logs a key
/// compromise alarm for the signed token but not for its unsigned claims.
async fn reject_future_revision(
    cluster: &Cluster,
    agent: &Agent,
    key: &SigningKey,
    known: &Claims,
) {
    let beyond = Claims {
        rev: Revision(1 << 40),
        ..known.clone()
    };
    let facts = v1::TokenFacts {
        agents: vec![agent.id.clone()],
        key_id: key.public().key_id().to_string(),
        token_id: beyond.jti.to_string(),
        revision: beyond.rev.0,
        owners: beyond.own.iter().map(ToString::to_string).collect(),
        issued_at: beyond.iat,
        expires_at: beyond.exp,
        ..v1::TokenFacts::default()
    };
    let request = v1::CheckRequest {
        credential: Some(v1::check_request::Credential::Facts(facts)),
        ..v1::CheckRequest::default()
    };
    let operator = cluster.operator_at(0);
    let checked = operator.check_token(request).await.unwrap();
    assert_eq!(checked.reason, "REVISION_UNKNOWN");
    assert!(
        !has_logged_theft(cluster, 0),
        "claims without a signature caused an alarm"
    );

    let token = key.token(&beyond).unwrap();
    let reason = verdict(cluster, 0, agent, &token, "").await;
    assert_eq!(reason.as_deref(), Some("REVISION_UNKNOWN"));
    until("the node raised the alarm", || async {
        has_logged_theft(cluster, 0).then_some(())
    })
    .await;
}

/// Whether a node has logged that a signing key may be stolen.
fn has_logged_theft(cluster: &Cluster, position: usize) -> bool {
    let log = std::fs::read_to_string(cluster.nodes[position].log()).unwrap();
    log.contains("ERROR") && log.contains("key may be compromised")
}
