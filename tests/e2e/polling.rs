//! Services that follow revocations instead of asking about each token: by polling, over gRPC and
//! over HTTPS, and by a watch that resumes where it was. And services that check many tokens in one
//! message.

use std::collections::BTreeSet;

use chancery_client::{Client, Identity, meta, v1};
use chancery_credential::UnverifiedToken;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    cluster::{Cluster, short_retries},
    https,
    method::reason,
    until::until,
};
use serde_json::Value;
use tonic::{Code, Streaming};
use v1::{
    check_stream_response::Outcome, credential::Credential,
    revocation_service_client::RevocationServiceClient, view_change::Change, watch_response::Event,
};

/// What a poller knows from the responses so far.
#[derive(Default)]
struct Known {
    revoked: BTreeSet<Vec<u8>>,
    /// Subjects as texts, and the revision below which their tokens are revoked.
    watermarks: Vec<(String, u64)>,
    issuers: BTreeSet<u32>,
    /// The cursor for the next poll.
    next: String,
}

impl Known {
    fn apply(&mut self, changes: Vec<v1::ViewChange>) {
        for change in changes {
            match change.change.unwrap() {
                Change::TokenRevoked(id) => {
                    self.revoked.insert(id);
                }
                Change::Watermark(mark) => {
                    let subject = format!("{:?}", mark.subject.unwrap().subject.unwrap());
                    self.watermarks.push((subject, mark.revision));
                }
                Change::IssuerOpened(opened) => {
                    self.issuers.insert(opened.number);
                }
                _ => {}
            }
        }
    }

    /// Polls until there are no more changes. Returns whether the node reset the cursor.
    async fn poll(&mut self, client: &Client) -> bool {
        let mut resync = false;
        loop {
            let request = v1::ListChangesRequest {
                since: self.next.clone(),
            };
            let page = client.list_revocations(request).await.unwrap();
            if page.resync {
                resync = true;
                *self = Self::default();
            }
            self.apply(page.changes);
            self.next = page.next;
            if !page.more {
                return resync;
            }
        }
    }

    /// Whether the poller has received a revocation of this token's id.
    fn knows(&self, token: &chancery_client::Minted) -> bool {
        let token = UnverifiedToken::parse(&token.token).unwrap();
        self.revoked
            .contains(token.claims().jti.as_bytes().as_slice())
    }
}

/// A registered service for [`AUDIENCE`], with its key and its client of all nodes.
struct Service {
    identity: Identity,
    client: Client,
}

impl Service {
    async fn register(cluster: &Cluster) -> Self {
        let identity = Identity::generate().unwrap();
        let request = v1::AddServiceRequest {
            meta: meta("a test").unwrap(),
            name: "ledger".to_owned(),
            audiences: vec![AUDIENCE.to_owned()],
            public_keys: vec![identity.public_key().to_vec()],
        };
        let added = cluster.operator().add_service(request).await;
        let seen = added.unwrap().committed.unwrap().consistency_token;
        let (key, certificate) = (identity.private_key_pem(), identity.certificate_pem());
        let again = || Identity::from_pem(&key, Some(&certificate)).unwrap();
        let all: Vec<usize> = (0..cluster.nodes.len()).collect();
        let client = cluster.client(&all, Some(again()), short_retries());
        // Wait until every node knows the service.
        for node in all {
            await_revision(cluster, node, &seen).await;
        }
        Self {
            identity: again(),
            client,
        }
    }
}

/// Waits until a node has applied this revision.
async fn await_revision(cluster: &Cluster, node: usize, min_revision: &str) {
    let request = v1::StatusRequest {
        min_revision: min_revision.to_owned(),
    };
    cluster.operator_at(node).status(request).await.unwrap();
}

/// Revokes a token. Returns the consistency token of this change.
async fn revoke(cluster: &Cluster, token: &chancery_client::Minted) -> String {
    let request = v1::RevokeRequest {
        meta: meta("leaked").unwrap(),
        credential: Some(v1::revoke_request::Credential::Token(token.token.clone())),
    };
    let revoked = cluster.operator().revoke_token(request).await;
    revoked.unwrap().committed.unwrap().consistency_token
}

