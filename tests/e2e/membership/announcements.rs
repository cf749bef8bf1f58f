//! Mint and watch streams announce changes of the membership, so their clients need not poll.

use std::fs;

use chancery_client::{
    Client, MEMBERS_FILE,
    v1::{
        self, revocation_service_client::RevocationServiceClient,
        token_service_client::TokenServiceClient,
    },
};
use chancery_tests::{
    agent::{Agent, mint, mint_request},
    cluster::Cluster,
    service::Service,
    until::until,
};
use futures::{StreamExt as _, channel::mpsc, stream::BoxStream};

/// An open stream that gets a response whenever it is read, and yields the announced versions.
type Versions = BoxStream<'static, Option<u64>>;

async fn mints(client: &Client) -> Versions {
    let (requests, sent) = mpsc::unbounded();
    let mut service = TokenServiceClient::new(client.channel().unwrap());
    let responses = service.mint_stream(sent).await.unwrap().into_inner();
    let request = v1::MintStreamRequest {
        request: Some(mint_request()),
        ..Default::default()
    };
    requests.unbounded_send(request.clone()).unwrap();
    let versions = responses.map(move |response| {
        requests.unbounded_send(request.clone()).unwrap();
        response.unwrap().members_version
    });
    versions.boxed()
}

async fn watch(client: &Client) -> Versions {
    let (requests, sent) = mpsc::unbounded();
    requests
        .unbounded_send(v1::WatchRequest::default())
        .unwrap();
    let mut service = RevocationServiceClient::new(client.channel().unwrap());
    let responses = service.watch(sent).await.unwrap().into_inner();
    let mut is_ping_due = true;
    let versions = responses.map(move |response| {
        let response = response.unwrap();
        is_ping_due |= matches!(response.event, Some(v1::watch_response::Event::Pong(_)));
        if std::mem::take(&mut is_ping_due) {
            let ping = v1::WatchRequest {
                ping: Some(v1::Ping::default()),
                ..Default::default()
            };
            requests.unbounded_send(ping).unwrap();
        }
        response.members_version
    });
    versions.boxed()
}

/// Reads the stream until it announces a version that `is_wanted` accepts.
async fn announced(versions: &mut Versions, is_wanted: impl Fn(u64) -> bool) -> u64 {
    let versions = tokio::sync::Mutex::new(versions);
    until("the version was announced", || async {
        let version = versions.lock().await.next().await.unwrap();
        version.filter(|version| is_wanted(*version))
    })
    .await
}

async fn listed(client: &Client) -> u64 {
    let response = client.send(v1::ListMembersRequest::default()).await;
    response.unwrap().version.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_confirm_the_listed_members_and_announce_a_new_one() {
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "busy").await.at(&cluster, &[0]);
    let service = Service::register(&cluster, "ledger").await;
    let service = service.at(&cluster, &[0]);
    let mut streams = [
        (mints(&agent).await, agent),
        (watch(&service).await, service),
    ];
    let mut known = 0;
    for (versions, client) in &mut streams {
        // A client that has reconnected must poll, or the node would lack its report.
        assert_eq!(versions.next().await, Some(None));
        known = listed(client).await;
        assert_eq!(announced(versions, |_| true).await, known);
    }

    cluster.join().await;
    for (versions, client) in &mut streams {
        let new = announced(versions, |version| version != known).await;
        assert_eq!(listed(client).await, new);
    }
}

/// Otherwise the client would never poll again, and `node remove` would trust the other's report.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_confirms_nothing_after_another_process_with_its_key_has_polled() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "shared").await;
    let (streaming, command) = (agent.at(&cluster, &[0]), agent.at(&cluster, &[0]));
    listed(&streaming).await;
    listed(&command).await;
    // The first response of a stream is always due for an announcement.
    assert_eq!(mints(&streaming).await.next().await, Some(None));
    let version = listed(&streaming).await;
    assert_eq!(
        announced(&mut mints(&streaming).await, |_| true).await,
        version
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streaming_client_outlives_the_only_node_that_it_knew() {
    let mut cluster = Cluster::of(1).await;
    let saved = tempfile::tempdir().unwrap();
    let client = Agent::register(&cluster, "busy").await.at(&cluster, &[0]);
    let client = client.following_membership(Some(saved.path()));
    let minting = tokio::spawn({
        let client = client.clone();
        async move {
            let mut pace = tokio::time::interval(std::time::Duration::from_millis(100));
            loop {
                pace.tick().await;
                mint(&client).await.unwrap();
            }
        }
    });

    let new = cluster.join().await;
    cluster.promote(new).await;
    until(
        "the client saved the new member, and can call it",
        || async {
            let members = fs::read_to_string(saved.path().join(MEMBERS_FILE)).ok()?;
            let address = cluster.nodes[new].api();
            let is_usable = client.current_endpoints().await.contains(&address);
            (is_usable && members.contains(&address)).then_some(())
        },
    )
    .await;
    let remove = ["node", "remove", "1", "--profile", "profile"];
    chancery_tests::chancery::succeed(&cluster.path(), &remove);
    cluster.nodes[0].kill();
    mint(&client).await.unwrap();
    minting.abort();
    assert!(minting.await.unwrap_err().is_cancelled(), "a mint failed");
}
