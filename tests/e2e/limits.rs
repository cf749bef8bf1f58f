//! Limits: `limits.rate` of agents, which each node applies by itself, rejected requests, and slow ones.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_client::{Identity, MintStream, Refusal, meta, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, mint, mint_request, register},
    chancery::succeed,
    cluster::{Cluster, ISSUER, short_retries},
    https,
    method::{self, Method, reason},
    oauth::{BY_ASSERTION, TOKEN_FORM, assertion, keep_public_key, token},
    platform::{IdentityProvider, now_s},
    until::until,
};
use serde_json::json;
use tonic::{Code, codec::CompressionEncoding, transport::Channel};
use v1::{agent_service_client::AgentServiceClient, token_service_client::TokenServiceClient};

/// The number of mints in a burst: far more than any limit here permits in that time.
const BURST: usize = 40;

/// Registers an agent with a rate limit.
async fn limited(cluster: &Cluster, rate: u32) -> Agent {
    add_owner(&cluster.operator(), OWNER).await;
    let agent = Agent::unregistered("eager", OWNER);
    let spec = v1::AgentSpec {
        limits: Some(v1::Limits {
            rate,
            ..Default::default()
        }),
        ..agent.spec()
    };
    register(&cluster.operator(), spec).await.unwrap();
    agent
}

/// Sets another rate for the agent. Returns the consistency token of this change.
async fn set_rate(cluster: &Cluster, agent: &Agent, rate: u32) -> String {
    let request = v1::UpdateRequest {
        changed_at: 0,
        meta: meta("a test").unwrap(),
        agent: Some(v1::AgentSpec {
            limits: Some(v1::Limits {
                rate,
                ..Default::default()
            }),
            ..agent.spec()
        }),
        keep_held: true,
    };
    let updated = cluster.operator().update_agent(request).await.unwrap();
    updated.committed.unwrap().consistency_token
}

