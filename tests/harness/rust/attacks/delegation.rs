//! Attacks on token exchange: agents try to gain more than the subject token delegates.

use chancery_client::{Client, Error, Minted, v1};
use futures::future::join_all;
use v1::subject::Subject;

use super::{Fixture, Report};
use crate::{
    agent::{AUDIENCE, Agent, mint_request},
    cluster::long_retries,
    delegation::{exchange, mint_request_for},
    stop::suspend,
    until::until,
    verify::verdict,
};

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let cluster = &scene.cluster;
    let planner = Agent::register(cluster, "planner").await;
    let searcher = Agent::register(cluster, "searcher").await;
    let (for_planner, for_searcher) = (scene.patient(&planner), scene.patient(&searcher));
    let lent = for_planner
        .mint(mint_request_for(&searcher.id))
        .await
        .unwrap()
        .token;
    let acting = exchange(&for_searcher, &lent).await.unwrap().token;
    assert_eq!(verdict(cluster, 0, &searcher, &acting, "").await, None);

    let mallory = Agent::register(cluster, "greedy").await;
    stolen(scene, report, (&for_planner, &lent), &mallory).await;
    more_than_lent(scene, report, (&for_searcher, &lent)).await;
    too_far(scene, report, &planner).await;

    let refused = verdict(cluster, 0, &planner, &acting, "").await;
    report.holds(
        "whoever delegated uses the token of the agent that acts",
        refused.as_deref() == Some("PROOF_MISMATCH"),
        &|| format!("{refused:?}"),
    );
    ended(scene, report, (&planner, &searcher), &acting).await;
}

/// Exchanges `token`, using [`mint_request`] as modified by `change`.
async fn exchange_for(
    client: &Client,
    token: &str,
    change: impl FnOnce(&mut v1::MintRequest),
) -> Result<Minted, Error> {
    let mut request = mint_request();
    change(&mut request);
    client.exchange(token, request).await
}

/// Tries unauthorized token exchanges, such as of a token that was delegated to another agent.
async fn stolen(
    scene: &Fixture,
    report: &mut Report,
    (planner, lent): (&Client, &str),
    mallory: &Agent,
) {
    let thief = scene.patient(mallory);
    let plain = planner.mint(mint_request()).await.unwrap().token;
    let one_request = v1::MintRequest {
        transaction: Some(v1::Transaction {
            method: "POST".to_owned(),
            target: AUDIENCE.to_owned(),
            body_sha256: vec![0; 32],
            single_use: false,
        }),
        ..mint_request_for(&mallory.id)
    };
    let one_request = planner.mint(one_request).await.unwrap().token;
    let (input, _) = lent.rsplit_once('.').unwrap();
    let unsigned = format!("{input}.{}", "A".repeat(86));
    for (what, reason, token) in [
        (
            "an agent exchanges a token that names another one",
            "MAY_NOT_ACT",
            lent,
        ),
        (
            "an agent exchanges a token that names nobody",
            "MAY_NOT_ACT",
            &plain,
        ),
        (
            "an agent exchanges a token without its signature",
            "SUBJECT_TOKEN_NOT_IN_FORCE",
            &unsigned,
        ),
        (
            "an agent exchanges a token that is for one request",
            "SUBJECT_TOKEN_FOR_ONE_REQUEST",
            &one_request,
        ),
    ] {
        report.refused(what, reason, &exchange(&thief, token).await);
    }
    report.refused(
        "somebody who is not registered exchanges a token",
        "UNKNOWN_KEY",
        &exchange(&scene.process(), lent).await,
    );
    let for_planner = exchange_for(&thief, lent, |request| {
        request.agent = "spiffe://test.example/planner".to_owned()
    });
    report.refused(
        "an agent exchanges a token in the name of another",
        "OTHER_AGENT",
        &for_planner.await,
    );
}

