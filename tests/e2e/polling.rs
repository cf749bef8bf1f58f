//! Services that follow revocations instead of asking about each token: by polling, over gRPC and
//! over HTTPS, and by a watch that resumes where it was.

use std::collections::BTreeSet;

use chancery_client::{Client, Identity, meta, v1};
use chancery_credential::UnverifiedToken;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    cluster::{Cluster, short_retries},
    https,
    until::until,
};
use serde_json::Value;
use tonic::Streaming;
use v1::{view_change::Change, watch_response::Event};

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
pub(crate) struct Service {
    identity: Identity,
    pub(crate) client: Client,
}

impl Service {
    pub(crate) async fn register(cluster: &Cluster) -> Self {
        let identity = Identity::generate().unwrap();
        let request = v1::AddServiceRequest {
            meta: meta("a test").unwrap(),
            name: "ledger".to_owned(),
            audiences: vec![AUDIENCE.to_owned()],
            public_keys: vec![identity.public_key().to_vec()],
            ..Default::default()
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
pub(crate) async fn await_revision(cluster: &Cluster, node: usize, min_revision: &str) {
    let request = v1::StatusRequest {
        min_revision: min_revision.to_owned(),
    };
    cluster.operator_at(node).status(request).await.unwrap();
}

/// Revokes a token. Returns the consistency token of this change.
pub(crate) async fn revoke(cluster: &Cluster, token: &chancery_client::Minted) -> String {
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
        lineage: chancery_credential::ClusterId {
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
    cluster.start(0).await;
    let mut feed = watch(&cluster.operator_at(0), &old.to_string()).await;
    let first = feed.message().await.unwrap().unwrap().event;
    assert!(matches!(first, Some(Event::Snapshot(_))), "{first:?}");
}