/// Suspends an agent. Returns the consistency token of this change.
async fn suspend(cluster: &Cluster, agent: &Agent) -> String {
    let request = v1::SuspendRequest {
        meta: meta("odd").unwrap(),
        subject: Some(v1::Subject {
            subject: Some(v1::subject::Subject::Agent(agent.id.clone())),
        }),
    };
    let suspended = cluster.operator().suspend(request).await;
    suspended.unwrap().committed.unwrap().consistency_token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poller_gets_everything_once_and_then_only_changes() {
    let cluster = Cluster::of(2).await;
    let agent = Agent::register(&cluster, "polled").await;
    let service = Service::register(&cluster).await;
    let client = agent.at(&cluster, &[0]);
    let (before, after) = (mint(&client).await.unwrap(), mint(&client).await.unwrap());
    let seen = revoke(&cluster, &before).await;
    await_revision(&cluster, 0, &seen).await;

    until("each node had its two issuers", || async {
        let mut known = Known::default();
        known.poll(&service.client).await;
        (known.issuers.len() == 4).then_some(())
    })
    .await;
    let mut known = Known::default();
    assert!(
        known.poll(&service.client).await,
        "it begins with everything that is in force"
    );
    assert!(known.knows(&before) && !known.knows(&after));
    assert!(
        !known.poll(&service.client).await,
        "it need not begin again"
    );

    // Any node can answer the next poll, because its position is a position in the log.
    revoke(&cluster, &after).await;
    let seen = suspend(&cluster, &agent).await;
    for node in 0..2 {
        await_revision(&cluster, node, &seen).await;
        let (key, certificate) = (
            service.identity.private_key_pem(),
            service.identity.certificate_pem(),
        );
        let identity = Identity::from_pem(&key, Some(&certificate)).unwrap();
        let client = cluster.client(&[node], Some(identity), short_retries());
        let mut known = Known {
            next: known.next.clone(),
            ..Known::default()
        };
        assert!(!known.poll(&client).await, "only what changed");
        assert!(known.knows(&after) && !known.knows(&before));
        assert!(known.issuers.is_empty());
        let [(subject, _)] = &known.watermarks[..] else {
            panic!("{:?}", known.watermarks);
        };
        assert!(subject.contains(&agent.id), "{subject}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poll_cursor_from_another_cluster_resets_and_an_unknown_revision_is_refused() {
    let cluster = Cluster::of(1).await;
    let operator = cluster.operator_at(0);
    let list = async |since: &str| {
        let request = v1::ListChangesRequest {
            since: since.to_owned(),
        };
        operator.list_revocations(request).await
    };
    let here = list("").await.unwrap();
    let token: chancery_credential::ConsistencyToken = here.next.parse().unwrap();
    let other = chancery_credential::ConsistencyToken {
        lineage: chancery_credential::Lineage {
            generation: 9,
            random: 9,
        },
        ..token
    };
    let anew = list(&other.to_string()).await.unwrap();
    assert!(anew.resync, "a position in another lineage is worthless");

    let beyond = chancery_credential::ConsistencyToken {
        revision: chancery_credential::Revision(token.revision.0 + 1_000_000),
        ..token
    };
    let refused = list(&beyond.to_string()).await.unwrap_err();
    assert_eq!(refused.reason(), Some("REVISION_UNKNOWN"), "{refused}");
    let refused = list("whatever").await.unwrap_err();
    assert_eq!(refused.reason(), Some("INVALID_FIELD"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polling_over_https_matches_grpc_in_results_and_permissions() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "polled").await;
    let service = Service::register(&cluster).await;
    let token = mint(&agent.at(&cluster, &[0])).await.unwrap();
    let api = cluster.nodes[0].api();
    let get = async |identity: Option<&Identity>, query: &str| {
        let path = format!("/v1/revocations{query}");
        let answer = https::get(&api, &cluster.root(), identity, &path).await;
        let body: Value = serde_json::from_str(&answer.body).unwrap();
        (answer.status, body)
    };
    let as_service = Some(&service.identity);

    let (status, all) = get(as_service, "").await;
    assert_eq!((status, &all["resync"]), (200, &true.into()), "{all}");
    assert_eq!(all["more"], false);
    let opened = all["changes"].as_array().unwrap().iter();
    assert!(
        opened
            .clone()
            .any(|change| change["change"] == "issuer_opened"),
        "{all}"
    );

    revoke(&cluster, &token).await;
    let seen = suspend(&cluster, &agent).await;
    await_revision(&cluster, 0, &seen).await;
    let since = format!("?since={}", all["next"].as_str().unwrap());
    let (status, changed) = get(as_service, &since).await;
    assert_eq!(
        (status, &changed["resync"]),
        (200, &false.into()),
        "{changed}"
    );
    let changes: Vec<&Value> = changed["changes"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|change| change["change"] != "time")
        .collect();
    assert_eq!(changes[0]["token_id"], token.token_id);
    assert_eq!(changes[1]["subject"]["agent"], agent.id);
    assert!(changes[1]["revision"].as_u64().unwrap() > 0);

    for (identity, query, expected, reason) in [
        (None, "", 401, "NO_CERTIFICATE"),
        (Some(&agent.identity()), "", 403, "AGENT_SUSPENDED"),
        (as_service, "?since=whatever", 400, "INVALID_FIELD"),
        (as_service, "?until=now", 400, "INVALID_FIELD"),
    ] {
        let (status, body) = get(identity, query).await;
        assert_eq!(
            (status, body["error"]["reason"].as_str()),
            (expected, Some(reason)),
            "{body}"
        );
        assert!(!body["error"]["remedy"].as_str().unwrap().is_empty());
    }
}

async fn watch(client: &Client, since: &str) -> Streaming<v1::WatchResponse> {
    let request = v1::WatchRequest {
        max_age_ms: 0,
        since: since.to_owned(),
        ping: None,
    };
    let mut feed = client.watch_revocations(request).await.unwrap();
    let terms = feed.message().await.unwrap().unwrap().event;
    assert!(matches!(terms, Some(Event::Terms(_))), "{terms:?}");
    feed
}

/// Reads up to the first delta that revokes a token, asserting that there is no gap. Returns that
/// delta's consistency token and revision.
async fn until_revoked(feed: &mut Streaming<v1::WatchResponse>, mut at: u64) -> (String, u64) {
    loop {
        let Some(Event::Delta(delta)) = feed.message().await.unwrap().unwrap().event else {
            panic!("it began with a snapshot");
        };
        assert_eq!(delta.previous, at, "no gap");
        at = delta.revision;
        let revoked =
            |change: &v1::ViewChange| matches!(change.change, Some(Change::TokenRevoked(_)));
        if delta.changes.iter().any(revoked) {
            return (delta.consistency_token, at);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_resumes_at_another_node() {
    let cluster = Cluster::of(2).await;
    let agent = Agent::register(&cluster, "watched").await;
    let service = Service::register(&cluster).await;
    let client = agent.at(&cluster, &[0]);
    let tokens = [mint(&client).await.unwrap(), mint(&client).await.unwrap()];

    let mut feed = watch(&service.client, "").await;
    let (since, at) = loop {
        let Some(Event::Snapshot(part)) = feed.message().await.unwrap().unwrap().event else {
            panic!("it did not begin with a snapshot");
        };
        if part.last {
            break (part.consistency_token, part.revision);
        }
    };
    revoke(&cluster, &tokens[0]).await;
    let (_, _) = until_revoked(&mut feed, at).await;
    drop(feed);

    // While it was disconnected there was a second revocation. It resumes before the first.
    let seen = revoke(&cluster, &tokens[1]).await;
    for node in 0..2 {
        await_revision(&cluster, node, &seen).await;
        let operator = cluster.operator_at(node);
        let mut feed = watch(&operator, &since).await;
        let (_, at) = until_revoked(&mut feed, at).await;
        let (since, at) = until_revoked(&mut feed, at).await;
        drop(feed);

        // Nothing was missed, so the first delta is empty.
        let mut feed = watch(&operator, &since).await;
        let Some(Event::Delta(delta)) = feed.message().await.unwrap().unwrap().event else {
            panic!("it began with a snapshot");
        };
        assert_eq!(delta.previous, at);
        let revoked =
            |change: &v1::ViewChange| matches!(change.change, Some(Change::TokenRevoked(_)));
        assert!(!delta.changes.iter().any(revoked));
    }

    // A node that no longer has the changes sends a snapshot.
    let token: chancery_credential::ConsistencyToken = since.parse().unwrap();
    let old = chancery_credential::ConsistencyToken {
        revision: chancery_credential::Revision(0),
        ..token
    };
    let mut cluster = cluster;
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.serving(0).await;
    let mut feed = watch(&cluster.operator_at(0), &old.to_string()).await;
    let first = feed.message().await.unwrap().unwrap().event;
    assert!(matches!(first, Some(Event::Snapshot(_))), "{first:?}");
}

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