async fn more_than_lent(scene: &Fixture, report: &mut Report, (searcher, lent): (&Client, &str)) {
    let tools = |tool: &str, most: u64| v1::ToolCalls {
        tool: tool.to_owned(),
        arguments: vec![v1::ArgumentLimit {
            name: "amount".to_owned(),
            maximum: most,
            ..v1::ArgumentLimit::default()
        }],
        ..v1::ToolCalls::default()
    };
    let planner = scene.patient(&Agent::register(&scene.cluster, "payer").await);
    let limited = v1::MintRequest {
        tool_calls: vec![tools("pay", 100)],
        ..mint_request_for("spiffe://test.example/searcher")
    };
    let limited = planner.mint(limited).await.unwrap().token;
    let write = |it: &mut v1::MintRequest| it.scopes = vec!["ledger:write".to_owned()];
    report.refused(
        "an agent gets a scope that it was not lent",
        "SCOPE_NOT_DELEGATED",
        &exchange_for(searcher, lent, write).await,
    );
    let elsewhere = |it: &mut v1::MintRequest| it.audience = "https://ledger.example/v2".to_owned();
    report.refused(
        "an agent goes to another service with what it was lent",
        "AUDIENCE_NOT_DELEGATED",
        &exchange_for(searcher, lent, elsewhere).await,
    );
    for (what, wider) in [
        ("an agent pays more than it was lent", tools("pay", 101)),
        (
            "an agent uses another tool than it was lent",
            tools("refund", 1),
        ),
        (
            "an agent pays without a limit",
            v1::ToolCalls {
                tool: "pay".to_owned(),
                ..v1::ToolCalls::default()
            },
        ),
    ] {
        let answer = exchange_for(searcher, &limited, |request| {
            request.tool_calls = vec![wider]
        })
        .await;
        report.refused(what, "TOOL_CALLS_NOT_DELEGATED", &answer);
    }
    scene.operate(&[
        "allow",
        "searcher",
        "https://ledger.example/* ledger:* bearer",
    ]);
    let bearer = exchange_for(searcher, lent, |request| request.bearer = true).await;
    report.refused(
        "a bound token becomes one that anybody can use",
        "BEARER_NOT_DELEGATED",
        &bearer,
    );
    let short = v1::MintRequest {
        ttl_seconds: 20,
        ..mint_request_for("spiffe://test.example/searcher")
    };
    let short = planner.mint(short).await.unwrap();
    let longer = exchange_for(searcher, &short.token, |request| request.ttl_seconds = 300).await;
    report.holds(
        "a token lasts longer than the one that it came from",
        longer
            .as_ref()
            .is_ok_and(|minted| minted.expires_at <= short.expires_at),
        &|| format!("{longer:?}"),
    );
    let brief = v1::MintRequest {
        ttl_seconds: 1,
        ..mint_request_for("spiffe://test.example/searcher")
    };
    let brief = planner.mint(brief).await.unwrap().token;
    let expired = until("the token had expired", || async {
        exchange(searcher, &brief).await.err()
    });
    report.refused(
        "an expired token is exchanged",
        "SUBJECT_TOKEN_NOT_IN_FORCE",
        &Err::<(), _>(expired.await),
    );
    let weak = Agent::register(&scene.cluster, "weak").await;
    scene.operate(&[
        "agent",
        "update",
        "weak",
        "--grant",
        "https://other.example other:read",
    ]);
    let for_weak = planner
        .mint(mint_request_for(&weak.id))
        .await
        .unwrap()
        .token;
    report.refused(
        "an agent gets by another what it was never granted",
        "NOT_GRANTED",
        &exchange(&scene.patient(&weak), &for_weak).await,
    );
}

