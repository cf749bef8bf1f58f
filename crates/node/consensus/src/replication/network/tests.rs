//! Tests of streams to peers that are down, or that need entries which this node has purged.

use std::{
    io,
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering},
};

use openraft::network::RPCOption;

use super::*;
use crate::peers::{
    tls::PeerIdentity,
    transport::{Connection, Later, Transport},
};
use crate::{
    peers::book::InitialPeers,
    raft::{CommittedLeaderId, LogId, StoredMembership, Vote},
};

/// A peer whose process has ended; counts the attempts to connect.
#[derive(Default)]
struct Refusing(AtomicU64);

impl Transport for Refusing {
    fn dial<'a>(&'a self, _: &'a str) -> Later<'a, io::Result<Box<dyn Connection>>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn accept(&self) -> Later<'_, io::Result<(Box<dyn Connection>, IpAddr)>> {
        Box::pin(std::future::pending())
    }
}

impl Networks {
    /// A network factory for tests, with an empty peer book.
    pub(crate) fn for_test(own: NodeNumber, dialer: Arc<Dialer>, first_held: FirstHeld) -> Self {
        let (admission, membership) = (InitialPeers::default(), StoredMembership::default());
        Self {
            own,
            dialer,
            book: Arc::new(PeerBook::new(admission, membership)),
            transfers: Arc::default(),
            awaited: Arc::default(),
            acceptances: Arc::default(),
            is_silent: Arc::default(),
            stopping: watch::Sender::default(),
            election_backoff: ElectionBackoff::new(Arc::new(crate::SystemClocks)),
            first_held: Arc::new(first_held),
        }
    }
}

/// Retries at once, as openraft does.
async fn retry_forever(mut network: Network) {
    loop {
        let option = RPCOption::new(Duration::from_millis(60));
        let opened = network
            .stream_append(futures::stream::pending(), option)
            .await;
        assert!(opened.is_err());
    }
}

async fn entries_to_a_peer(refusing: Arc<Refusing>, first_held: FirstHeld) -> Network {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .serialize_der();
    let identity = PeerIdentity::from_pkcs8(&key).unwrap();
    let record = PeerRecord {
        name: "gone".into(),
        peer_address: "127.0.0.1:1".into(),
        api_address: "127.0.0.1:2".into(),
        peer_public_key: identity.spki().to_vec(),
    };
    let dialer = Arc::new(Dialer::new(identity, refusing));
    let mut networks = Networks::for_test(NodeNumber(1), dialer, first_held);
    networks.new_client(2, &record).await
}

#[tokio::test]
async fn reconnecting_to_a_refusing_peer_backs_off() {
    let refusing = Arc::new(Refusing::default());
    let entries = entries_to_a_peer(refusing.clone(), FirstHeld::default()).await;
    // Attempts happen after 0, 20, 60 and 140 ms; later on a busy machine, but never sooner.
    let trying = tokio::time::timeout(LONGEST_PAUSE, retry_forever(entries));
    assert!(trying.await.is_err());
    let calls = refusing.0.load(Ordering::Relaxed);
    assert!((1..=4).contains(&calls), "{calls} calls");
}

#[tokio::test]
async fn a_leader_that_is_stepping_down_opens_no_stream_of_entries() {
    let refusing = Arc::new(Refusing::default());
    let mut entries = entries_to_a_peer(refusing.clone(), FirstHeld::default()).await;
    for is_silent in [true, false] {
        entries.is_silent.store(is_silent, Ordering::Release);
        let option = RPCOption::new(Duration::from_secs(60));
        let opened = entries.stream_append(futures::stream::pending(), option);
        assert!(opened.await.is_err());
        assert_eq!(refusing.0.load(Ordering::Relaxed) == 0, is_silent);
    }
}

/// An append request with no entries, whose previous log index is `last`.
fn without_entries(last: Option<u64>) -> AppendEntriesRequest<Types> {
    let leader = CommittedLeaderId {
        term: 1,
        node_id: 1,
    };
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: last.map(|index| LogId::new(leader, index)),
        entries: Vec::new(),
        leader_commit: None,
    }
}

#[tokio::test]
async fn a_stream_ends_when_the_entries_that_the_peer_needs_are_purged() {
    let first_held = FirstHeld::default();
    let entries = entries_to_a_peer(Arc::default(), first_held).await;
    let is_lost = Arc::new(AtomicBool::new(false));
    let sendable = entries.sendable(is_lost.clone());
    assert!(sendable(&without_entries(None)), "nothing is purged");

    entries.first_held.purge_through(7);
    assert!(sendable(&without_entries(Some(7))), "entry 8 is held");
    assert!(!is_lost.load(Ordering::Acquire));
    assert!(!sendable(&without_entries(Some(6))), "entry 7 is purged");
    assert!(is_lost.load(Ordering::Acquire));
}