/// Requests a burst of mints over a stream. Returns the number of tokens, and the refusals.
async fn burst(stream: &mut MintStream, min_revision: &str) -> (usize, Vec<Refusal>) {
    for _ in 0..BURST {
        let request = v1::MintRequest {
            min_revision: min_revision.to_owned(),
            ..mint_request()
        };
        stream.send(request).await.unwrap();
    }
    let mut refusals = Vec::new();
    for _ in 0..BURST {
        let (_, outcome) = stream.receive().await.unwrap();
        refusals.extend(outcome.err());
    }
    (BURST - refusals.len(), refusals)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_applies_an_agents_rate_and_refusals_end_no_stream() {
    let cluster = Cluster::of(2).await;
    let agent = limited(&cluster, 1).await;
    let mut streams = Vec::new();
    for node in 0..2 {
        let mut stream = agent.at(&cluster, &[node]).mint_stream().await.unwrap();
        let (minted, refusals) = burst(&mut stream, "").await;
        assert!(minted >= 1, "node {node} has a limit of its own");
        assert!(!refusals.is_empty(), "node {node} minted {minted} at once");
        for refusal in refusals {
            assert_eq!(refusal.reason, "RATE_LIMITED", "{refusal}");
            assert_eq!(refusal.code, tonic::Code::ResourceExhausted);
            assert!(refusal.retry_after.is_some() && !refusal.remedy.is_empty());
        }
        streams.push(stream);
    }
    // The stream remains open, and gets tokens again after the refusals.
    let stream = tokio::sync::Mutex::new(&mut streams[0]);
    until("the stream minted again", || async {
        let mut stream = stream.lock().await;
        stream.send(mint_request()).await.unwrap();
        let (_, outcome) = stream.receive().await.unwrap();
        outcome.ok()
    })
    .await;

    // Another rate applies from the next message on.
    let seen = set_rate(&cluster, &agent, 0).await;
    for stream in &mut streams {
        let (minted, refusals) = burst(stream, &seen).await;
        assert_eq!(minted, BURST, "{refusals:?}");
    }
    let seen = set_rate(&cluster, &agent, 2).await;
    for stream in &mut streams {
        let (_, refusals) = burst(stream, &seen).await;
        assert!(!refusals.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sdk_honours_retry_delays_and_loses_no_mint() {
    let cluster = Cluster::of(1).await;
    let agent = limited(&cluster, 10).await;
    let client = agent.at(&cluster, &[0]);
    mint(&client).await.unwrap();
    let all = (0..BURST).map(|_| mint(&client));
    for minted in futures::future::join_all(all).await {
        minted.unwrap();
    }
    let counted = client.statistics();
    assert!(counted.retries > 0, "{counted:?}");
    assert_eq!(counted.unanswered, 0, "{counted:?}");
}

/// Sends as many invalid commands at once as one caller may have pending, without the SDK's
/// retries. Returns the reasons of the refusals.
async fn flood(channel: &Channel) -> Vec<String> {
    const AT_A_TIME: usize = 400;
    let wrong = (0..AT_A_TIME).map(|_| {
        let mut client = AgentServiceClient::new(channel.clone());
        async move {
            let request = v1::RemoveRequest {
                meta: meta("a test").unwrap(),
                id: "spiffe://test.example/nobody".to_owned(),
            };
            let refused = client.remove(request).await.unwrap_err();
            assert!(!refused.message().is_empty());
            reason(&refused)
        }
    });
    futures::future::join_all(wrong).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_with_too_many_rejected_commands_is_refused_and_others_are_not() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "untouched").await;
    let minting = agent.at(&cluster, &[0]).channel().unwrap();
    let channel = cluster.operator_at(0).channel().unwrap();
    let before = cluster.status(0).await.unwrap();

    let mut all = Vec::new();
    for _ in 0..3 {
        // Other callers succeed at once, without the SDK's retries.
        let mut other = TokenServiceClient::new(minting.clone());
        let (reasons, minted) = tokio::join!(flood(&channel), other.mint(mint_request()));
        minted.unwrap();
        all.extend(reasons);
    }
    let count = |expected: &str| all.iter().filter(|reason| *reason == expected).count();
    let (validated, refused) = (count("AGENT_UNKNOWN"), count("TOO_MANY_REJECTIONS"));
    assert_eq!(validated + refused, all.len(), "{all:?}");
    assert!(
        validated > 0 && refused > 0,
        "{validated} judged, {refused} refused"
    );

    // Even the commands rejected with `AGENT_UNKNOWN` stay out of the Raft log, so only ticks
    // advance the revision.
    let after = until("the operator was served again", || async {
        cluster.status(0).await.ok()
    })
    .await;
    let entries = after.revision - before.revision;
    assert!(
        entries < validated as u64,
        "{entries} entries of {validated} commands"
    );
    assert_eq!(after.state_digest, before.state_digest);
}

/// Whether an enrolment is throttled because of other clients' rejections from the same address.
async fn is_refused_for_others(stranger: &Channel) -> bool {
    let enrol = Method {
        path: "/chancery.v1.InstanceService/EnrolByPlatform".to_owned(),
        streams: false,
        takes_stream: false,
    };
    let refused = method::refusal(stranger, &enrol).await.unwrap();
    reason(&refused) == "TOO_MANY_REJECTIONS"
}

/// Covers an mTLS client and a `private_key_jwt` client, which share their address with
/// unauthenticated callers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttling_an_often_refused_oauth_client_does_not_affect_others() {
    const FLOOD: usize = 1_500;
    let cluster = Cluster::of(1).await;
    let (api, root) = (cluster.nodes[0].api(), cluster.root());
    let agent = Agent::register(&cluster, "careless").await;
    let lacked = vec![TOKEN_FORM.replace("ledger:read", "admin:all"); FLOOD];
    let client = agent.identity();
    let refused = https::post_all(&api, &root, Some(&client), "/oauth/token", &lacked).await;
    assert_eq!(refused.len(), FLOOD);
    assert!(refused.contains(&400) && refused.contains(&429));

    let agent = Agent::register(&cluster, "signing").await;
    let key = agent.identity();
    keep_public_key(&cluster.operator(), &key).await;
    // These requests are refused: the grant requires key-bound tokens, and they present no key.
    let signed = |_| {
        format!(
            "{TOKEN_FORM}{BY_ASSERTION}{}",
            assertion(&key, &agent.id, ISSUER, now_s())
        )
    };
    until("the node took assertions", || async {
        (token(&cluster, None, &signed(0)).await.0 == 400).then_some(())
    })
    .await;
    let signed: Vec<_> = (0..FLOOD).map(signed).collect();
    let stranger = Identity::generate().unwrap();
    let stranger = cluster.client(&[0], Some(stranger), short_retries());
    let stranger = stranger.channel().unwrap();
    assert!(!is_refused_for_others(&stranger).await);
    let mut flood = Box::pin(https::post_all(&api, &root, None, "/oauth/token", &signed));
    // The probe's requests are rejected too, so send them slowly enough to stay below the limit.
    let mut seldom = tokio::time::interval(Duration::from_millis(50));
    let refused = loop {
        tokio::select! {
            refused = &mut flood => break refused,
            _ = seldom.tick() => assert!(!is_refused_for_others(&stranger).await),
        }
    };
    assert!(refused.contains(&400) && refused.contains(&429));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_an_invalid_platform_token_does_not_block_others_at_its_address() {
    let (cluster, jobs) = (Cluster::of(1).await, IdentityProvider::start().await);
    let (api, root, home) = (cluster.nodes[0].api(), cluster.root(), cluster.path());
    let operate = |words: &[&str]| succeed(&home, &[words, &["--profile", "profile"]].concat());
    Agent::register(&cluster, "ci").await;
    operate(&["allow", "ci", &format!("{AUDIENCE} ledger:read bearer")]);
    std::fs::write(home.join("jobs.jwks"), jobs.jwks()).unwrap();
    let rule = ["--key-set", "jobs.jwks", "--rule", "ci client_id=nightly"];
    operate(
        &[
            &["platform", "put", "jobs", "--issuer", &jobs.url],
            &rule[..],
        ]
        .concat(),
    );
    let form = |audience: &str| {
        let token = jobs.sign(&json!({
            "iss": jobs.url, "aud": audience, "client_id": "nightly", "iat": now_s(), "exp": now_s() + 300,
        }));
        let grant = "urn:ietf:params:oauth:grant-type:jwt-bearer";
        TOKEN_FORM.replace("client_credentials", grant) + "&assertion=" + &token
    };

    // Send the valid request right after the flood, on the same connection, so that it arrives
    // while the address is still blocked.
    let mut forms = vec![form("https://other.example"); 1_500];
    forms.push(form(ISSUER));
    let answers = until("the address was blocked", || async {
        let answers = https::post_all(&api, &root, None, "/oauth/token", &forms).await;
        answers[1_400..1_500].contains(&429).then_some(answers)
    });
    assert_eq!(answers.await[1_500], 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_grpc_requests_are_served_within_the_limit_on_their_decompressed_size() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "compressing").await;
    let channel = agent.at(&cluster, &[0]).channel().unwrap();
    for encoding in [CompressionEncoding::Gzip, CompressionEncoding::Deflate] {
        let mut client = TokenServiceClient::new(channel.clone()).send_compressed(encoding);
        client.mint(mint_request()).await.unwrap();
        let large = v1::MintRequest {
            audience: "a".repeat(1 << 20),
            ..mint_request()
        };
        let refused = client.mint(large).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn unfinished_anonymous_posts_delay_other_clients_by_seconds_at_most() {
    /// The limit on concurrent requests from one address.
    const SLOW: usize = 128;
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "signing").await;
    let key = agent.identity();
    keep_public_key(&cluster.operator(), &key).await;
    let (api, root) = (cluster.nodes[0].api(), cluster.root());
    let was_full = Arc::new(AtomicBool::new(false));
    // A stranger tries again until the limit has been seen: the signing client's probe may have had
    // its slot, and on a busy machine the first may time out before the last has connected.
    let slow = (0..SLOW).map(|_| {
        let (api, root, was_full) = (api.clone(), root.clone(), was_full.clone());
        tokio::spawn(async move {
            loop {
                let answer = https::begin_post(&api, &root, "/oauth/token", 100).await;
                if answer.status != 429 && was_full.load(Ordering::SeqCst) {
                    return answer;
                }
            }
        })
    });
    let slow: Vec<_> = slow.collect();
    let ask = async || {
        let form = format!(
            "{TOKEN_FORM}{BY_ASSERTION}{}",
            assertion(&key, &agent.id, ISSUER, now_s())
        );
        token(&cluster, None, &form).await.0
    };
    until("all places for forms were taken", || async {
        (ask().await == 429).then_some(())
    })
    .await;
    was_full.store(true, Ordering::SeqCst);
    // Other kinds of request, and clients with a registered key, have separate concurrency limits.
    let keys = https::get(&api, &root, None, "/.well-known/jwks.json").await;
    assert_eq!(keys.status, 200, "{}", keys.body);
    assert_eq!(token(&cluster, Some(&key), TOKEN_FORM).await.0, 200);
    until("the signing client was heard again", || async {
        (ask().await == 400).then_some(())
    })
    .await;
    for answer in slow {
        let answer = answer.await.unwrap();
        assert!(answer.body.contains("within 5 s"), "{}", answer.body);
    }
}