/// Tries to exceed the limits on delegation depth, and to delegate in a cycle.
async fn too_far(scene: &Fixture, report: &mut Report, planner: &Agent) {
    let cluster = &scene.cluster;
    let mut chain = Vec::new();
    for number in 0..10 {
        chain.push(Agent::register(cluster, &format!("chain/{number}")).await);
    }
    let clients: Vec<_> = chain.iter().map(|agent| scene.patient(agent)).collect();
    let first = scene.patient(planner);

    let mut token = first
        .mint(mint_request_for(&chain[0].id))
        .await
        .unwrap()
        .token;
    let mut longest = None;
    for (client, next) in clients.iter().zip(chain.iter().skip(1)) {
        match client.exchange(&token, mint_request_for(&next.id)).await {
            Ok(minted) => token = minted.token,
            refused => {
                longest = Some(refused);
                break;
            }
        }
    }
    let refused = longest.unwrap();
    report.refused(
        "more agents act than a token can name",
        "CHAIN_TOO_LONG",
        &refused,
    );

    let back = first
        .mint(mint_request_for(&chain[0].id))
        .await
        .unwrap()
        .token;
    let back = clients[0]
        .exchange(&back, mint_request_for(&planner.id))
        .await;
    report.refused(
        "two agents delegate to each other",
        "AGENT_IN_CHAIN",
        &exchange(&first, &back.unwrap().token).await,
    );

    for depth in [0, 1] {
        let grant = format!("https://ledger.example/* ledger:* depth={depth}");
        let name = format!("chain/{}", 8 + depth);
        scene.operate(&["agent", "update", &name, "--grant", &grant]);
    }
    report.refused(
        "an agent delegates, and its grant says that it may not",
        "DELEGATION_NOT_GRANTED",
        &clients[8].mint(mint_request_for(&chain[0].id)).await,
    );
    let token = clients[9]
        .mint(mint_request_for(&chain[0].id))
        .await
        .unwrap()
        .token;
    exchange(&clients[0], &token).await.unwrap();
    report.refused(
        "an agent hands on what was lent to it alone",
        "DELEGATION_TOO_DEEP",
        &clients[0]
            .exchange(&token, mint_request_for(&chain[1].id))
            .await,
    );
}

/// Tries to use a delegation chain after one of its links was revoked or suspended.
async fn ended(
    scene: &Fixture,
    report: &mut Report,
    (planner, searcher): (&Agent, &Agent),
    acting: &str,
) {
    let cluster = &scene.cluster;
    let everywhere = async |token: &str, newest: &str| {
        join_all((0..3).map(|node| verdict(cluster, node, searcher, token, newest))).await
    };
    let lent = scene
        .patient(planner)
        .mint(mint_request_for(&searcher.id))
        .await
        .unwrap();
    let derived = exchange(&scene.patient(searcher), &lent.token)
        .await
        .unwrap();
    let request = v1::RevokeRequest {
        meta: chancery_client::meta("a test").unwrap(),
        credential: Some(v1::revoke_request::Credential::TokenId(lent.token_id)),
    };
    let operator = cluster.operator();
    let revoked: v1::RevokeResponse = operator.revoke_token(request).await.unwrap();
    let newest = revoked.committed.unwrap().consistency_token;
    for (node, refused) in everywhere(&derived.token, &newest).await.iter().enumerate() {
        let what = format!(
            "a token outlives the one that it came from at node {}",
            node + 1
        );
        let is_right = refused.as_deref() == Some("ANCESTOR_REVOKED");
        report.holds(&what, is_right, &|| format!("{refused:?}"));
    }
    report.refused(
        "a revoked token is exchanged",
        "SUBJECT_TOKEN_NOT_IN_FORCE",
        &exchange(&scene.patient(searcher), &lent.token).await,
    );

    let lent = scene
        .patient(planner)
        .mint(mint_request_for(&searcher.id))
        .await
        .unwrap();
    suspend(&operator, Subject::Agent(planner.id.clone())).await;
    for (node, refused) in everywhere(acting, "").await.iter().enumerate() {
        let what = format!("an agent acts for a suspended one at node {}", node + 1);
        let is_right = refused.as_deref() == Some("AGENT_REVOKED");
        report.holds(&what, is_right, &|| format!("{refused:?}"));
        let client = cluster.client(&[node], Some(searcher.identity()), long_retries());
        let what = format!(
            "an agent begins to act for a suspended one at node {}",
            node + 1
        );
        let answer = exchange(&client, &lent.token).await;
        report.refused(&what, "SUBJECT_TOKEN_NOT_IN_FORCE", &answer);
    }
    suspend(&operator, Subject::Agent(searcher.id.clone())).await;
    let other = scene.patient(&scene.alice);
    let lent = other.mint(mint_request_for(&searcher.id)).await.unwrap();
    report.refused(
        "a suspended agent acts for another",
        "AGENT_SUSPENDED",
        &exchange(&scene.patient(searcher), &lent.token).await,
    );
    let nonce: Result<v1::NonceResponse, Error> =
        scene.process().dpop_nonce(v1::NonceRequest {}).await;
    report.refused("somebody unknown asks for a nonce", "UNKNOWN_KEY", &nonce);
}
